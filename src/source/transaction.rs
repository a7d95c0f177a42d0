//! Runs the transactions on a source's table. Each has short timeouts, and is rolled back on any fault, so that the
//! session stays usable for the next table.

use std::iter::once;

use postgres::{Client, SimpleQueryRow};

use super::fault::{Fault, SourceResult};
use crate::outbox::connect::failure::failure;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Prepared, Step, session, source};

const WHAT: &str = "reading a source";

/// Says what a transaction does with the table.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// The transaction only reads, and may scan the table.
    Scan,
    /// The transaction reads given rows, which it finds by their ctid.
    Read,
    /// The transaction locks and writes given rows, which it finds by their ctid.
    Write,
}

/// Does `work` in a transaction.
pub(super) fn run<T: Send + 'static>(
    pooled: &mut PooledSession,
    access: Access,
    work: impl FnOnce(&mut Client, &mut Prepared) -> SourceResult<T> + Send + 'static,
) -> SourceResult<T> {
    let begin = begin(pooled, access);
    roll_back_on_fault(pooled, move |client, prepared| {
        client.batch_execute(&begin).map_err(|error| Fault::Session(failure(WHAT, &error)))?;
        let done = work(client, prepared)?;
        client.batch_execute(commit(access))?;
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
    let last = Step::Text(commit(access).into());
    roll_back_on_fault(pooled, move |client, prepared| {
        Ok(prepared.run_together(client, once(first).chain(steps).chain(once(last)))?)
    })
}

fn begin(pooled: &PooledSession, access: Access) -> String {
    let (access_mode, planning) = match access {
        Access::Scan => ("read only", None),
        Access::Read => ("read only", Some(source::BY_CTID)),
        Access::Write => ("", Some(source::BY_CTID)),
    };
    let begin = pooled.statements.with(source::BEGIN, &[("access_mode", access_mode)]);
    let mut statements = vec![begin.as_str()];
    if pooled.session.has_transaction_timeout {
        statements.push(session::NO_TRANSACTION_TIMEOUT);
    }
    statements.extend(planning);
    statements.join(";\n")
}

fn commit(access: Access) -> &'static str {
    match access {
        Access::Scan | Access::Read => "commit",
        Access::Write => source::COMMIT,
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
