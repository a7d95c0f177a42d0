//! Runs the transactions on a source's table. Each has short timeouts, and is rolled back on any fault, so that the
//! session stays usable for the next table.
//!
//! Within `Outbox::together`, the questions about one table share a transaction, as `connect/connection.rs` describes.

use std::iter::once;

use postgres::{Client, SimpleQueryRow};

use super::fault::{Fault, SourceResult};
use crate::config::TableName;
use crate::outbox::connect::failure::failure;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Prepared, Step, order_trigger, quoted_table, session, source};

const WHAT: &str = "reading a source";

/// Says what a transaction does with the table.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// The transaction only reads, and may scan the table.
    Scan,
    /// The transaction only reads the catalog, with statements that take much longer to plan than to run.
    Catalog,
    /// The transaction reads given rows, which it finds by their ctid.
    Read,
    /// The transaction locks and writes given rows, which it finds by their ctid.
    Write,
}

/// Runs a question about `table`, which only reads. `work` must change no setting, and ignore no error.
pub(super) fn ask<T: Send + 'static>(
    pooled: &mut PooledSession,
    table: &TableName,
    access: Access,
    work: impl FnOnce(&mut Client, &mut Prepared) -> SourceResult<T> + Send + 'static,
) -> SourceResult<T> {
    share(pooled, quoted_table(table), access, |client, prepared, beginning| {
        if let Some(beginning) = beginning {
            client.batch_execute(&beginning).map_err(|error| Fault::Session(failure(WHAT, &error)))?;
        }
        work(client, prepared)
    })
}

/// Works like [`ask`], for statements without parameters. They take one round trip, even if they need a new
/// transaction. Returns the rows of all of them.
pub(super) fn ask_at_once(
    pooled: &mut PooledSession,
    table: &TableName,
    steps: Vec<Step>,
) -> SourceResult<Vec<SimpleQueryRow>> {
    share_at_once(pooled, quoted_table(table), steps)
}

/// Works like [`ask_at_once`], for a statement that locks `table` as a writer does. It joins no transaction that has
/// read the table. Otherwise a migration that builds an index and then alters the table could fail with a deadlock.
pub(super) fn ask_as_writer(
    pooled: &mut PooledSession,
    table: &TableName,
    statement: String,
) -> SourceResult<Vec<SimpleQueryRow>> {
    share_at_once(pooled, format!("{} as a writer", quoted_table(table)), vec![Step::Text(statement)])
}

fn share_at_once(
    pooled: &mut PooledSession,
    subject: String,
    steps: Vec<Step>,
) -> SourceResult<Vec<SimpleQueryRow>> {
    // A transaction that nothing will share has its COMMIT in the same round trip.
    if !pooled.session.is_sharing {
        return run_at_once(pooled, Access::Scan, steps);
    }
    share(pooled, subject, Access::Scan, |client, prepared, beginning| {
        Ok(prepared.run_together(client, beginning.map(Step::Text).into_iter().chain(steps))?)
    })
}

/// Runs `work` in a transaction that only questions with the same `subject` and `access` share.
fn share<T: Send + 'static>(
    pooled: &mut PooledSession,
    subject: String,
    access: Access,
    work: impl FnOnce(&mut Client, &mut Prepared, Option<String>) -> SourceResult<T> + Send + 'static,
) -> SourceResult<T> {
    let begin = begin(pooled, access);
    let result = pooled.session.on_connection(WHAT, move |connection| {
        match connection.ask_about(&subject, &begin, work) {
            Err(Fault::Session(error)) => Err(error),
            answer => Ok(answer),
        }
    });
    result.map_err(Fault::Session)?
}

/// Does `work` in a transaction of its own.
pub(super) fn run<T: Send + 'static>(
    pooled: &mut PooledSession,
    access: Access,
    work: impl FnOnce(&mut Client, &mut Prepared) -> SourceResult<T> + Send + 'static,
) -> SourceResult<T> {
    let begin = begin(pooled, access);
    roll_back_on_fault(pooled, move |client, prepared| {
        client.batch_execute(&begin).map_err(|error| Fault::Session(failure(WHAT, &error)))?;
        let done = work(client, prepared)?;
        client.batch_execute(&commit(access))?;
        Ok(done)
    })
}

/// Runs statements without parameters as one transaction, in one round trip. Returns the rows of all of them.
pub(super) fn run_at_once(
    pooled: &mut PooledSession,
    access: Access,
    steps: Vec<Step>,
) -> SourceResult<Vec<SimpleQueryRow>> {
    let first = Step::Text(begin(pooled, access));
    let last = Step::Text(commit(access));
    roll_back_on_fault(pooled, move |client, prepared| {
        Ok(prepared.run_together(client, once(first).chain(steps).chain(once(last)))?)
    })
}

fn begin(pooled: &PooledSession, access: Access) -> String {
    let (access_mode, planning) = match access {
        Access::Scan => ("read only", None),
        // Only a direct session of a relay prepares statements, so no other session gets this setting. A command
        // can then read the catalog and scan the table in one transaction, which saves round trips.
        Access::Catalog => ("read only", pooled.is_direct.then_some(session::GENERIC_PLAN)),
        Access::Read => ("read only", Some(source::BY_CTID)),
        Access::Write => ("", Some(source::BY_CTID)),
    };
    let mut statements = vec![pooled.statements.of(source::BEGIN.with("access_mode", access_mode))];
    if pooled.session.has_transaction_timeout {
        statements.push(session::NO_TRANSACTION_TIMEOUT.text());
    }
    statements.extend(planning.map(String::from));
    if matches!(access, Access::Write) {
        statements.push(order_trigger::KEEP_IDS.text());
    }
    statements.join(";\n")
}

fn commit(access: Access) -> String {
    match access {
        Access::Scan | Access::Catalog | Access::Read => "commit".into(),
        Access::Write => source::COMMIT.text(),
    }
}

fn roll_back_on_fault<T: Send + 'static>(
    pooled: &mut PooledSession,
    work: impl FnOnce(&mut Client, &mut Prepared) -> SourceResult<T> + Send + 'static,
) -> SourceResult<T> {
    let result =
        pooled.session.call_with_prepared(WHAT, move |client, prepared| match work(client, prepared) {
            Err(Fault::Session(error)) => Err(error),
            Err(fault) => {
                client.batch_execute("rollback").map_err(|error| failure(WHAT, &error))?;
                Ok(Err(fault))
            }
            done => Ok(done),
        });
    result.map_err(Fault::Session)?
}
