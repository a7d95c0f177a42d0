//! The trigger that notifies relays of commits: its names, its text, and whether the database has the current one.

use postgres::Client;

use super::Queried;
use super::function::{FunctionState, is_same_code};
use crate::config::TableName;
use crate::outbox::sql::{self, Run, filled, quoted, quoted_table, schema, suffixed, values};

const CREATE: &str = schema!("0006_notify");

/// The quotes around the function's body.
const BODY: &str = "$body$";

/// The SQL that creates the trigger of `init --notify`.
pub fn notify_sql(table: &TableName) -> String {
    let (function, trigger) = (function(table), quoted(&suffixed(table, "notify")));
    filled(CREATE, &[("notify", &function), ("trigger", &trigger), ("table", &quoted_table(table))])
}

/// The quoted name of the trigger's function, in the table's schema.
fn function(table: &TableName) -> String {
    quoted_table(&TableName { schema: table.schema.clone(), name: suffixed(table, "notify") })
}

/// The function's name with its parameter list.
pub(crate) fn signature(table: &TableName) -> String {
    format!("{}()", function(table))
}

/// The state of function and trigger together. `table` must have its schema.
pub(super) fn state(client: &mut Client, table: &TableName) -> Queried<FunctionState> {
    let (signature, name) = (signature(table), quoted_table(table));
    let rows = client.rows(sql::table::NOTIFY_STATE, values![signature, table = &name])?;
    let Some(row) = rows.first() else { return Ok(FunctionState::Missing) };
    let (found, has_trigger): (&str, bool) = (row.try_get("body")?, row.try_get("has_trigger")?);
    Ok(if has_trigger && is_same_code(found, CREATE.split(BODY).nth(1).unwrap_or_default()) {
        FunctionState::Current
    } else if found.contains("pg_notify('outboxd_'") {
        FunctionState::Outdated
    } else {
        FunctionState::Foreign
    })
}
