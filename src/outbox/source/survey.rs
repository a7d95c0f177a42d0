//! Looks at sources and moves nothing: for `status`, the metrics, `check` and a dry run.

use std::time::Duration;

use postgres::Client;
use serde_json::Value;

use super::batch::{Batch, Outcome, mark};
use super::fault::{Fault, Tried};
use super::held::{Held, Row};
use super::table::{Table, are_idle};
use super::turn::{Limits, Moved, Turn};
use crate::config::Source;
use crate::error::{Error, Kind, Result, Server};
use crate::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::claim::fetch::{self, StoredBytes};
use crate::outbox::pool::Ready;
use crate::outbox::sql::{Run, claim_values, inspect, quoted_table, source, values};

/// How many rows of each table are tried. Stuck rows gather at the front.
const SAMPLE: Limits = Limits { rows: 200, batch_rows: 200, batch_bytes: usize::MAX };

const DENIED: Kind = Kind::Denied(Server::Database);

/// The state of one `[[source]]`, over all its tables.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Survey {
    /// Its `table`, as configured.
    pub(crate) name: String,
    pub(crate) pending: u64,
    /// None also if no column tells a row's age.
    pub(crate) oldest: Option<Duration>,
    /// An outage is an error, a stuck row a warning.
    pub(crate) findings: Vec<Finding>,
}

/// Counts pending rows, and tries the first ones. It needs only the privilege to read them.
pub(crate) fn survey(outbox: &mut Outbox, sources: &[Source]) -> Result<Vec<Survey>> {
    each_table(outbox, sources, false, |ready, table, survey| {
        let (table, _) = survey.add(ready, table)?;
        match table.on_rows(ready, false, plan_done) {
            Err(Fault::Table(error)) if error.kind() == DENIED => Ok(()),
            planned => planned,
        }
    })
}

/// Also returns the first events that moving would make due. A new id is all zeros.
pub(crate) fn preview(
    outbox: &mut Outbox,
    sources: &[Source],
    limit: usize,
    mut each: impl FnMut(crate::row::Row),
) -> Result<Vec<Survey>> {
    let (shared, mut left) = (claim_values(&outbox.config), limit);
    each_table(outbox, sources, false, |ready, table, survey| {
        let (table, rows) = survey.add(ready, table)?;
        // One at a time, as payloads may be large.
        for row in rows.into_iter().take(left) {
            let values = values![rows = vec![row.version]].or(&shared);
            let events = table.on_rows(ready, false, move |client, table| {
                let sql = table
                    .sql_with(source::PREVIEW, &[("over_max_age", &table.sql("{state} = 'over_max_age'"))]);
                Ok(client.rows(&sql, values)?.first().map(fetch::reader()).transpose()?)
            })?;
            if let Some(mut row) = events {
                if row.event_id.is_empty() {
                    row.event.event_id = ulid::Ulid::nil().to_string();
                }
                each(row);
            }
            left -= 1;
        }
        Ok(())
    })
}

/// Everything that would keep rows from being moved, or slow it.
pub(crate) fn trial(outbox: &mut Outbox, sources: &[Source]) -> Result<Vec<Finding>> {
    let has_zone = outbox.database.time_zone.is_some();
    let surveys = each_table(outbox, sources, true, |ready, table, survey| {
        if table.found.exists {
            table.scan(ready, privileges)?;
        }
        let (table, rows) = survey.add(ready, table)?;
        survey
            .findings
            .extend(table.on_rows(ready, false, move |client, table| advice(client, table, has_zone))?);
        table.on_rows(ready, false, plan_done)?;
        // A rollback does not undo all that a trigger may do.
        let row = rows.into_iter().next().filter(|_| table.sql("{has_triggers}") == "false");
        row.map_or(Ok(()), |row| table.on_rows(ready, true, |client, table| try_done(client, table, row)))
    })?;
    let findings = |it: Survey| {
        let well = Finding::ok("source", format!("source {}: {} pending", it.name, it.pending));
        (!it.findings.iter().any(Finding::is_error)).then_some(well).into_iter().chain(it.findings)
    };
    Ok(surveys.into_iter().flat_map(findings).collect())
}

fn each_table(
    outbox: &mut Outbox,
    sources: &[Source],
    also_idle: bool,
    mut look: impl FnMut(&mut Ready, &Table, &mut Survey) -> Tried<()>,
) -> Result<Vec<Survey>> {
    let (name, mut surveys) = (outbox.table().clone(), Vec::new());
    for source in sources {
        let (mut ready, tables) = outbox.take_session(|ready| Table::all(ready, &name, source, |_| false))?;
        let mut survey = Survey { name: source.get("table").unwrap_or_default().into(), ..Survey::default() };
        let idle = are_idle(&mut ready, &Vec::from_iter(&tables))?;
        for (table, _) in tables.iter().zip(idle).filter(|(_, is_idle)| also_idle || !is_idle) {
            if let Err(fault) = look(&mut ready, table, &mut survey) {
                survey.findings.extend(fault.outage()?.map(|error| table.outage(error)));
            }
        }
        outbox.pool.resting.push(ready);
        surveys.push(survey);
    }
    Ok(surveys)
}

impl Survey {
    /// Adds a table. Returns it described, and the first rows that would be moved.
    fn add(&mut self, ready: &mut Ready, table: &Table) -> Tried<(Table, Vec<Row>)> {
        let (table, mut held, mut rows) = (table.described(ready)?, Held::default(), Vec::new());
        let mut turn = Turn {
            ready,
            table: &table,
            held: &mut held,
            moved: &mut Moved::default(),
            dry_run: Some(&mut rows),
        };
        let findings = turn.take(SAMPLE, &|_| true).and_then(|_| turn.findings());
        // Rows are counted also while an expression fails, as they pile up then.
        let mut count = |further: &[(&str, &str)]| {
            let (sql, failing) = (table.sql_with(source::COUNT, further), held.failing.clone());
            table.scan(ready, move |client, _| Ok(client.row(&sql, values![failing])?))
        };
        let counted = count(&[]).or_else(|_| count(&[("created_at", "null")]))?;
        let oldest = counted.try_get::<_, Option<f64>>("oldest")?;
        self.pending += counted.try_get::<_, i64>("pending")?.unsigned_abs();
        self.oldest = self.oldest.max(oldest.map(|it| Duration::try_from_secs_f64(it).unwrap_or_default()));
        self.findings.extend(findings?);
        Ok((table, rows))
    }
}

fn privileges(client: &mut Client, table: &Table) -> Tried<()> {
    let values = values![
        source = table.quoted(),
        outbox = quoted_table(&table.outbox),
        schema = &table.found.name.schema,
        deletes = table.source.deletes(),
        has_ids = table.source.get("event_id").is_some(),
    ];
    let grants: Option<String> = client.value(source::GRANTS, values)?;
    grants.map_or(Ok(()), |it| {
        Err(Fault::Table(Error::new(DENIED, "the role lacks privileges").with_remedy(it)))
    })
}

fn plan_done(client: &mut Client, table: &Table) -> Tried<()> {
    let sql = table.sql_with(inspect::EXPLAIN, &[("statement", &table.done())]);
    Ok(client.rows(&sql, values![rows = Vec::<String>::new()]).map(drop)?)
}

fn try_done(client: &mut Client, table: &Table, row: Row) -> Tried<()> {
    let batch = Batch { rows: vec![(row.clone(), None)], rows_max: 1, bytes_max: 0 };
    if let [Outcome::Moved { .. }] = batch.examine(client, table, "for update skip locked")?.as_slice() {
        mark(client, table, &[&row.version])?;
    }
    Ok(client.batch_execute("rollback and chain")?)
}

fn advice(client: &mut Client, table: &Table, has_zone: bool) -> Tried<Vec<Finding>> {
    let mut advice = Vec::new();
    let mut warn = |what: &str, remedy| {
        advice.push(Finding::warning("source", format!("source {}: {what}", table.found.name), remedy))
    };
    let plan: StoredBytes = client.value(&table.sql(source::PENDING_PLAN), values![])?;
    let plan: Value = serde_json::from_slice(&plan.0).unwrap_or_default();
    if !table.source.deletes() && plan.pointer("/0/Plan").is_some_and(scans) {
        let columns = table.source.get("order_by").unwrap_or("(1)");
        let index = table.sql_with(source::PENDING_INDEX, &[("index_columns", columns)]);
        warn(
            "no index finds the pending rows, so each poll reads the whole table",
            index.trim().replace('\n', " "),
        );
    }
    let zoneless: String = client.value(&table.sql(source::ZONELESS), values![])?;
    if !has_zone && !zoneless.is_empty() {
        let what = format!("times without a zone are read in the session's zone ({zoneless})");
        warn(&what, "set time_zone to the application's, or write: COLUMN at time zone 'UTC'".into());
    }
    Ok(advice)
}

fn scans(plan: &Value) -> bool {
    plan.get("Node Type").is_some_and(|it| it == "Seq Scan")
        || plan.get("Plans").and_then(Value::as_array).is_some_and(|it| it.iter().any(scans))
}
