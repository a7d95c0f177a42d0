//! Inspects the table's rows: which kinds of events are waiting, and which rows are unreadable.
//! Every search is limited to a number of rows or to a time.

use std::time::{Duration, Instant};

use postgres::Row;

use super::{EventKind, Inspector};
use crate::error::Result;
use crate::outbox::claim::fetch::lossy;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::operate::backlog::UNSCHEDULED_MAX;
use crate::outbox::sql::session::BY_INDEX;
use crate::outbox::sql::{self, ClientExt, Statements, bigint, values};
use crate::outbox::table::{QueryResult, attempt};

const UNFINISHED: &str = "'WAITING', 'FAILED'";
const DEAD: &str = "'DEAD'";

/// The sample that is grouped into [`EventKind`]s has this many of the oldest events, and as many of the newest.
const SAMPLE_ROWS: i64 = 5_000;

/// The time limit of a search for unreadable rows. Unfinished events and DEAD events are searched separately, each with
/// this limit.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// The search reads this many rows at a time.
const PAGE_ROWS: usize = 1_000;

/// After this many pages of unfinished rows, the search leaves out the scheduled events, of which a healthy outbox
/// may have millions.
const PAGES_WITH_SCHEDULED: usize = 20;

/// The search ends after this many unreadable rows.
const UNREADABLE_MAX: usize = 100;

/// The WAITING, FAILED and DEAD rows that cannot be read.
#[derive(Default)]
pub(crate) struct UnreadableRows {
    /// Each row's id, and its event id if that can be read.
    pub(crate) rows: Vec<(i64, Option<String>)>,
    /// This is true if the search stopped at `SEARCH_TIME` or `UNREADABLE_MAX`, so there may be more such rows.
    pub(crate) is_partial: bool,
    /// This is true if the search has left out some scheduled events.
    pub(crate) lacks_scheduled: bool,
    /// This is true once the statement that reads rows has succeeded. Until then its errors may not be about a row.
    has_read: bool,
}

impl Inspector {
    /// Groups the first 5,000 and the last 5,000 unfinished events by type, exchange and routing key. Returns at most
    /// `kinds_max` groups, the largest first.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn kinds(&mut self, kinds_max: usize) -> Result<Vec<EventKind>> {
        let statement = self.statements().of(sql::inspect::KINDS);
        let kinds_max = i64::try_from(kinds_max).unwrap_or(i64::MAX);
        let left_out = self.unreadable.clone();
        let what = "looking for the types of events";
        self.on_session(what, move |connection| {
            let read = |client: &mut postgres::Client| {
                let values = values![sample = SAMPLE_ROWS, kinds_max, left_out];
                client.rows(&statement, values)?.iter().map(kind).collect()
            };
            connection.ask(&BY_INDEX.text(), read).map_err(|error| failure(what, &error))
        })
    }

    /// Searches for rows that cannot be read, and remembers them so that [`Inspector::kinds`] can skip them.
    pub(crate) fn unreadable(&mut self) -> Result<UnreadableRows> {
        let statements = self.statements();
        let what = "reading the events";
        let found = self.on_session(what, move |connection| {
            let mut found = UnreadableRows::default();
            for statuses in [UNFINISHED, DEAD] {
                found.search(connection, &statements, statuses).map_err(|error| failure(what, &error))?;
            }
            Ok(found)
        })?;
        self.unreadable = found.rows.iter().map(|(id, _)| *id).collect();
        Ok(found)
    }
}

impl UnreadableRows {
    /// Reads the rows with these `statuses` page by page. A page that fails is bisected to find its unreadable rows.
    fn search(
        &mut self,
        connection: &mut Connection<'_>,
        statements: &Statements,
        statuses: &str,
    ) -> QueryResult<()> {
        let next_page = statements.of(sql::inspect::PAGE.with("statuses", statuses));
        let read_rows = statements.of(sql::inspect::READABLE);
        let read_event_id = statements.of(sql::inspect::EVENT_ID);

        let started = Instant::now();
        let mut from = Some(i64::MIN);
        let mut unscheduled: Option<Vec<i64>> = None;
        for pages in 0.. {
            let Some(lowest) = from else { break };
            if pages == PAGES_WITH_SCHEDULED && statuses == UNFINISHED {
                unscheduled = unscheduled_ids(connection, statements)?;
                self.lacks_scheduled = unscheduled.is_some();
            }
            let page = match &unscheduled {
                Some(ids) => ids.iter().copied().filter(|id| *id >= lowest).take(PAGE_ROWS).collect(),
                None => {
                    let parameters = values![first_id = lowest, page_rows = bigint(PAGE_ROWS)];
                    let page =
                        connection.ask(&BY_INDEX.text(), |client| client.rows(&next_page, parameters))?;
                    page.iter().map(|row| row.try_get("id")).collect::<QueryResult<Vec<i64>>>()?
                }
            };
            if page.is_empty() && self.has_read {
                break;
            }
            from = page.last().and_then(|id| id.checked_add(1));

            let mut pieces = vec![page.as_slice()];
            while let Some(ids) = pieces.pop() {
                let left = SEARCH_TIME.saturating_sub(started.elapsed());
                if left.is_zero() || self.rows.len() >= UNREADABLE_MAX {
                    self.is_partial = true;
                    return Ok(());
                }
                match (
                    attempt(
                        connection,
                        &BY_INDEX.text(),
                        &read_rows,
                        values![ids, seconds = left.as_secs_f64()],
                    )?,
                    ids,
                ) {
                    (Ok(_), _) => self.has_read = true,
                    (Err(error), []) => return Err(error),
                    (Err(_), [id]) => {
                        let row = attempt(connection, &BY_INDEX.text(), &read_event_id, values![id])?
                            .unwrap_or_default()
                            .pop();
                        let event_id = match row {
                            Some(row) => lossy(&row, "event_id")?,
                            None => None,
                        };
                        self.rows.push((*id, event_id));
                    }
                    (Err(_), _) => pieces.extend(ids.rchunks(ids.len().div_ceil(2))),
                }
            }
        }
        Ok(())
    }
}

/// Returns the ascending ids of the unfinished events that may not be scheduled, or `None` if an index cannot list
/// them.
fn unscheduled_ids(
    connection: &mut Connection<'_>,
    statements: &Statements,
) -> QueryResult<Option<Vec<i64>>> {
    if !statements.capabilities.has_due_indexes {
        return Ok(None);
    }
    let statement = statements.of(sql::scheduled::COUNTED);
    let parameters = values![ids_max = UNSCHEDULED_MAX];
    let mut rows = connection.ask(&BY_INDEX.text(), |client| client.rows(&statement, parameters))?;
    let Some(row) = rows.pop() else { return Ok(None) };
    let mut ids: Vec<i64> = row.try_get("ids")?;
    ids.sort_unstable();
    Ok(Some(ids))
}

fn kind(row: &Row) -> QueryResult<EventKind> {
    let count = |column: &str| Ok(u64::try_from(row.try_get::<_, i64>(column)?).unwrap_or(0));
    Ok(EventKind {
        event_type: lossy(row, "event_type")?.unwrap_or_default(),
        exchange: lossy(row, "exchange")?,
        routing_key: lossy(row, "routing_key")?,
        count: count("events")?,
        keyless: count("keyless")?,
    })
}
