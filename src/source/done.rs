//! Predicts whether `done` works, by computing the rows that the update would produce. This file writes nothing, locks
//! no row and runs no trigger, so it works for a read-only role and on a standby. It cannot predict triggers or
//! policies.

use serde_json::{Map, Value};

use super::fault::{Fault, SourceResult, problem};
use super::held::PendingRow;
use super::listed::{Answers, ListedTable, expressions};
use super::table::SourceTable;
use super::tokens::{Token, joined, split, tokens, unwrapped};
use super::transaction;
use crate::error::{Error, Result};
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{inspect, survey, values, with_constant};

const FIX_DONE: &str = "fix `done` in the [[source]]; a row on which it fails is never sent";

/// Makes the server plan `done`, which fails if its SQL is wrong or if the role may not run it.
pub(super) fn plan(pooled: &mut PooledSession, table: &SourceTable) -> SourceResult<()> {
    let sql = table.sql(inspect::EXPLAIN.with("statement", table.done()));
    transaction::ask_as_writer(pooled, &table.found.name, with_constant(&sql, "array[]::text[]"))?;
    Ok(())
}

/// Has the catalog's facts for predicting `done` on each table of a source that has pending rows.
pub(super) struct Predictor(Answers);

impl Predictor {
    pub(super) fn ask(pooled: &mut PooledSession, tables: &[ListedTable]) -> Result<Self> {
        let busy = tables.iter().filter(|listed| !listed.is_idle).map(|listed| &listed.table);
        let predictable = busy.filter(|table| assignments_json(table).is_some());
        let answers = Answers::ask(pooled, predictable, survey::DESCRIBE_DONE, |_, tables| {
            let assignments: Vec<_> = tables.iter().map(|table| assignments_json(table)).collect();
            values![assignments, pendings = expressions(tables, "pending")]
        });
        answers.map(Self)
    }

    /// Returns why `done` would not work on some of `rows`.
    /// Returns `None` if `done` would work, or if no prediction is possible.
    pub(super) fn failure(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        rows: &[PendingRow],
    ) -> SourceResult<Option<Error>> {
        if rows.is_empty() {
            return Ok(None);
        }
        match self.predict(pooled, table, rows) {
            Err(Fault::SomeRow(error)) => {
                Ok(Some(error.after("`done` fails on a pending row").with_remedy(FIX_DONE)))
            }
            // The prediction failed, but the real update may still work. For example, `done` may call a function that
            // writes, which this read-only query is not allowed to do.
            Err(Fault::Table(_)) => Ok(None),
            predicted => predicted,
        }
    }

    fn predict(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        rows: &[PendingRow],
    ) -> SourceResult<Option<Error>> {
        let Some(described) = self.0.take(table)? else { return Ok(None) };
        if described.try_get("depends_on_trigger")? {
            return Ok(None);
        }

        let mut after_done = survey::AFTER_DONE;
        for name in ["own_name", "assigned_columns", "with_assigned", "with_generated", "violated"] {
            after_done = after_done.with(name, described.try_get::<_, Option<&str>>(name)?.unwrap_or("null"));
        }
        // This statement has to be undone, because `done` may call a function that runs NOTIFY, and even a read-only
        // transaction would deliver that notification at its commit.
        let statement = table.sql(after_done);
        let Some(after) = table.ask_about_rows(pooled, &statement, rows)? else { return Ok(None) };

        if let Some(constraint) = after.try_get("violated")? {
            return Ok(Some(problem(format!("`done` violates {constraint}"), FIX_DONE)));
        }
        if after.try_get("stays_pending")? == Some("t") {
            let remedy =
                "change `done` so that it makes `pending` false; until then, these rows are not sent";
            return Ok(Some(problem("`done` leaves rows pending", remedy)));
        }
        Ok(None)
    }
}

/// Returns the [`assignments`] of a table as a JSON object.
fn assignments_json(table: &SourceTable) -> Option<String> {
    let pairs = assignments(&table.expression("done"))?.into_iter();
    let object: Map<_, _> = pairs.map(|(column, sql)| (column, Value::String(sql))).collect();
    Some(Value::Object(object).to_string())
}

/// Returns each column that `done` assigns, with the SQL of its new value. Returns `None` for `delete`, for an
/// assignment to a part of a column, and for a subquery that yields several columns.
fn assignments(done: &str) -> Option<Vec<(String, String)>> {
    let done = tokens(done);
    let mut all = Vec::new();
    for assignment in split(&done, ",") {
        let equals_at = assignment.iter().position(|token| token.is("="))?;
        let (targets, rest) = assignment.split_at(equals_at);
        let value = rest.get(1..)?;
        let (targets, values) = match targets {
            [_] => (vec![targets], vec![value]),
            _ => (split(unwrapped(targets), ","), row_fields(value)?),
        };
        for (target, value) in targets.into_iter().zip(values) {
            let [column] = target else { return None };
            all.push((column.name()?, joined(value)));
        }
    }
    Some(all)
}

fn row_fields<'a>(row: &'a [Token<'a>]) -> Option<Vec<&'a [Token<'a>]>> {
    let fields = match row {
        [first, rest @ ..] if first.is("row") => unwrapped(rest),
        _ => unwrapped(row),
    };
    let is_subquery = fields.first()?.is_any(&["select", "with", "values", "table"]);
    if is_subquery { None } else { Some(split(fields, ",")) }
}
