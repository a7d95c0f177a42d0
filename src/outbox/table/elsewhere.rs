//! Looks for the outbox in schemas outside the search path. If a migration has put it there, `init` makes a second,
//! empty table, on which a relay looks healthy and sends nothing. This file only reads.

use postgres::Client;

use super::{init_command, missing};
use crate::config::TableName;
use crate::error::Error;
use crate::error::remedy::Remedy;
use crate::outbox::connect::session::within_limits;
use crate::outbox::sql::{self, ClientExt, values};
use crate::shell;

/// Returns the error for a table that does not exist. It names the outbox that may have been meant, if there is one.
pub(super) fn not_found(client: &mut Client, begin: &str, table: &TableName) -> Error {
    match advice(client, begin, table) {
        Some(advice) => missing(table).with_remedy(
            Remedy::from(advice).then_step("only for a separate outbox, run:", init_command(table)),
        ),
        None => missing(table),
    }
}

/// Logs a warning if another schema has an outbox with the name of the table that `init` has just created.
pub(super) fn warn_of_second(client: &mut Client, begin: &str, table: &TableName) {
    if let Some(advice) = advice(client, begin, table) {
        log::warn!("the new table {table} is a second outbox: {advice}");
    }
}

/// Returns the advice to use the outbox of another schema. A user who has named a schema gets none. An error of the
/// query is ignored, because the advice only adds to another message.
fn advice(client: &mut Client, begin: &str, table: &TableName) -> Option<String> {
    if table.schema.is_some() {
        return None;
    }
    let rows = within_limits(client, begin, "looking for the table in other schemas", |client| {
        client.rows(&sql::with_parts(sql::table::IN_OTHER_SCHEMAS), values![name = &table.name])
    })
    .ok()?;
    let (first, others) = rows.split_first()?;
    let found = TableName { schema: first.try_get("schema").ok(), name: table.name.clone() };
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    Some(format!(
        "there is an outbox {found}{more} outside the search path, or in a schema that the role may not \
         use; if your application writes there, name it in the setting table, or with {}",
        shell::table_flag(&found)?
    ))
}
