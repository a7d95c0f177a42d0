//! Examines sources for `status`, the metrics, `check` and a dry run. This file moves no rows.

use std::collections::BTreeMap;
use std::time::Duration;

use postgres::Client;

use super::batch::SourceBatch;
use super::batch_size::BatchSize;
use super::describe::{DescribedTable, describe};
use super::earlier::earlier;
use super::fault::{Fault, SourceResult, problem};
use super::held::{Held, PendingRow};
use super::table::{SourceTable, are_idle};
use super::tokens::{joined, tokens};
use super::transaction::Access;
use super::turn::{Moved, Turn, TurnLimits};
use super::{TableFinding, done, expressions, grants, index, refusals};
use crate::config::{Source, TableName};
use crate::error::{Error, Kind, Result, Server};
use crate::event::Row;
use crate::outbox::Outbox;
use crate::outbox::claim::fetch;
use crate::outbox::pool::{PooledSession, TakenSession};
use crate::outbox::sql::{ClientExt, claim_values, inspect, seconds, survey, values};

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

struct SurveyedTable {
    table: DescribedTable,
    /// The first rows that would be moved.
    rows: Vec<PendingRow>,
}

/// Counts each source's pending rows, and checks whether the first ones could be moved. The role needs only the
/// privilege to read the rows.
pub(crate) fn survey(outbox: &mut Outbox, sources: &[Source], counting: Counting) -> Result<Vec<Survey>> {
    each_table(outbox, sources, false, |pooled, table, survey| {
        let is_idle = survey.pending == Some(0);
        let SurveyedTable { table, rows } = if is_idle {
            SurveyedTable { table: plan_events(pooled, table)?, rows: Vec::new() }
        } else {
            survey.fill(pooled, table, counting)?
        };
        match table.transact(pooled, Access::Read, plan_done) {
            Err(Fault::Table(error)) if error.kind() == DENIED => {}
            planned => planned?,
        }
        survey.findings.extend(done::predict_failure(pooled, &table, &rows)?.map(|why| table.warning(why)));
        Ok(())
    })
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
    each_table(outbox, sources, false, |pooled, table, survey| {
        let SurveyedTable { table, rows } = survey.fill(pooled, table, Counting::Pending)?;
        // The rows are read one at a time, because payloads may be large.
        for row in rows.into_iter().take(left) {
            if let Some(event) = as_event(pooled, &table, row.version, scheduled)? {
                each(&table.found.name, event.row);
            }
            left -= 1;
        }
        Ok(())
    })
}

/// The event that a source's row would become.
pub(super) struct RowAsEvent {
    /// The event, with the columns that the drain's claim would fetch.
    pub(super) row: Row,
    /// The result of the SQL part `event_fault`. It is `None` for a row that a dry run of a turn has returned.
    pub(super) fault: Option<String>,
}

/// Returns the event that a source's row would become. Returns `None` if the row has changed, or is left out.
pub(super) fn as_event(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    version: String,
    scheduled: Scheduled,
) -> SourceResult<Option<RowAsEvent>> {
    Ok(as_events(pooled, table, vec![version], scheduled)?.into_values().next())
}

/// Returns the events that rows would become, by the rows' positions, which begin at 1. Among several rows, those with
/// a large payload are left out too.
pub(super) fn as_events(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: Vec<String>,
    scheduled: Scheduled,
) -> SourceResult<BTreeMap<i64, RowAsEvent>> {
    let too_old = table.sql("{state} = 'over_max_age'");
    let even_if_not_due = (scheduled == Scheduled::Included).to_string();
    let sql =
        table.sql_with(survey::PREVIEW, &[("over_max_age", &too_old), ("even_if_not_due", &even_if_not_due)]);
    let values = values![rows].or(&claim_values(&table.config));
    let fetched = table.transact(pooled, Access::Read, move |client, _| Ok(client.rows(&sql, values)?))?;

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

/// Works like [`survey`], but finds everything that would keep rows from being moved, or would make moving slow.
pub(crate) fn check(outbox: &mut Outbox, sources: &[Source], counting: Counting) -> Result<Vec<Survey>> {
    each_table(outbox, sources, true, |pooled, table, survey| {
        if table.found.exists {
            table.transact(pooled, Access::Scan, privileges)?;
        }
        let SurveyedTable { table, rows } = survey.fill(pooled, table, counting)?;
        survey.findings.extend(advice(pooled, &table, &rows)?);
        table.transact(pooled, Access::Read, plan_done)?;
        // `done` is only predicted. An update that is rolled back still overwrites the row's cmin, by which `list`
        // orders the rows of one transaction.
        survey.findings.extend(done::predict_failure(pooled, &table, &rows)?.map(|why| table.warning(why)));
        Ok(())
    })
}

pub(super) fn each_table(
    outbox: &mut Outbox,
    sources: &[Source],
    also_idle: bool,
    mut examine: impl FnMut(&mut PooledSession, &SourceTable, &mut Survey) -> SourceResult<()>,
) -> Result<Vec<Survey>> {
    let config = outbox.config.clone();
    let mut surveys = Vec::new();
    for source in sources {
        let TakenSession { mut pooled, result: tables } =
            outbox.pool.take_session(|pooled| SourceTable::all(pooled, &config, source, |_| false))?;
        let name = source.get("table").unwrap_or_default().into();
        let mut survey = Survey { name, pending: Some(0), late: Some(0), ..Survey::default() };
        let idle = are_idle(&mut pooled, &tables.iter().collect::<Vec<_>>())?;
        for (number, (table, is_idle)) in tables.iter().zip(idle).enumerate() {
            // Tables without pending rows are skipped. The first table is always examined, because that reveals a
            // mistake in `done` even if no row is pending.
            if is_idle && !also_idle && number > 0 {
                continue;
            }
            let known_count = is_idle.then_some(0);
            let mut of_table = Survey { pending: known_count, late: known_count, ..Survey::default() };
            if let Err(fault) = examine(&mut pooled, table, &mut of_table) {
                let fault = expressions::with_key(&mut pooled, table, fault);
                of_table.findings.extend(fault.outage()?.map(|error| table.outage(error)));
            }
            survey.merge(&mut of_table);
        }
        outbox.pool.idle.push(pooled);
        surveys.push(survey);
    }
    Ok(surveys)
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

    /// Fills in the survey of one table.
    fn fill(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        counting: Counting,
    ) -> SourceResult<SurveyedTable> {
        let table = describe(pooled, table)?;
        let mut held = Held::default();
        let mut rows = Vec::new();
        let mut turn = Turn {
            pooled,
            table: &table,
            held: &mut held,
            batch_size: &mut BatchSize::default(),
            moved: &mut Moved::default(),
            dry_run: Some(&mut rows),
        };
        let limits = TurnLimits { rows: TRIED_ROWS, without_keys: &[] };
        let findings = turn.run(limits, &|_| true).and_then(|_| turn.warnings());

        // An error among these findings can only mean that row security hides rows, in which case a count would be
        // wrong.
        let is_hidden = match &findings {
            Ok(findings) => findings.iter().any(|found| found.finding.is_error()),
            Err(_) => table.found.has_row_security,
        };
        // The pending rows are counted even if an expression has failed, because that is when they pile up.
        if let Counting::Pending | Counting::PendingAndLate(_) = counting {
            let counted = count_pending(pooled, &table, held.unlistable.clone())?;
            let oldest = counted.try_get::<_, Option<f64>>("oldest")?;
            let pending = counted.try_get::<_, i64>("pending")?;
            self.pending = if is_hidden { None } else { Some(pending.unsigned_abs()) };
            self.oldest = oldest.map(|age| Duration::try_from_secs_f64(age).unwrap_or_default());
        }
        self.findings.extend(findings?);
        if is_hidden {
            return Ok(SurveyedTable { table, rows });
        }

        if let Counting::Late(after) | Counting::PendingAndLate(after) = counting {
            // A failure is only a warning, because it does not keep the relay from moving rows.
            match count_late(pooled, &table, held.unlistable, after) {
                Ok(late) => self.late = late,
                Err(fault) => {
                    if let Some(error) = fault.outage().map_err(Fault::Session)? {
                        self.findings.push(table.warning(error.after("its late rows could not be counted")));
                    }
                }
            }
        }
        Ok(SurveyedTable { table, rows })
    }
}

fn count_pending(
    pooled: &mut PooledSession,
    table: &SourceTable,
    unlistable: Vec<String>,
) -> SourceResult<postgres::Row> {
    with_created_at(pooled, table, move |client, table, created_at| {
        let written_at = written_at(client, table)?;
        let sql = table.sql_with(survey::COUNT, &[("written_at", &written_at), ("created_at", created_at)]);
        Ok(client.row(&sql, values![unlistable])?)
    })
}

fn count_late(
    pooled: &mut PooledSession,
    table: &SourceTable,
    unlistable: Vec<String>,
    after: Duration,
) -> SourceResult<Option<u64>> {
    with_created_at(pooled, table, move |client, table, created_at| {
        // If no column looks like the time of writing, the row's times may all be old dates of the business.
        let times: String = match written_at(client, table)?.as_str() {
            "null" if created_at == "null" => return Ok(None),
            "null" => "null::timestamptz[]".into(),
            _ => client.value(survey::TIMES, table.names())?,
        };
        let was_pending = earlier(&table.expression("pending"), after);
        let extra = [("times", &*times), ("created_at", created_at), ("was_pending", &was_pending)];
        let values = values![unlistable, late_after = seconds(after), rows_max = LATE_MAX];
        let late: Option<i64> = client.value(&table.sql_with(survey::LATE, &extra), values)?;
        Ok(late.map(i64::unsigned_abs))
    })
}

/// Returns the column that probably has a row's time of writing, or the word null.
fn written_at(client: &mut Client, table: &SourceTable) -> SourceResult<String> {
    let names = values![order_by = table.expression("order_by")].or(&table.names());
    Ok(client.value(survey::WRITTEN_AT, names)?)
}

/// Runs `count` with the SQL of the source's setting `created_at`. If that fails on a row, `count` is repeated with
/// null, which leaves the table's own columns for a row's age.
fn with_created_at<T: Send + 'static>(
    pooled: &mut PooledSession,
    table: &SourceTable,
    count: impl FnOnce(&mut Client, &SourceTable, &str) -> SourceResult<T> + Clone + Send + 'static,
) -> SourceResult<T> {
    let mut run = |created_at: String| {
        let count = count.clone();
        table.transact(pooled, Access::Scan, move |client, table| count(client, table, &created_at))
    };
    run(table.expression("created_at")).or_else(|_| run("null".into()))
}

fn privileges(client: &mut Client, table: &SourceTable) -> SourceResult<()> {
    match grants::missing(client, &table.source, &table.found.name, &table.config.database.table)? {
        Some(error) => Err(Fault::Table(error)),
        None => Ok(()),
    }
}

/// Makes the server plan a table's expressions, without scanning the table. Returns the table's description.
fn plan_events(pooled: &mut PooledSession, table: &SourceTable) -> SourceResult<DescribedTable> {
    let table = describe(pooled, table)?;
    refusals::ensure_safe(pooled, &table)?;
    let batch = SourceBatch { rows: Vec::new(), rows_max: 0 };
    table.transact(pooled, Access::Read, move |client, table| batch.examine(client, table, ""))?;
    Ok(table)
}

fn plan_done(client: &mut Client, table: &SourceTable) -> SourceResult<()> {
    let sql = table.sql_with(inspect::EXPLAIN, &[("statement", &table.done())]);
    client.rows(&sql, values![rows = Vec::<String>::new()])?;
    Ok(())
}

fn advice(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    rows: &[PendingRow],
) -> SourceResult<Vec<TableFinding>> {
    let rows: Vec<_> = rows.iter().map(|row| row.version.clone()).collect();
    let advice = [
        index::missing(pooled, table)?,
        table.transact(pooled, Access::Read, |client, table| large_objects(client, table, rows))?,
    ];
    Ok(advice.into_iter().flatten().map(|why| table.warning(why)).collect())
}

/// Returns a warning if the payloads are the numbers of large objects. Hibernate stores a `@Lob` as a large object, and
/// writes only its number into the column, even if that column has the type text.
fn large_objects(client: &mut Client, table: &SourceTable, rows: Vec<String>) -> SourceResult<Option<Error>> {
    if rows.is_empty() || !client.value::<bool>(&table.sql(survey::ARE_LARGE_OBJECTS), values![rows])? {
        return Ok(None);
    }
    let cast = match tokens(table.source.get("payload").unwrap_or_default()).as_slice() {
        [column] => format!("{}::oid", column.text),
        expression => format!("({})::oid", joined(expression)),
    };
    Ok(Some(problem(
        "the payloads of the first pending rows are OIDs of large objects, so consumers would get the OIDs \
         instead of the objects' contents",
        format!("to send the objects' contents, set `payload` in the [[source]] to: {cast}"),
    )))
}
