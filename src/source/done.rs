//! Predicts whether `done` works, by computing the rows that the update would produce. This file writes nothing, locks
//! no row and runs no trigger, so it works for a read-only role and on a standby. It cannot predict triggers or
//! policies.

use postgres::Client;

use super::fault::{Fault, SourceResult, problem};
use super::held::PendingRow;
use super::table::SourceTable;
use super::tokens::{Token, joined, split, tokens, unwrapped};
use super::transaction::Access;
use crate::error::Error;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, survey, values};

const FIX_DONE: &str = "fix `done` in the [[source]]; a row on which it fails is never sent";

/// Returns why `done` would not work on some of `rows`.
/// Returns `None` if `done` would work, or if no prediction is possible.
pub(super) fn predict_failure(
    pooled: &mut PooledSession,
    table: &SourceTable,
    rows: &[PendingRow],
) -> SourceResult<Option<Error>> {
    if rows.is_empty() {
        return Ok(None);
    }
    let Some(assignments) = assignments(&table.expression("done")) else { return Ok(None) };

    let versions = rows.iter().map(|row| row.version.clone()).collect();
    let predicted = table
        .transact(pooled, Access::Read, move |client, table| predict(client, table, assignments, versions));
    match predicted {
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
    client: &mut Client,
    table: &SourceTable,
    assignments: Vec<(String, String)>,
    rows: Vec<String>,
) -> SourceResult<Option<Error>> {
    let (columns, expressions): (Vec<_>, Vec<_>) = assignments.into_iter().unzip();
    let values = values![columns, expressions, pending = table.expression("pending")];
    let described = client.row(survey::DESCRIBE_DONE, values.or(&table.names()))?;
    if described.try_get("depends_on_trigger")? {
        return Ok(None);
    }

    let mut parts = Vec::new();
    for name in ["own_name", "assigned_columns", "with_assigned", "with_generated", "violated"] {
        parts.push((name, described.try_get::<_, Option<&str>>(name)?.unwrap_or("null")));
    }
    client.batch_execute("savepoint prediction")?;
    let after = client.row(&table.sql_with(survey::AFTER_DONE, &parts), values![rows])?;
    // Roll back, because `done` may call a function that runs NOTIFY, and even a read-only transaction would deliver
    // that notification at its commit. Rolling back to a savepoint does not count as a rollback in the statistics.
    client.batch_execute("rollback to savepoint prediction")?;

    if let Some(constraint) = after.try_get::<_, Option<&str>>("violated")? {
        return Ok(Some(problem(format!("`done` violates {constraint}"), FIX_DONE)));
    }
    if after.try_get("stays_pending")? {
        let remedy = "change `done` so that it makes `pending` false; until then, these rows are not sent";
        return Ok(Some(problem("`done` leaves rows pending", remedy)));
    }
    Ok(None)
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
