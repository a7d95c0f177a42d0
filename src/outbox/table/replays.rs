//! Builds the SQL for the table in which replays keep their checkpoints. This file does no I/O.
//!
//! Only `init` and its SQL create that table. A table that appeared during an incident would be missing from every
//! database that gets its tables from the migrations, and its first row would stop logical replication to those.

use super::{init_command, protect};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::sql::{quoted_table, render, replays_table, schema, with_parts};
use crate::text::quote_literal;

/// Returns the SQL that creates the replays' table beside the outbox `table`, unless it exists.
pub(crate) fn create(table: &TableName) -> String {
    let replays = replays_table(table);
    let values = [
        ("statement", &*render(schema!("0011_replays"), &[("replays", "%s")])),
        ("table_name", &quote_literal(&quoted_table(table))),
        ("replays_name", &quote_literal(&replays.name)),
    ];
    protect::create_closed(&replays, &render(&with_parts("{replays_create}"), &values))
}

/// Returns the warning that the outbox `table` lacks the replays' table.
pub(crate) fn missing(table: &TableName) -> Finding {
    let text = format!("a replay needs the table {}, which the outbox's schema lacks", replays_table(table));
    let remedy = Remedy::step("as the outbox's owner, run:", init_command(table))
        .then("if you use the roles' script, run it again afterwards");
    Finding::warning("table", text, remedy)
}
