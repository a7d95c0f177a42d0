//! Builds the events of a source's newest rows, for a dry run and for `check`. While the application's own poller keeps
//! up, no row is pending, and only the rows that it has sent show what the next ones will be like. This file only
//! reads.

use std::collections::BTreeMap;

use postgres::SimpleQueryRow;

use super::TableFinding;
use super::batch::{FAR_TIME, RowOutcome, outcome};
use super::describe::DescribedTable;
use super::fault::{Fault, SourceResult, problem};
use super::listed::{IdleTables, ListedTable, with_tables};
use super::survey::{RowAsEvent, Scheduled, as_events, each_table};
use super::tokens::{SortItem, joined, sort_items, tokens};
use crate::config::{Source, TableName};
use crate::error::finding::Finding;
use crate::error::{Error, Result, item};
use crate::event::{Payload, Row};
use crate::message::Message;
use crate::outbox::Outbox;
use crate::outbox::connect::failure::was_canceled;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Statement, survey, with_constant};

/// `check` builds the messages of this many of a source's newest rows.
const CHECKED_ROWS: i64 = 100;

const SAMPLE_REMEDY: &str = "a dry run needs no sample while the source has a pending row";

const FIX_SOURCE: &str = "if new rows will be like these, change the [[source]], the route or the limit";

/// The event that a source's newest row would become if it were pending.
pub(crate) struct NewestEvent {
    /// The source's table that has the row.
    pub(crate) table: TableName,
    /// The event, as a claim would fetch it from the outbox.
    pub(crate) row: Row,
}

struct NewestRow {
    version: String,
    is_pending: bool,
}

/// Says for whom the newest rows are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Sample,
    Check,
}

/// Returns the event that the source's newest row would become. If the row cannot be read, a warning is added to
/// `findings`.
pub(crate) fn sample(
    outbox: &mut Outbox,
    source: &Source,
    findings: &mut Vec<Finding>,
) -> Result<Option<NewestEvent>> {
    let mut found = None;
    let faults = with_tables(outbox, source, IdleTables::All, |pooled, tables| {
        with_newest(pooled, tables, Purpose::Sample, |pooled, table, rows| {
            let versions = rows.into_iter().map(|row| row.version).collect();
            for event in as_events(pooled, table, versions, Scheduled::Included)? {
                found = event?.map(|event| NewestEvent { table: table.found.name.clone(), row: event.row });
            }
            Ok(())
        })
    })?;

    for TableFinding { finding, .. } in faults {
        let text = format!("could not build a sample message: {}", finding.text);
        findings.push(Finding::warning(item::SOURCE, text, SAMPLE_REMEDY));
    }
    Ok(found)
}

/// Returns a finding for each reason for which rows like the source's newest could not be sent.
pub(super) fn unsendable(pooled: &mut PooledSession, tables: &[ListedTable]) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let faults = with_newest(pooled, tables, Purpose::Check, |pooled, table, rows| {
        findings = examine(pooled, table, rows)?;
        Ok(())
    })?;

    // The relay never reads sent rows, so it is no fault of the set-up if they cannot be read in time.
    for TableFinding { finding, .. } in faults {
        let text = format!("the newest rows were not examined: {}", finding.text);
        findings.push(Finding::ok(item::SOURCE, text));
    }
    Ok(findings)
}

fn examine(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: Vec<NewestRow>,
) -> SourceResult<Vec<Finding>> {
    let total = rows.len();
    let mut far_rows = 0;
    let mut obstacles = BTreeMap::new();
    let versions = rows.iter().map(|row| row.version.clone()).collect();
    let events = as_events(pooled, table, versions, Scheduled::Included)?;
    for (NewestRow { is_pending, .. }, read) in rows.into_iter().zip(events) {
        let event = match read {
            Ok(Some(event)) => Ok(event),
            Ok(None) => continue,
            Err(Fault::SomeRow(error)) => Err(error.with_remedy(FIX_SOURCE)),
            Err(fault) => return Err(fault),
        };
        let is_far = event.as_ref().is_ok_and(|event| event.fault.as_deref() == Some(FAR_TIME));
        far_rows += usize::from(is_far);
        // The survey reports the pending rows, but only warns of stuck ones.
        if is_pending && !is_far {
            continue;
        }
        if let Some(why) = event.map_or_else(Some, |event| obstacle(event, table)) {
            obstacles.entry(why.what().to_owned()).or_insert((0, why)).0 += 1;
        }
    }

    // A sent row may have been edited, or may never have been meant for this source. So only a time that is wrong in
    // every row proves a mistake in the `[[source]]`.
    let is_mistake = far_rows == total;
    let finding = |(count, why): (usize, Error)| {
        let why = why.after(&format!("{count} of its newest {total} rows would not be sent"));
        if is_mistake { table.outage(why).finding } else { table.warning(why).finding }
    };
    Ok(obstacles.into_values().map(finding).collect())
}

/// Returns why a row that is not pending could not be moved, or why its event could not become a message.
fn obstacle(RowAsEvent { mut row, fault }: RowAsEvent, table: &DescribedTable) -> Option<Error> {
    let payload = row.take_payload();
    // Many applications erase the payload of a sent row.
    if payload == Payload::Missing || payload == Payload::Stored(Vec::new()) {
        return None;
    }
    if let RowOutcome::Stuck(why) = outcome(fault.as_deref(), &row.event_id, table) {
        let is_far = fault.as_deref() == Some(FAR_TIME);
        return why.map(|why| if is_far { why } else { why.with_remedy(FIX_SOURCE) });
    }
    let refusal = Message::of(&row, payload, &table.config.routing).err()?;
    Some(problem(refusal.into_text(), FIX_SOURCE))
}

/// Calls `examine` with the newest rows of the source's first table that has any. Returns the faults that it has met.
fn with_newest(
    pooled: &mut PooledSession,
    tables: &[ListedTable],
    purpose: Purpose,
    mut examine: impl FnMut(&mut PooledSession, &DescribedTable, Vec<NewestRow>) -> SourceResult<()>,
) -> Result<Vec<TableFinding>> {
    let mut has_tried = false;
    let survey = each_table(pooled, tables, |pooled, listed, _| {
        // Without an index, finding the newest rows reads the whole table. So only one tenant's table is tried.
        if has_tried {
            return Ok(());
        }
        has_tried = true;

        let table = listed.described()?;
        let rows = newest_rows(pooled, table, purpose)?;
        has_tried = !rows.is_empty();
        examine(pooled, table, rows)
    })?;
    Ok(survey.findings)
}

fn newest_rows(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    purpose: Purpose,
) -> SourceResult<Vec<NewestRow>> {
    let sql = table.sql(survey::LAST_ROWS.with("reversed", reversed(&table.expression("order_by"))));
    let (settings, rows_max): (&[Statement], _) = match purpose {
        Purpose::Sample => (&[], 1),
        Purpose::Check => (&[survey::BE_BRIEF], CHECKED_ROWS),
    };
    let rows = match table.ask_with(pooled, settings, &with_constant(&sql, &rows_max.to_string())) {
        Err(Fault::Table(error)) if was_canceled(&error) => {
            return Err(Fault::Table(problem(
                "they were not found in time",
                "create an index for `order_by`",
            )));
        }
        rows => rows?,
    };
    let read = |row: &SimpleQueryRow| {
        Ok(NewestRow {
            version: row.try_get("outboxd_row")?.unwrap_or_default().into(),
            is_pending: row.try_get("outboxd_is_pending")? == Some("t"),
        })
    };
    rows.iter().map(read).collect()
}

fn reversed(order_by: &str) -> String {
    let order_by = tokens(order_by);
    let items = sort_items(&order_by).into_iter().map(|SortItem { expression, direction }| {
        let is_descending = direction.first().is_some_and(|word| word.is("desc"));
        format!("{} {}", joined(expression), if is_descending { "asc" } else { "desc" })
    });
    items.collect::<Vec<_>>().join(", ")
}
