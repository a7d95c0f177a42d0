//! An inbox for consumers, with which each event is handled only once even if its message is delivered twice.
//!
//! `outboxd init --inbox` creates the table `event_inbox` in the consumer's database, in the first schema of the search
//! path. The table has a row for each event that a consumer has handled, and grows until it is [purged](purge).
//!
//! A consumer must keep this order: call [`first_time`], do the work, commit, and only then acknowledge the message. If
//! the consumer dies before the commit, its work is rolled back and the message is delivered again. If it dies after
//! the commit, the message is delivered again and [`first_time`] reports a duplicate. The inbox does not protect
//! effects outside of this database.
//!
//! ```no_run
//! use outboxd::inbox;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let message_id = "01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W";
//! let mut client = outboxd::connect("postgres://billing@localhost/billing")?;
//! // For each message that arrives:
//! let mut tx = client.transaction()?;
//! if inbox::first_time(&mut tx, "billing", message_id)? {
//!     tx.execute("insert into invoices (order_id) values ($1)", &[&7])?;
//! }
//! tx.commit()?;
//! // Only now acknowledge the message.
//! # Ok(())
//! # }
//! ```

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use postgres::error::SqlState;
use postgres::{Client, Transaction};

use crate::config::{Database, Settings, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result};
use crate::message::SHORT_STRING_MAX;

use crate::outbox::bisect::Bisect;
use crate::outbox::connect::cause::is_vetoed;
use crate::outbox::connect::failure::{failure, failure_needing, of_application};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::sql::{self, ClientExt, bigint, schema, values};
use crate::outbox::table::{QueryResult, protect};

const PURGING: &str = "purging event_inbox";

/// The default remedy for a missing privilege is written for a relay's role, but the inbox uses the consumer's role.
const PRIVILEGES: &str = "a consumer's role needs the privileges of outbox_consumer (docs/privileges.md)";

/// One transaction of a purge deletes at most this many rows.
const BATCH: u64 = 1_000;

/// A purge caps `older_than` at 1,000 years, because a greater age could overflow PostgreSQL's range of timestamps.
const AGE_MAX: Duration = Duration::from_secs(365_250 * 24 * 60 * 60);

/// The inbox's tables, each with the statement that creates it.
const TABLES: [(&str, &str); 2] =
    [("event_inbox", schema!("0005_inbox")), ("event_inbox_purged", schema!("0010_inbox_purged"))];

const SKIP_REASON: &str = schema!("0030_skip_reason");

/// Returns the SQL that [`init_with`] runs to create the inbox's tables, and to make a plain `drop table` of them fail.
pub fn schema_sql() -> &'static str {
    static SQL: LazyLock<String> =
        LazyLock::new(|| [tables_sql(), SKIP_REASON.into(), guards_sql()].join("\n"));
    &SQL
}

fn tables_sql() -> String {
    TABLES.map(|(name, create)| protect::create_closed(&table(name), create)).join("\n")
}

/// An inbox that a migration has dropped looks like a consumer that has lost all events, and a replay would then have
/// each event handled twice.
fn guards_sql() -> String {
    TABLES.map(|(name, _)| protect::guard(&table(name))).join("\n")
}

fn table(name: &str) -> TableName {
    TableName { schema: None, name: name.into() }
}

/// Creates the inbox's tables if they do not exist. The database needs no outbox table. Several processes may call this
/// at the same time.
///
/// Each table gets a function that depends on it, so that a generated migration cannot drop the table. If the tables
/// exist and the role may not add those functions, or the column `skip_reason`, the call only logs a warning.
///
/// # Errors
/// Fails if the database cannot be reached or returns an error.
pub fn init_with(settings: &Settings) -> Result<()> {
    init(&settings.database)
}

pub(crate) fn init(database: &Database) -> Result<()> {
    let mut session = SessionOpener::default().open(database)?;
    let mut run = |what, statements: String| {
        session.change(what, move |client| {
            client.rows(sql::inbox::LOCK, values![])?;
            client.batch_execute(&statements)
        })
    };
    run("creating the inbox", tables_sql())?;

    // Consumers that share an inbox may each run this with a role of their own, and only one of them owns the tables.
    for (what, statements, lack) in [
        (
            "keeping migrations from dropping the inbox",
            guards_sql(),
            "nothing keeps a generated migration from dropping",
        ),
        ("adding the column skip_reason to the inbox", SKIP_REASON.into(), "skip --consumer cannot write to"),
    ] {
        match run(what, statements) {
            Err(error) if matches!(error.kind(), Kind::Denied(_)) => {
                let text = format!("{lack} the inbox, which this role does not own");
                let init = ShellCommand::new("outboxd init --inbox");
                Finding::warning("table", text, Remedy::step("as the inbox's owner, run:", init)).log();
            }
            done => done?,
        }
    }
    Ok(())
}

/// Returns true if `consumer` has not handled this event before, and then records the event as handled in the caller's
/// transaction.
///
/// Do the work in the same transaction, and acknowledge the message after the commit. After a commit, every duplicate
/// of the event gets `false`. A rollback removes the record. If two transactions ask about the same event at once, the
/// second waits for the first.
///
/// `consumer` names the work that is done, so several consumers can share the table. `event_id` is the message's
/// `message_id`. Both must have 1 to 255 bytes. The call takes one round trip, with an unnamed statement.
///
/// # Errors
/// Fails with [`Kind::Invalid`] if `consumer` or `event_id` is empty, too long or contains a NUL. The transaction stays
/// usable in that case.
///
/// Every other error comes from the database and aborts the transaction. At isolation levels above READ COMMITTED, this
/// includes a [`Kind::Conflict`] if another transaction has handled the event in the meantime.
pub fn first_time(transaction: &mut Transaction<'_>, consumer: &str, event_id: &str) -> Result<bool> {
    check_name("consumer", consumer)?;
    check_name("event id", event_id)?;
    let written =
        transaction.changed(sql::inbox::FIRST_TIME, values![consumer, event_id]).map_err(|error| {
            let ours = failure_needing("recording the event in event_inbox", &error, PRIVILEGES);
            with_inbox_remedy(of_application(ours, &error), &error, create_it())
        })?;
    Ok(written == 1)
}

/// Deletes up to `limit` inbox rows that are older than `older_than`, and returns the number of deleted rows.
///
/// A duplicate that arrives after its row was deleted is handled again. Choose an age above the longest possible delay
/// of a message, including its time in queues and a manual `retry` of published events.
///
/// The purge reads the whole inbox to find the old rows, and then the parts that hold them. If that first scan times
/// out or is cancelled, the purge goes on in slower batches.
///
/// The purge covers the rows of all consumers, in transactions of 1,000 rows. It skips rows that are locked, or that a
/// foreign key, a trigger or a policy for updates protects. The role needs `select`, `delete` and `update` on the
/// table.
///
/// The purge records its cutoff time in `event_inbox_purged`, so that an [audit](super::Outbox::audit) does not report
/// the purged events as missing. The role needs `select`, `insert` and `update` on that table. If it lacks them, or the
/// table does not exist, the rows are purged without a record.
///
/// # Errors
/// Fails if the database returns an error. The rows that were deleted before the error stay deleted.
pub fn purge(client: &mut Client, older_than: Duration, limit: u64) -> Result<u64> {
    let purged = record_purge(client, older_than).and_then(|before| delete_old(client, before, limit));
    purged
        .map_err(|error| with_inbox_remedy(failure_needing(PURGING, &error, PRIVILEGES), &error, create_it()))
}

fn delete_old(client: &mut Client, before: SystemTime, limit: u64) -> QueryResult<u64> {
    let consumer: Option<&str> = None;
    let event_ids: Option<&[String]> = None;
    let mut purged = 0;
    for ctids in &old_ranges(client, before, limit)? {
        while purged < limit {
            let batch = BATCH.min(limit - purged);
            let values = values![before, rows_max = bigint(batch), ctids, consumer, event_ids];
            let deleted = match client.changed(sql::inbox::PURGE, values) {
                Err(error) if is_vetoed(&error) => {
                    log::warn!("{}", failure(PURGING, &error).after("some rows could not be purged"));
                    return Ok(purged + delete_unprotected(client, before, limit - purged)?);
                }
                deleted => deleted?,
            };
            purged += deleted;
            if deleted < batch {
                break;
            }
        }
    }
    Ok(purged)
}

/// Returns the ranges of ctids in which to look for old rows. `None` stands for the whole table.
fn old_ranges(client: &mut Client, before: SystemTime, limit: u64) -> QueryResult<Vec<Option<Vec<String>>>> {
    let values = values![before, rows_max = bigint(limit), batch_rows = bigint(BATCH)];
    let rows = match client.rows(sql::inbox::RANGES, values) {
        // The scan may outlast the caller's statement_timeout, within which single batches still make progress.
        Err(error) if error.code() == Some(&SqlState::QUERY_CANCELED) => {
            log::warn!(
                "the scan for old rows of event_inbox was cancelled; the purge goes on in slower batches"
            );
            return Ok(vec![None]);
        }
        rows => rows?,
    };
    let mut ranges = rows.iter().map(|row| row.try_get("places")).collect::<QueryResult<Vec<_>>>()?;
    // If the search has stopped at the limit, further rows may have to stand in for locked ones.
    if ranges.len() as u64 * BATCH >= limit {
        ranges.push(None);
    }
    Ok(ranges)
}

/// Deletes the old rows that no foreign key or trigger protects. It reads them in primary key order, which is slower
/// than a scan but meets each protected row only once.
fn delete_unprotected(client: &mut Client, before: SystemTime, limit: u64) -> QueryResult<u64> {
    let mut purged = 0;
    let mut consumer = String::new();
    let mut event_id = String::new();
    loop {
        let rows_max = bigint(BATCH.min(limit - purged));
        let page = client.rows(sql::inbox::OLD, values![before, rows_max, consumer, event_id])?;
        let Some(first) = page.first() else { return Ok(purged) };
        let old: Vec<String> = first.try_get("event_ids")?;
        consumer = first.try_get("consumer")?;
        event_id = old.last().cloned().unwrap_or_default();

        let mut parts = Bisect::new(&old);
        while let Some(event_ids) = parts.next() {
            let values =
                values![before, rows_max, ctids = None::<&[String]>, consumer = &consumer, event_ids];
            match client.changed(sql::inbox::PURGE, values) {
                Err(error) if is_vetoed(&error) => {
                    parts.split(event_ids);
                }
                deleted => purged += deleted?,
            }
        }
    }
}

/// Records the purge's cutoff time and returns it. The time is recorded before any row is deleted, because the purge
/// may die at any point.
fn record_purge(client: &mut Client, older_than: Duration) -> QueryResult<SystemTime> {
    let age = older_than.min(AGE_MAX).as_secs_f64();
    let state = client.row(sql::inbox::STATE, values![age])?;
    let before: SystemTime = state.try_get("moment")?;
    match state.try_get("may_record")? {
        Some(true) => {
            client.changed(sql::inbox::PURGE_RECORD, values![before])?;
        }
        Some(false) => log::warn!(
            "cannot record the purge, so an audit may report purged events as missing: grant select, \
             insert, update on event_inbox_purged"
        ),
        None => {}
    }
    Ok(before)
}

pub(crate) fn check_name(what: &str, text: &str) -> Result<()> {
    if text.is_empty() || text.len() > SHORT_STRING_MAX || text.contains('\0') {
        let what = format!("the {what} must have 1 to {SHORT_STRING_MAX} bytes and no NUL");
        return Err(Error::new(Kind::Invalid, what));
    }
    Ok(())
}

/// Sets `remedy` on the error `ours` if `error` says that a table does not exist. The default remedy is written for a
/// missing outbox, not a missing inbox.
pub(crate) fn with_inbox_remedy(ours: Error, error: &postgres::Error, remedy: Remedy) -> Error {
    match error.code() {
        Some(&SqlState::UNDEFINED_TABLE) => ours.with_remedy(remedy),
        _ => ours,
    }
}

fn create_it() -> Remedy {
    Remedy::step("create it with:", ShellCommand::new("outboxd init --inbox"))
}
