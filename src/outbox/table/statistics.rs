//! Keeps the payloads out of `pg_stats`, where a secret would outlast its erasing.
//!
//! Deleting the old samples needs the table's exclusive lock, and writers queue behind each wait for that lock. Beside
//! transactions that overlap, no wait ever succeeds, so `init` tries only twice.

use std::time::Instant;

use postgres::Client;

use super::{QueryResult, ddl, wait};
use crate::config::TableName;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

const ABOUT: &str = "\
-- This block keeps payloads out of pg_stats, where a secret would outlast its erasing. It rewrites no row.
";

/// How far the statistics have been stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stopped {
    NothingToDo,
    Completely,
    /// Old samples are left, which only a lock on the table can delete.
    WithOldSamples,
    /// The role does not own the table, or one of its partitions.
    NotPermitted,
}

/// Returns the SQL that stops the statistics of the table's payloads, and deletes their samples.
pub(super) fn stop_sql(table: &TableName) -> String {
    format!("{ABOUT}{}\n", ddl::named(sql::protect::NO_STATISTICS, table))
}

/// Keeps further payloads out of the statistics. This blocks no reader or writer, but may wait for a vacuum.
pub(super) fn stop_sampling(client: &mut Client, table: &TableName) -> QueryResult<Stopped> {
    let question = sql::protect::HAS_STATISTICS.text();
    let before = client.row(&question, values![table = quoted_table(table)])?;
    if !before.try_get("samples_payloads")? {
        return Ok(Stopped::NothingToDo);
    }
    if !before.try_get("may_alter")? {
        return Ok(Stopped::NotPermitted);
    }

    // If pg_stats hides its rows, only the statistics target shows that samples may be left, so it must stay as it is.
    if before.try_get("are_samples_hidden")? {
        return Ok(Stopped::WithOldSamples);
    }

    client.batch_execute(&ddl::named(sql::protect::NO_NEW_SAMPLES, table))?;
    let after = client.row(&question, values![table = quoted_table(table)])?;
    Ok(if after.try_get("samples_payloads")? { Stopped::WithOldSamples } else { Stopped::Completely })
}

/// Deletes the old samples, if the table can be locked.
pub(super) fn delete_samples(client: &mut Client, table: &TableName) -> QueryResult<Stopped> {
    if try_once(client, table)? {
        return Ok(Stopped::Completely);
    }
    wait::for_holders(client, table, Instant::now())?;
    Ok(if try_once(client, table)? { Stopped::Completely } else { Stopped::WithOldSamples })
}

/// Returns false if other transactions have kept the table locked.
fn try_once(client: &mut Client, table: &TableName) -> QueryResult<bool> {
    match client.batch_execute(&format!("{};\n{}", sql::init::WAIT_BRIEFLY.text(), stop_sql(table))) {
        Err(error) if wait::was_blocked(&error) => Ok(false),
        done => done.map(|()| true),
    }
}
