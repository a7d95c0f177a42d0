//! Finds out which key of a `[[source]]` has failing SQL, either for the whole table or on single rows. A batch
//! evaluates the SQL of all keys in one statement, so the batch's error does not name the key.

use postgres::Client;
use postgres::error::SqlState;
use serde_json::json;

use super::describe::{DescribedTable, describe};
use super::fault::{FIX_ROW, FIX_SQL, Fault, SourceResult, problem};
use super::held::{HELD_MAX, PendingRow};
use super::refusals::take_bytes;
use super::table::SourceTable;
use super::transaction::Access;
use crate::error::{Error, Kind};
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::words;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, parts, quoted_table, source, survey, values};

/// The kind of SQL that a key holds.
#[derive(Clone, Copy)]
enum Form {
    Condition,
    SortOrder,
    Assignments,
    Payload,
    /// An SQL expression. The field names the SQL type to which it is cast, such as `jsonb`.
    Value(&'static str),
}

/// The keys of a `[[source]]` that hold SQL, in the order in which they are tried. `done` comes last, because the
/// server refuses to plan an update for a read-only role.
const KEYS: [(&str, Form); 13] = [
    ("pending", Form::Condition),
    ("event_type", Form::Value("text")),
    ("payload", Form::Payload),
    ("order_by", Form::SortOrder),
    ("event_id", Form::Value("text")),
    ("ordering_key", Form::Value("text")),
    ("headers", Form::Value("jsonb")),
    ("exchange", Form::Value("text")),
    ("routing_key", Form::Value("text")),
    ("created_at", Form::Value("timestamptz")),
    ("available_at", Form::Value("timestamptz")),
    ("expired_at", Form::Value("timestamptz")),
    ("done", Form::Assignments),
];

/// The query that lists pending rows uses only these keys.
const USED_FOR_LISTING: [&str; 3] = ["pending", "order_by", "ordering_key"];

/// Has the server plan the SQL of each `[[source]]` key separately, and returns a fault that names the key that fails.
/// Returns `fault` unchanged if none fails. This costs a round trip for each key, so call it only for a fault that ends
/// a table's turn. The caller need not have called `describe`.
pub(super) fn with_key(pooled: &mut PooledSession, table: &SourceTable, fault: Fault) -> Fault {
    let (Fault::Table(error) | Fault::SomeRow(error)) = &fault else { return fault };
    // A table that cannot be a source at all is a worse problem than any expression.
    if error.kind() != Kind::Configuration || describe(pooled, table).is_err() {
        return fault;
    }
    match table.transact(pooled, Access::Scan, first_rejected) {
        Ok(Some(error)) => Fault::Table(error),
        Err(lost @ Fault::Session(_)) => lost,
        Ok(None) | Err(_) => fault,
    }
}

fn first_rejected(client: &mut Client, table: &SourceTable) -> SourceResult<Option<Error>> {
    // If the server cannot even plan a constant, no key is to blame.
    client.rows(value_plan(table, "null", "text"), values![])?;
    for (key, form) in keys_set(table) {
        let sql = table.expression(key);
        let statement = match form {
            Form::Condition => table.sql(survey::CONDITION_PLAN.with("expression", &sql)),
            Form::SortOrder => table.sql(survey::ORDER_PLAN),
            Form::Assignments if table.source.deletes() => continue,
            Form::Assignments => table.sql(survey::DONE_PLAN),
            Form::Payload => value_plan(table, &sql, "text"),
            Form::Value(cast) => value_plan(table, &sql, cast),
        };

        let Err(error) = client.rows(&statement, values![]) else { continue };
        // The server rejects every update of such a table, whatever `done` says.
        if Cause::of(&error) == Cause::ReplicaIdentity {
            return Err(error.into());
        }
        return match Fault::from(error) {
            Fault::Table(error) | Fault::SomeRow(error) if error.kind() == Kind::Configuration => {
                Ok(Some(error.after(&format!("`{key}` fails")).with_remedy(FIX_SQL)))
            }
            fault => Err(fault),
        };
    }
    Ok(None)
}

fn value_plan(table: &SourceTable, expression: &str, cast: &str) -> String {
    table.sql(survey::VALUE_PLAN.with("expression", expression).with("type", cast))
}

fn keys_set(table: &SourceTable) -> impl Iterator<Item = (&'static str, Form)> {
    KEYS.into_iter().filter(|(key, _)| table.source.get(key).is_some())
}

/// Says which rows and expressions [`stuck_rows`] tries.
pub(super) enum Among {
    /// All expressions are tried, on the rows with these versions.
    Rows(Vec<String>),
    /// Only `pending`, `order_by` and `ordering_key` are tried, on the whole table.
    Unlistable,
}

/// Returns the rows on which an expression fails, each with an error that names the key.
pub(super) fn stuck_rows(
    pooled: &mut PooledSession,
    table: &DescribedTable,
    among: Among,
) -> SourceResult<Vec<(PendingRow, Error)>> {
    let rows = match among {
        Among::Rows(rows) => Some(rows),
        Among::Unlistable => None,
    };
    let keys = keys_set(table).filter(|(key, _)| rows.is_some() || USED_FOR_LISTING.contains(key));
    let expressions: Vec<_> =
        keys.filter_map(|(key, form)| Some((key, on_one_row(table, key, form)?))).collect();
    let input = json!({
        "source": quoted_table(&table.found.name),
        "pending": table.expression("pending"),
        "key": table.sql(parts::KEY_HASH),
        "expressions": expressions,
        "rows": rows,
        "rows_max": HELD_MAX,
    });

    table.transact(pooled, Access::Read, move |client, table| {
        client.row(source::STUCK_ROWS_INPUT, values![input = input.to_string()])?;
        client.batch_execute(&table.sql(source::STUCK_ROWS))?;
        let read = |row: &postgres::Row| {
            let key = row.try_get("setting")?;
            let code = row.try_get("code")?;
            let why = error_on_row(table, key, code).with_sqlstate(code);
            Ok((PendingRow { version: row.try_get("version")?, key: row.try_get("key")? }, why))
        };
        client.rows(source::STUCK_ROWS_OUTPUT, values![])?.iter().map(read).collect()
    })
}

/// Returns an SQL expression that fails on exactly those rows on which the key's SQL fails. Returns `None` for `done`,
/// which cannot be tried without writing.
fn on_one_row(table: &SourceTable, key: &str, form: Form) -> Option<String> {
    let sql = table.expression(key);
    match form {
        Form::Condition => Some(sql),
        Form::SortOrder => Some(format!("rank() over (order by {sql})")),
        Form::Assignments => None,
        Form::Payload => Some(table.sql(parts::SOURCE_PAYLOAD)),
        Form::Value(cast) => Some(format!("({sql})::{cast}")),
    }
}

/// Builds the error for a key whose SQL fails on a row. It uses only the SQLSTATE, because the server's own message may
/// quote the payload.
fn error_on_row(table: &SourceTable, key: &str, code: &str) -> Error {
    if key != "payload" || code != SqlState::CHARACTER_NOT_IN_REPERTOIRE.code() {
        return problem(format!("`{key}` fails: {} (SQLSTATE {code})", words::value(code)), FIX_ROW);
    }
    problem("payload is not UTF-8 text", take_bytes(table).after("to allow binary payloads, "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::Source;

    #[test]
    fn every_source_setting_except_table_is_listed_as_an_sql_expression() {
        let with_form = BTreeSet::from(KEYS.map(|(key, _)| key));
        assert_eq!(with_form, Source::keys().filter(|key| *key != "table").collect());
    }
}
