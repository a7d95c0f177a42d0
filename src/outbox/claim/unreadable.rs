//! Repeats a claim that failed because the server cannot read or send a value in some row.
//!
//! The repeated claim reads ever smaller halves of its rows until it has found the unreadable ones. Those rows are
//! claimed without their values, and the relay marks them as DEAD. Rows that share an id become DEAD in the same way,
//! because a confirm for one of them would mark them all. An error of the table or the server must never be handled
//! here.

use std::collections::HashMap;

use postgres::error::SqlState;

use crate::clock::Timed;
use crate::error::{Error, Result};
use crate::event::Event;
use crate::event::Row;
use crate::event::last_error::UNREADABLE;
use crate::outbox::bisect::Bisect;
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::words::words;
use crate::outbox::sql::{self, values};
use crate::outbox::table::ids::RENUMBER;

/// This advice is stored in a row, so it has none of this process's flags.
const ADVANCE: &str = "run outboxd init, which advances the sequence";

use super::batch::{Batch, ClaimScope, Expected, LeftEvent, NotClaimedReason};
use super::fetch::lossy;
use super::forms::Reads;
use super::order::{Locked, UnfinishedRow};
use super::queries::{PostgresQueries, locked_reader};
use super::steps::{ClaimQueries, LockedRows, Search, take};

/// A claim that is repeated to find unreadable rows takes at most this number of rows. Each unreadable row costs a few
/// round trips, and the whole search must fit into the time limit of one database call.
const ROWS_MAX: usize = 32;

/// Repeats the claim if it failed because of an unreadable value or a duplicate id. Otherwise returns `error`.
pub(super) fn retry_claim(
    mut queries: PostgresQueries<'_>,
    mut search: Search,
    error: Error,
) -> Result<Batch> {
    if !queries.met_duplicate_ids && why_unreadable(&mut queries).is_none() {
        return Err(error);
    }
    queries.rollback()?;
    search.rows_max = search.rows_max.min(ROWS_MAX);
    take(&mut BisectingQueries { queries, unreadable: HashMap::new(), unstorable: Vec::new() }, search)
}

/// Returns the text for `last_error` if the last query failed because of a value in a row, and `None` for any other
/// failure.
fn why_unreadable(queries: &mut PostgresQueries<'_>) -> Option<String> {
    let failed = queries.failed.take()?;
    let why = match Cause::of(&failed) {
        Cause::Encoding => "a text value is not valid UTF-8, or cannot be converted to UTF-8".into(),
        Cause::Damaged => format!("a value is damaged: {}", words(failed.as_db_error()?)),
        Cause::OutOfRange => words(failed.as_db_error()?).into_owned(),
        _ => return None,
    };
    // If the `postgres` crate, and not the server, noticed the invalid UTF-8, the error has no SQLSTATE. Report 22021
    // then, which is the server's code for invalid bytes.
    let code = failed.code().map_or("22021", SqlState::code);
    Some(format!(
        "{UNREADABLE}: {why} (SQLSTATE {code}); overwrite the value and retry the event, or skip the event"
    ))
}

/// Runs a claim's statements in savepoints, and bisects their input to find the rows that cannot be read.
struct BisectingQueries<'a> {
    queries: PostgresQueries<'a>,
    /// The reason why each unreadable row cannot be read, by row id.
    unreadable: HashMap<i64, String>,
    /// Requested event ids that the database's encoding cannot represent. No row can have such an event id.
    unstorable: Vec<String>,
}

/// The result of bisecting a list of items of the type `I`.
struct Bisected<T, I> {
    rows: Vec<T>,
    /// Each item that has failed on its own, with the reason.
    failed: Vec<(I, String)>,
}

impl BisectingQueries<'_> {
    /// Calls `read` on `items`, and again on both halves of every part that fails because of an unreadable value.
    fn bisect<I: Clone, T>(
        &mut self,
        items: &[I],
        read: impl Fn(&mut PostgresQueries<'_>, &[I]) -> Result<Vec<T>>,
    ) -> Result<Bisected<T, I>> {
        let mut rows = Vec::new();
        let mut failed = Vec::new();
        let mut parts = Bisect::new(items);
        while let Some(part) = parts.next() {
            // Each part gets a savepoint of its own. Rolling back to an earlier savepoint would release the rows locked
            // since then.
            self.queries.execute("savepoint part")?;
            match read(&mut self.queries, part) {
                Ok(of_part) => rows.extend(of_part),
                Err(error) => {
                    let why = why_unreadable(&mut self.queries).ok_or(error)?;
                    self.queries.execute("rollback to savepoint part; release savepoint part")?;
                    failed.extend(parts.split(part).map(|item| (item.clone(), why)));
                }
            }
        }
        Ok(Bisected { rows, failed })
    }
}

impl ClaimQueries for BisectingQueries<'_> {
    fn is_idle(&mut self, expected: Expected) -> Result<Timed<bool>> {
        self.queries.is_idle(expected)
    }

    fn begin(&mut self) -> Result<()> {
        self.queries.begin()
    }

    fn begin_and_list(&mut self) -> Result<Timed<Vec<i64>>> {
        self.queries.begin_and_list()
    }

    fn rollback(&mut self) -> Result<()> {
        self.unreadable.clear();
        self.queries.rollback()
    }

    fn commit_empty(&mut self) -> Result<()> {
        self.queries.commit_empty()
    }

    fn lock(&mut self, scope: &ClaimScope, rows_max: usize) -> Result<LockedRows<Locked>> {
        let lock_ids = |queries: &mut PostgresQueries<'_>, scope: &ClaimScope| {
            queries.lock_within(Reads::OnlyIds, values![], scope, rows_max, |row| row.try_get::<_, i64>("id"))
        };
        let LockedRows { rows: ids, span } = match scope {
            ClaimScope::Events(all) => {
                let Bisected { rows: ids, failed } = self.bisect(all, |queries, part| {
                    Ok(lock_ids(queries, &ClaimScope::Events(part.into()))?.rows)
                })?;
                self.unstorable.extend(failed.into_iter().map(|(event_id, _)| event_id));
                LockedRows::without_span(ids)
            }
            _ => lock_ids(&mut self.queries, scope)?,
        };

        let shared = self.queries.duplicate_ids(&ids)?;
        let (duplicate_ids, ids): (Vec<i64>, Vec<i64>) = ids.iter().partition(|id| shared.contains(id));
        let Bisected { mut rows, failed: mut bad } = self
            .bisect(&ids, |queries, ids| queries.query(sql::claim::SIZES, values![ids], locked_reader()))?;
        bad.extend(
            duplicate_ids
                .iter()
                .map(|id| (*id, format!("another unfinished row has the same id: {ADVANCE}; {RENUMBER}"))),
        );

        // Treat an unreadable row as having no ordering key, so that the claim always takes it and can mark it as DEAD.
        // Later events with the row's real key still wait, because the order check sees an earlier unfinished row that
        // is not locked under that key.
        rows.extend(bad.iter().map(|(id, _)| Locked { id: *id, bytes: 0, key: None }));
        self.unreadable.extend(bad);
        Ok(LockedRows { rows, span })
    }

    fn list_unfinished(&mut self, keys: &[String], locked: &[i64]) -> Result<Vec<UnfinishedRow>> {
        self.queries.list_unfinished(keys, locked)
    }

    fn fetch(&mut self, ids: &[i64]) -> Result<Vec<Row>> {
        let (mut bad, rest): (Vec<i64>, Vec<i64>) =
            ids.iter().partition(|id| self.unreadable.contains_key(id));
        let Bisected { mut rows, failed } = self.bisect(&rest, |queries, ids| queries.fetch(ids))?;
        bad.extend(failed.iter().map(|(id, _)| id));
        self.unreadable.extend(failed);

        for column_count in [3, 2, 1, 0] {
            let Bisected { rows: read, failed } =
                self.bisect(&bad, |queries, ids| fetch_minimal_rows(queries, ids, column_count))?;
            rows.extend(read);
            bad = failed.into_iter().map(|(id, _)| id).collect();
        }

        rows.iter_mut().for_each(|row| row.unreadable = self.unreadable.remove(&row.id));
        rows.sort_by_key(|row| row.id);
        self.queries.execute(sql::settle::LIMITS)?;
        Ok(rows)
    }

    fn why_not_claimed(&mut self, event_ids: &[String]) -> Result<Vec<LeftEvent>> {
        let Bisected { rows: mut left, failed } =
            self.bisect(event_ids, |queries, event_ids| queries.why_not_claimed(event_ids))?;
        for (event_id, _) in failed {
            let reason = if self.unstorable.contains(&event_id) {
                NotClaimedReason::NotFound
            } else {
                NotClaimedReason::Locked(None)
            };
            left.push(LeftEvent { event_id, event_type: None, reason });
        }
        Ok(left)
    }
}

/// Reads just enough of unreadable rows to mark them as DEAD and to name them in the log. `column_count` says how many
/// of `event_id`, `event_type` and `last_error` to read, since each of them may be unreadable too.
fn fetch_minimal_rows(queries: &mut PostgresQueries<'_>, ids: &[i64], column_count: i32) -> Result<Vec<Row>> {
    queries.query(sql::claim::REMAINS, values![ids, values = column_count], |row| {
        let text = |column| lossy(row, column).map(Option::unwrap_or_default);
        let mut event = Event::new(row.try_get("id")?, text("event_id")?, text("event_type")?);
        event.fail_count = u32::try_from(row.try_get::<_, i32>("fail_count")?).unwrap_or(0);
        event.last_error = lossy(row, "last_error")?;
        Ok(Row { identity: row.try_get("identity")?, ..event.into() })
    })
}
