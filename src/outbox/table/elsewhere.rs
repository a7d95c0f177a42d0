//! Looks for the outbox in schemas outside the search path. If a migration has put it there, `init` makes a second,
//! empty table, on which a relay looks healthy and sends nothing. This file only reads.

use super::{init_command, missing};
use crate::config::TableName;
use crate::error::Error;
use crate::error::remedy::Remedy;
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, ClientExt, values};
use crate::shell;

/// Returns the error for a table that does not exist. It names the outbox that may have been meant, if there is one.
pub(super) fn not_found(connection: &mut Connection<'_>, table: &TableName) -> Error {
    match advice(connection, table) {
        Some(advice) => missing(table).with_remedy(
            Remedy::from(advice).then_step("only for a separate outbox, run:", init_command(table)),
        ),
        None => missing(table),
    }
}

/// Logs a warning if another schema has an outbox with the name of the table that `init` has just created.
pub(super) fn warn_of_second(connection: &mut Connection<'_>, table: &TableName) {
    if let Some(advice) = advice(connection, table) {
        log::warn!("the new table {table} is a second outbox: {advice}");
    }
}

/// Returns the advice to use the outbox of another schema. A user who has named a schema gets none. An error of the
/// query is ignored, because the advice only adds to another message.
fn advice(connection: &mut Connection<'_>, table: &TableName) -> Option<String> {
    if table.schema.is_some() {
        return None;
    }
    let statement = sql::table::IN_OTHER_SCHEMAS.text();
    let rows = connection.ask("", |client| client.rows(&statement, values![name = &table.name])).ok()?;
    let (first, others) = rows.split_first()?;
    let found = TableName { schema: first.try_get("schema").ok(), name: table.name.clone() };
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    Some(format!(
        "there is an outbox {found}{more} outside the search path, or in a schema that the role may not \
         use; if your application writes there, name it in the setting table, or with {}",
        shell::table_flag(&found)?
    ))
}
