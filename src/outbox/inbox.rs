//! The consumer's side: an inbox, so that each event is handled once although it may be received twice.
//!
//! The table `event_inbox` is made by `outboxd init --inbox` in the consumer's database, in the first schema of the
//! search path. It has a row for each event that a consumer has handled, and grows until it is [purged](purge).
//!
//! The order of effects is what makes it work: the question, the work, the commit, and only then the acknowledgement. A
//! consumer that dies before the commit has done nothing, and receives the message again; one that dies after it
//! receives the message again and is told that it is a copy. What the work does outside of this database is not covered.
//!
//! ```no_run
//! use outboxd::inbox;
//! use outboxd::postgres::{Client, NoTls};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let message_id = "01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W";
//! let mut client = Client::connect("postgres://billing@localhost/billing", NoTls)?;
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

use std::time::{Duration, SystemTime};

use postgres::{Client, Transaction};

use crate::config::Database;
use crate::error::{Error, Kind, Result};
use crate::message::SHORT_STRING_MAX;

use super::bisect::Bisect;
use super::connect::cause::is_vetoed;
use super::connect::failure::failure;
use super::connect::session::SessionOpener;
use super::sql::{self, Run, bigint, schema, values};
use super::table::Queried;

const PURGING: &str = "purging event_inbox";
const INIT: &str = "create it with: outboxd init --inbox";

/// The most rows that one transaction of a purge deletes.
const BATCH: u64 = 1_000;

/// A thousand years. Longer ages could leave the database's range.
const AGE_MAX: Duration = Duration::from_secs(365_250 * 24 * 60 * 60);

/// The SQL that `init` would apply.
pub fn schema_sql() -> &'static str {
    concat!(schema!("0005_inbox"), schema!("0010_inbox_purged"))
}

/// Creates the table, if it is not there. The outbox need not be. Several may do so at once.
///
/// # Errors
/// The database cannot be reached, or refuses.
pub fn init(database: &Database) -> Result<()> {
    let mut session = SessionOpener::default().open(database)?;
    session.write_within_limits("creating the inbox", |client| {
        client.rows(sql::inbox::LOCK, values![])?;
        client.batch_execute(schema_sql())
    })
}

/// Whether `consumer` handles this event for the first time; if so, the caller's transaction now says that it has.
///
/// Do the work in the same transaction, and acknowledge the message after the commit. Every later copy then gets
/// `false`; a rollback undoes that. If two transactions ask at once, the second waits for the first. `consumer` names
/// the work, so several consumers can share the table. `event_id` is the message's `message_id`. Each has 1 to 255
/// bytes. Takes one round trip, with an unnamed statement.
///
/// # Errors
/// [`Kind::Invalid`] when a name is empty, too long or holds a NUL: nothing was asked then. Else the database's, after
/// which the transaction is of no use any more; above READ COMMITTED that includes a serialization failure for a copy
/// that was handled meanwhile.
pub fn first_time(transaction: &mut Transaction<'_>, consumer: &str, event_id: &str) -> Result<bool> {
    check_name("consumer", consumer)?;
    check_name("event id", event_id)?;
    transaction
        .changed(sql::inbox::FIRST_TIME, values![consumer, event_id])
        .map(|written| written == 1)
        .map_err(|error| with_inbox_remedy(failure("looking into event_inbox", &error), &error, INIT))
}

/// Deletes up to `limit` rows that are older than `older_than`, and returns their number.
///
/// A copy that arrives after its row is gone is handled again, so leave more time than a message can take: its time in
/// queues, and a `retry` of published events by hand. Works in transactions of 1,000 rows, and skips rows that are locked,
/// or that a foreign key or a trigger protects. It needs `select`, `delete` and `update` on the table, and is the
/// same for all consumers.
///
/// It records its age in `event_inbox_purged`, so that an [audit](super::Outbox::audit) does not call these events missing.
/// That needs `select`, `insert` and `update` there. Without them, or without that table, it still purges.
///
/// # Errors
/// The database's; what was deleted by then stays deleted.
pub fn purge(client: &mut Client, older_than: Duration, limit: u64) -> Result<u64> {
    let purged = record_purge(client, older_than).and_then(|before| delete_old(client, before, limit));
    purged.map_err(|error| with_inbox_remedy(failure(PURGING, &error), &error, INIT))
}

fn delete_old(client: &mut Client, before: SystemTime, limit: u64) -> Queried<u64> {
    let (mut purged, consumer, event_ids) = (0, None::<&str>, None::<&[String]>);
    while purged < limit {
        let batch = BATCH.min(limit - purged);
        match client
            .changed(sql::inbox::PURGE, values![before, rows_max = bigint(batch), consumer, event_ids])
        {
            Err(error) if is_vetoed(&error) => {
                log::warn!("{}", failure(PURGING, &error).after("some rows are kept"));
                return Ok(purged + delete_unprotected(client, before, limit - purged)?);
            }
            Ok(deleted) if deleted < batch => return Ok(purged + deleted),
            deleted => purged += deleted?,
        }
    }
    Ok(purged)
}

/// Goes along the primary key, which is slower than a scan but meets each protected row only once.
fn delete_unprotected(client: &mut Client, before: SystemTime, limit: u64) -> Queried<u64> {
    let (mut purged, mut consumer, mut event_id) = (0, String::new(), String::new());
    loop {
        let rows_max = bigint(BATCH.min(limit - purged));
        let page = client.rows(sql::inbox::OLD, values![before, rows_max, consumer, event_id])?;
        let Some(first) = page.first() else { return Ok(purged) };
        let old: Vec<String> = first.try_get("event_ids")?;
        (consumer, event_id) = (first.try_get("consumer")?, old.last().cloned().unwrap_or_default());
        let mut parts = Bisect::new(&old);
        while let Some(event_ids) = parts.next() {
            match client
                .changed(sql::inbox::PURGE, values![before, rows_max, consumer = &consumer, event_ids])
            {
                Err(error) if is_vetoed(&error) => _ = parts.split(event_ids),
                deleted => purged += deleted?,
            }
        }
    }
}

/// Returns the time before which rows go. It is recorded first, because the purge may die at any point.
fn record_purge(client: &mut Client, older_than: Duration) -> Queried<SystemTime> {
    let age = older_than.min(AGE_MAX).as_secs_f64();
    let state = client.row(sql::inbox::STATE, values![age])?;
    let before: SystemTime = state.try_get("moment")?;
    match state.try_get("may_record")? {
        Some(true) => {
            client.changed(sql::inbox::PURGE_RECORD, values![before])?;
        }
        Some(false) => log::warn!(
            "an audit may call purged events missing: grant select, insert, update on event_inbox_purged"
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

/// Gives a missing inbox this remedy, in place of the one for a missing outbox.
pub(crate) fn with_inbox_remedy(ours: Error, error: &postgres::Error, remedy: &str) -> Error {
    match error.code() {
        Some(&postgres::error::SqlState::UNDEFINED_TABLE) => ours.with_remedy(remedy),
        _ => ours,
    }
}
