//! Builds the SQL for the table in which replays keep their checkpoints. This file does no I/O.
//!
//! Only `init` and its SQL create that table. A table that appeared during an incident would be missing from every
//! database that gets its tables from the migrations, and its first row would stop logical replication to those.

use super::{init_command, protect};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::sql::{Statement, parts, quoted_table, replays_table, schema};
use crate::text::quote_literal;

/// Returns the SQL that creates the replays' table beside the outbox `table`, unless it exists.
pub(crate) fn create(table: &TableName) -> String {
    let replays = replays_table(table);
    let create = parts::REPLAYS_CREATE
        .with("statement", Statement::of_schema(schema!("0011_replays")).with("replays", "%s"))
        .with("table_name", quote_literal(&quoted_table(table)))
        .with("replays_name", quote_literal(&replays.name));
    protect::create_closed(&replays, &create.text())
}

/// Returns the warning that the outbox `table` lacks the replays' table.
pub(crate) fn missing(table: &TableName) -> Finding {
    let text = format!("a replay needs the table {}, which the outbox's schema lacks", replays_table(table));
    let remedy = Remedy::step("as the outbox's owner, run:", init_command(table))
        .then("if you use the roles' script, run it again afterwards");
    Finding::warning("table", text, remedy)
}
