//! Compares the table with what the relay needs, and creates or completes it (`init`).

pub(crate) mod advice;
pub(super) mod check;
mod ddl;
pub(crate) mod definition;
mod elsewhere;
pub(crate) mod function;
pub(super) mod ids;
mod index;
mod installed;
pub(crate) mod order;
mod partition;
pub(crate) mod protect;
pub(crate) mod replays;
pub(crate) mod row_security;
pub(crate) mod schema;
pub(super) mod sequence;
mod statistics;
mod trials;
mod wait;
pub(super) mod zones;

use postgres::{Client, Row};

use crate::config::TableName;
use crate::error::remedy::{Command, Remedy, ShellCommand};
use crate::error::{Error, Kind};
use crate::outbox::connect::cause::Cause;
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, ClientExt, Values};
use crate::shell;

pub(crate) use crate::outbox::connect::connection::QueryResult;

/// Asks a question that may fail. The inner error is the server's answer to the statement. The outer error means that
/// the server or the session failed, which says nothing about the table.
pub(crate) fn attempt(
    connection: &mut Connection<'_>,
    setup: &str,
    statement: &str,
    parameters: Values<'_>,
) -> QueryResult<QueryResult<Vec<Row>>> {
    as_answer(connection.ask(setup, |client| client.rows(statement, parameters)))
}

/// Works like [`attempt`] within the caller's transaction, which stays usable. That takes two more round trips.
fn attempt_in_savepoint(
    client: &mut Client,
    statement: &str,
    parameters: Values<'_>,
) -> QueryResult<QueryResult<Vec<Row>>> {
    client.batch_execute(&sql::check::BEGIN.text())?;
    let answer = as_answer(client.rows(statement, parameters))?;
    client.batch_execute(&sql::check::END.text())?;
    Ok(answer)
}

fn as_answer(result: QueryResult<Vec<Row>>) -> QueryResult<QueryResult<Vec<Row>>> {
    match result {
        Err(error)
            if matches!(Cause::of(&error), Cause::Resources | Cause::Contention | Cause::Interrupted) =>
        {
            Err(error)
        }
        answer => Ok(answer),
    }
}

/// Returns the command that creates or completes the table.
pub(crate) fn init_command(table: &TableName) -> ShellCommand {
    shell::outboxd("init", table)
}

/// Returns the error for a table that does not exist.
pub(super) fn missing(table: &TableName) -> Error {
    Error::new(Kind::Configuration, format!("table {table} does not exist"))
        .with_remedy(Remedy::step("create it with:", init_command(table)))
}

/// Returns the remedy for an event id that is too long for its column.
pub(crate) fn widen_event_id(table: &TableName) -> Remedy {
    let alter = Command::Sql(format!("alter table {} alter event_id type text", sql::quoted_table(table)));
    Remedy::step("to allow longer event ids, run:", alter)
}

fn no_outbox(table: &TableName, why: &str, remedy: Remedy) -> Error {
    Error::new(Kind::Configuration, format!("table {table} is not an outbox: {why}")).with_remedy(remedy)
}
