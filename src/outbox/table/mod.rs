//! Compares the table with what the relay needs, and creates or completes it (`init`).

pub(super) mod advice;
pub(super) mod check;
mod ddl;
pub(super) mod function;
pub(super) mod ids;
mod index;
mod partition;
pub(crate) mod row_security;
pub(super) mod schema;
pub(super) mod sequence;
pub(crate) mod shape;
mod wait;

use crate::config::TableName;
use crate::error::{Error, Kind};
use crate::shell;

/// The client's own result. The caller that opened the transaction turns its error into ours.
pub(crate) type Queried<T> = Result<T, postgres::Error>;

/// The command that creates or completes the table.
pub(crate) fn init_command(table: &TableName) -> String {
    shell::outboxd("init", table)
}

/// The error for a table that is not there.
pub(super) fn missing(table: &TableName) -> Error {
    Error::new(Kind::Configuration, format!("table {table} does not exist"))
        .with_remedy(format!("create it with: {}", init_command(table)))
}

/// The remedy for an event id that is longer than its column.
pub(crate) fn widen_event_id(table: &TableName) -> String {
    format!("widen event_id with: alter table {} alter event_id type text", super::sql::quoted_table(table))
}

fn no_outbox(table: &TableName, why: &str, remedy: &str) -> Error {
    Error::new(Kind::Configuration, format!("table {table} is not an outbox: {why}")).with_remedy(remedy)
}
