//! Lets `init` wait for other sessions on a busy database, and logs which sessions it is waiting for.

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use postgres::Client;

use super::QueryResult;
use crate::config::{Database, TableName};
use crate::error::Result;
use crate::outbox::connect::session::SessionOpener;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

/// `init` waits at most this long for another session. `sql::init::WAIT_LONG` sets the same limit on the server.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60 * 60);

/// `init` sleeps this long before it checks again whether another session has finished.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// Waits until the transactions that currently use the table have ended. It polls for them, because requesting the
/// table's lock again and again would stall writers each time.
pub(super) fn for_holders(client: &mut Client, table: &TableName, started: Instant) -> QueryResult<()> {
    let holders = blockers(client, None, Some(table))?;
    for (_, who) in &holders {
        log::warn!("init waits for {who}, whose transaction uses table {table}");
    }
    loop {
        thread::sleep(PAUSE);
        if started.elapsed() > WAIT_MAX {
            return Ok(());
        }
        let current = blockers(client, None, Some(table))?;
        if !current.iter().any(|holder| holders.contains(holder)) {
            return Ok(());
        }
    }
}

/// Starts a thread that logs which sessions block the session `pid`, until the returned sender is dropped. The thread
/// needs a second session, and logs nothing if it cannot open one.
pub(super) fn log_blockers(database: Database, pid: i32) -> Sender<()> {
    let (guard, dropped) = bounded(0);
    let watch = move || -> Result<()> {
        let mut opened = None;
        let mut known = Vec::new();
        while dropped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
            let mut session = match opened {
                Some(session) => session,
                None => SessionOpener::default().open(&database)?,
            };
            let found =
                session.within_limits("looking at locks", move |client| blockers(client, Some(pid), None))?;
            for (_, who) in found.iter().filter(|blocker| !known.contains(*blocker)) {
                log::warn!(
                    "init waits for {who} to end its transaction; readers and writers are not blocked"
                );
            }
            opened = Some(session);
            known = found;
        }
        Ok(())
    };
    let _ = thread::Builder::new().name("outboxd-db".into()).spawn(watch);
    guard
}

fn blockers(
    client: &mut Client,
    pid: Option<i32>,
    table: Option<&TableName>,
) -> QueryResult<Vec<(String, String)>> {
    let rows =
        client.rows(&sql::with_parts(sql::init::BLOCKERS), values![pid, table = table.map(quoted_table)])?;
    rows.iter().map(|row| Ok((row.try_get("virtualtransaction")?, row.try_get("who")?))).collect()
}
