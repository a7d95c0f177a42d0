//! Examines sources for `status`, the metrics and a dry run, and for `check.rs`. This file moves no rows.

use std::collections::BTreeMap;
use std::time::Duration;

use super::batch::SourceBatch;
use super::batch_size::BatchSize;
use super::describe::DescribedTable;
use super::done::{self, Predictor};
use super::earlier::earlier;
use super::fault::{Fault, SourceResult};
use super::held::{Held, PendingRow};
use super::listed::{IdleTables, ListedTable, with_tables};
use super::table::SourceTable;
use super::transaction::Access;
use super::turn::{Moved, Turn, TurnLimits};
use super::{TableFinding, expressions, refusals};
use crate::config::{Source, TableName};
use crate::error::{Error, Kind, Result, Server};
use crate::event::Row;
use crate::outbox::Outbox;
use crate::outbox::claim::fetch;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{claim_values, parts, seconds, survey, values};

/// A survey examines this many of each table's first pending rows. That is enough to find stuck rows, because they stay
/// at the front while other rows are moved.
const TRIED_ROWS: usize = 200;

/// Late rows are looked for among this many of each table's first pending rows, which should have been moved first.
const LATE_MAX: i64 = 1_000;

const DENIED: Kind = Kind::Denied(Server::Database);

/// The state of one `[[source]]`, over all its tables.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Survey {
    /// The source's `table`, as it is configured.
    pub(crate) name: String,
    /// The number of pending rows. This is `None` if the rows of any of the tables could not be counted.
    pub(crate) pending: Option<u64>,
    /// The age of the oldest pending row. This is `None` if no row is pending, if the table has no column for a row's
    /// age, or if `pending` is `None`.
    pub(crate) oldest: Option<Duration>,
    /// The number of rows that have been pending for too long, at most [`LATE_MAX`] for each table. This is `None` if
    /// an examined table has no column for their age, or if its rows could not be read.
    pub(crate) late: Option<u64>,
    /// The findings of all the source's tables. An outage is reported as an error, and a stuck row as a warning.
    pub(crate) findings: Vec<TableFinding>,
}

/// Says which pending rows a survey counts. A row is late if it has been pending for longer than the given time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Counting {
    /// The survey counts all pending rows, and not the late ones.
    Pending,
    /// The survey counts only the late rows, so its cost does not depend on the backlog.
    Late(Duration),
    PendingAndLate(Duration),
}

/// Says whether to return the events whose `available_at` is still ahead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheduled {
    LeftOut,
    Included,
}

/// The result of a turn that has changed nothing.
pub(super) struct FirstRows {
    /// The first rows that would be moved.
    pub(super) rows: Vec<PendingRow>,
    /// The rows that a query for the pending rows has to skip.
    unlistable: Vec<String>,
    pub(super) findings: SourceResult<Vec<TableFinding>>,
}

/// Counts each source's pending rows, and checks whether the first ones could be moved. The role needs only the
/// privilege to read the rows.
pub(crate) fn survey(outbox: &mut Outbox, sources: &[Source], counting: Counting) -> Result<Vec<Survey>> {
    let of_source = |pooled: &mut PooledSession, tables: &[ListedTable]| {
        let mut predictor = Predictor::ask(pooled, tables)?;
        each_table(pooled, tables, |pooled, listed, survey| {
            let table = listed.described()?;
            let mut rows = Vec::new();
            if listed.is_idle {
                plan_events(pooled, table)?;
            } else {
                rows = survey.fill(pooled, table, counting)?;
            }
            match done::plan(pooled, table) {
                Err(Fault::Table(error)) if error.kind() == DENIED => {}
                planned => planned?,
            }
            survey.findings.extend(predictor.failure(pooled, table, &rows)?.map(|why| table.warning(why)));
            Ok(())
        })
    };
    sources.iter().map(|source| with_tables(outbox, source, IdleTables::First, of_source)).collect()
}

/// Works like [`survey`], and also calls `each` with the events that the first `limit` pending rows would become if
/// they were moved now. `min_age` leaves out none.
pub(crate) fn preview(
    outbox: &mut Outbox,
    sources: &[Source],
    limit: usize,
    scheduled: Scheduled,
    mut each: impl FnMut(&TableName, Row),
) -> Result<Vec<Survey>> {
    let mut left = limit;
    let mut of_source = |pooled: &mut PooledSession, tables: &[ListedTable]| {
        each_table(pooled, tables, |pooled, listed, survey| {
            let table = listed.described()?;
            let rows = survey.fill(pooled, table, Counting::Pending)?;
            preview_rows(pooled, table, rows, &mut left, scheduled, &mut each)
        })
    };
    sources.iter().map(|source| with_tables(outbox, source, IdleTables::First, &mut of_source)).collect()
}

/// Calls `each` with the events of at most `left` of the rows, and subtracts those rows from `left`.
pub(super) fn preview_rows(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: Vec<PendingRow>,
    left: &mut usize,
    scheduled: Scheduled,
    each: &mut impl FnMut(&TableName, Row),
) -> SourceResult<()> {
    let versions = rows.into_iter().take(*left).map(|row| row.version).collect();
    for event in as_events(pooled, table, versions, scheduled)? {
        if let Some(event) = event? {
            each(&table.found.name, event.row);
        }
        *left -= 1;
    }
    Ok(())
}

/// The event that a source's row would become.
pub(super) struct RowAsEvent {
    /// The event, with the columns that the drain's claim would fetch.
    pub(super) row: Row,
    /// The result of the SQL part `event_fault`. It is `None` for a row that a dry run of a turn has returned.
    pub(super) fault: Option<String>,
}

/// Returns the event that each row would become, or `None` if the row has changed or is left out. Small rows are read
/// together. A large row is read when the iterator reaches it, so that only one is in memory at a time.
pub(super) fn as_events<'a>(
    pooled: &'a mut PooledSession,
    table: &'a DescribedTable,
    versions: Vec<String>,
    scheduled: Scheduled,
) -> SourceResult<impl Iterator<Item = SourceResult<Option<RowAsEvent>>> + 'a> {
    let mut together = BTreeMap::new();
    if versions.len() > 1 {
        match fetch_events(pooled, table, versions.clone(), scheduled) {
            Ok(events) => together = events,
            // Reading each row alone shows on which an expression fails, and gives each its own time limit.
            Err(Fault::SomeRow(_) | Fault::Table(_)) => {}
            Err(fault) => return Err(fault),
        }
    }
    Ok((1..).zip(versions).map(move |(position, version)| match together.remove(&position) {
        None => Ok(fetch_events(pooled, table, vec![version], scheduled)?.into_values().next()),
        event => Ok(event),
    }))
}

/// Returns the events that rows would become, by the rows' positions, which begin at 1. Among several rows, those with
/// a large payload are left out too.
fn fetch_events(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: Vec<String>,
    scheduled: Scheduled,
) -> SourceResult<BTreeMap<i64, RowAsEvent>> {
    let preview = survey::PREVIEW
        .with("over_max_age", parts::IS_OVER_MAX_AGE)
        .with("even_if_not_due", scheduled == Scheduled::Included);
    let sql = table.sql(preview);
    let values = values![rows].or(&claim_values(&table.config));
    let fetched = table.ask(pooled, Access::Read, sql, values)?;

    let mut events = BTreeMap::new();
    for fetched in &fetched {
        if fetched.try_get("fits")? {
            let event =
                RowAsEvent { row: fetch::reader()(fetched)?, fault: fetched.try_get("outboxd_fault")? };
            events.insert(fetched.try_get("outboxd_number")?, event);
        }
    }
    Ok(events)
}

/// Calls `examine` with each table of one source and that table's survey. Returns the sum of the surveys, in which a
/// table's fault has become a finding.
pub(super) fn each_table(
    pooled: &mut PooledSession,
    tables: &[ListedTable],
    mut examine: impl FnMut(&mut PooledSession, &ListedTable, &mut Survey) -> SourceResult<()>,
) -> Result<Survey> {
    let name = tables.first().and_then(|listed| listed.table.source.get("table")).unwrap_or_default().into();
    let mut survey = Survey { name, pending: Some(0), late: Some(0), ..Survey::default() };
    for listed in tables {
        let known_count = listed.is_idle.then_some(0);
        let mut of_table = Survey { pending: known_count, late: known_count, ..Survey::default() };
        if let Err(fault) = examine(pooled, listed, &mut of_table) {
            let fault = expressions::with_key(pooled, &listed.table, fault);
            of_table.findings.extend(fault.outage()?.map(|error| listed.table.outage(error)));
        }
        survey.merge(&mut of_table);
    }
    Ok(survey)
}

pub(super) fn first_rows(pooled: &mut PooledSession, table: &DescribedTable) -> FirstRows {
    let mut held = Held::default();
    let mut rows = Vec::new();
    let mut turn = Turn {
        pooled,
        table,
        held: &mut held,
        batch_size: &mut BatchSize::default(),
        moved: &mut Moved::default(),
        dry_run: Some(&mut rows),
    };
    let limits = TurnLimits { rows: TRIED_ROWS, without_keys: &[] };
    let findings = turn.run(limits, &|_| true).and_then(|_| turn.warnings());
    FirstRows { rows, unlistable: held.unlistable, findings }
}

impl Survey {
    /// Returns the first outage of the source's tables.
    pub(crate) fn error(&self) -> Option<Error> {
        self.findings.iter().find_map(|found| found.finding.to_error())
    }

    /// Adds the counts of `other` to this survey, and moves its findings here.
    pub(crate) fn merge(&mut self, other: &mut Self) {
        self.pending = self.pending.zip(other.pending).map(|(own, other)| own + other);
        self.oldest = self.pending.and(self.oldest.max(other.oldest));
        self.late = self.late.zip(other.late).map(|(own, other)| own + other);
        self.findings.append(&mut other.findings);
    }

    /// Fills in the survey of one table, and returns the first rows that would be moved.
    pub(super) fn fill(
        &mut self,
        pooled: &mut PooledSession,
        table: &DescribedTable,
        counting: Counting,
    ) -> SourceResult<Vec<PendingRow>> {
        let FirstRows { rows, unlistable, findings } = first_rows(pooled, table);
        let is_still_idle =
            self.pending == Some(0) && rows.is_empty() && findings.as_ref().is_ok_and(Vec::is_empty);

        // An error among these findings can only mean that row security hides rows, in which case a count would be
        // wrong.
        let is_hidden = match &findings {
            Ok(findings) => findings.iter().any(|found| found.finding.is_error()),
            Err(_) => table.found.has_row_security,
        };
        // The pending rows are counted even if an expression has failed, because that is when they pile up.
        if !is_still_idle && matches!(counting, Counting::Pending | Counting::PendingAndLate(_)) {
            let counted = count_pending(pooled, table, &unlistable)?;
            let oldest = counted.try_get::<_, Option<f64>>("oldest")?;
            let pending = counted.try_get::<_, i64>("pending")?;
            self.pending = if is_hidden { None } else { Some(pending.unsigned_abs()) };
            self.oldest = oldest.map(|age| Duration::try_from_secs_f64(age).unwrap_or_default());
        }
        self.findings.extend(findings?);
        if is_hidden {
            return Ok(rows);
        }

        if let Counting::Late(after) | Counting::PendingAndLate(after) = counting {
            // A failure is only a warning, because it does not keep the relay from moving rows.
            match count_late(pooled, table, &unlistable, after) {
                Ok(late) => self.late = late,
                Err(fault) => {
                    if let Some(error) = fault.outage().map_err(Fault::Session)? {
                        self.findings.push(table.warning(error.after("its late rows could not be counted")));
                    }
                }
            }
        }
        Ok(rows)
    }
}

fn count_pending(
    pooled: &mut PooledSession,
    table: &SourceTable,
    unlistable: &[String],
) -> SourceResult<postgres::Row> {
    with_created_at(table, |created_at| {
        let sql = table.sql(survey::COUNT.with("created_at", created_at));
        table.ask_for_row(pooled, sql, values![unlistable = unlistable.to_vec()])
    })
}

fn count_late(
    pooled: &mut PooledSession,
    table: &SourceTable,
    unlistable: &[String],
    after: Duration,
) -> SourceResult<Option<u64>> {
    with_created_at(table, |created_at| {
        let was_pending = earlier(&table.expression("pending"), after);
        let mut late = survey::LATE.with("created_at", created_at).with("was_pending", was_pending);
        // If no column looks like the time of writing, the row's times may all be old dates of the business.
        if table.lacks_written_at() {
            if created_at == "null" {
                return Ok(None);
            }
            late = late.with("times", "null::timestamptz[]");
        }
        let values =
            values![unlistable = unlistable.to_vec(), late_after = seconds(after), rows_max = LATE_MAX];
        let counted = table.ask_for_row(pooled, table.sql(late), values)?;
        Ok(counted.try_get::<_, Option<i64>>(0)?.map(i64::unsigned_abs))
    })
}

/// Runs `count` with the SQL of the source's setting `created_at`. If that fails on a row, `count` is repeated with
/// null, which leaves the table's own columns for a row's age.
fn with_created_at<T>(
    table: &SourceTable,
    mut count: impl FnMut(&str) -> SourceResult<T>,
) -> SourceResult<T> {
    count(&table.expression("created_at")).or_else(|_| count("null"))
}

/// Makes the server plan a table's expressions, without scanning the table.
fn plan_events(pooled: &mut PooledSession, table: &DescribedTable) -> SourceResult<()> {
    refusals::ensure_safe(pooled, table)?;
    SourceBatch { rows: Vec::new(), rows_max: 0 }.examine(pooled, table)?;
    Ok(())
}
