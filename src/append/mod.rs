//! Appends events to the outbox and cancels them, in the caller's transaction.

mod ids;
pub(crate) mod new_event;

use std::collections::BTreeSet;
use std::time::Duration;

use postgres::Transaction;
use postgres::error::SqlState;

use crate::config::{Database, TableName};
use crate::error::remedy::Remedy;
use crate::error::{Error, Kind, Result};
use crate::shell::DEFAULT_TABLE;

use crate::outbox::connect::failure::{failure, of_application};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{self, ClientExt, values};
use crate::outbox::table::function::Function;
use crate::outbox::table::{init_command, widen_event_id};
use new_event::{Due, NewEvent};

/// One statement sends at most this many events to the server.
const ROWS_MAX: usize = 10_000;

/// One statement sends at most this many bytes of events to the server. A larger event is sent alone.
const BYTES_MAX: usize = 64 << 20;

/// Writes events into an outbox table of any name, in the caller's transaction.
///
/// The writer calls the SQL function that `outboxd init` creates in the table's schema. That function is
/// `outbox_append` for the table `event_outbox`, and otherwise the table's name followed by `_append`. The role needs
/// `insert` on the table and `execute` on the function. The writer uses only unnamed statements, so it works through a
/// transaction pooler.
///
/// ```no_run
/// use outboxd::config::TableName;
/// use outboxd::{NewEvent, Writer};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let writer = Writer::new(TableName::parse("app.events").ok_or("no table's name")?);
/// let mut client = outboxd::connect("postgres://app@localhost/app")?;
/// let mut tx = client.transaction()?;
/// writer.append(&mut tx, &NewEvent::new("order.paid"))?;
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Writer {
    table: TableName,
}

impl Writer {
    /// Creates a writer for `table`. If the name has no schema, the search path of each session finds the table.
    pub fn new(table: TableName) -> Self {
        Self { table }
    }

    /// Writes one event, and returns its id.
    ///
    /// # Errors
    /// Fails in the same cases as [`append`].
    pub fn append(&self, transaction: &mut Transaction<'_>, event: &NewEvent) -> Result<String> {
        let mut ids = self.append_all(transaction, std::slice::from_ref(event))?;
        ids.pop().ok_or_else(|| Error::new(Kind::Internal, "writing an event returned no id"))
    }

    /// Writes events in the given order, and returns their ids in the same order.
    ///
    /// # Errors
    /// Fails in the same cases as [`append_all`].
    pub fn append_all(&self, transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
        for (number, event) in events.iter().enumerate() {
            event.check().map_err(|reason| {
                let which = if events.len() == 1 { String::new() } else { format!(" {number}") };
                Error::new(Kind::Invalid, format!("event{which} could never be sent: {reason}"))
            })?;
        }
        let ordered = events.iter().filter(|event| event.is_ordered);
        let keys: Vec<&str> = ordered.filter_map(|event| event.ordering_key.as_deref()).collect();
        self.lock_keys(transaction, &keys)?;

        let mut ids = Vec::with_capacity(events.len());
        let mut rest = events;
        while !rest.is_empty() {
            let (now, later) = rest.split_at_checked(at_once(rest)).unwrap_or((rest, &[]));
            ids.extend(self.write(transaction, now)?);
            rest = later;
        }
        Ok(ids)
    }

    /// Locks ordering keys of this writer's table until the transaction ends, as [`lock_keys`] does for `event_outbox`.
    ///
    /// # Errors
    /// Fails in the same cases as [`lock_keys`].
    pub fn lock_keys(&self, transaction: &mut Transaction<'_>, keys: &[impl AsRef<str>]) -> Result<()> {
        let keys: BTreeSet<&str> = keys.iter().map(AsRef::as_ref).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let statement = sql::append::LOCK.with("function", Function::LockKeys.name(&self.table)).text();
        let keys: Vec<_> = keys.into_iter().collect();
        transaction
            .rows(&statement, values![keys])
            .map_err(|error| refused(&self.table, Function::LockKeys, &error))?;
        Ok(())
    }

    /// Cancels an event of this writer's table, as [`cancel`] does for `event_outbox`.
    ///
    /// # Errors
    /// Fails in the same cases as [`cancel`].
    pub fn cancel(&self, transaction: &mut Transaction<'_>, event_id: &str) -> Result<bool> {
        let statement = sql::append::CANCEL.with("cancel", Function::Cancel.name(&self.table)).text();
        transaction
            .value(&statement, values![event_id])
            .map_err(|error| refused(&self.table, Function::Cancel, &error))
    }

    /// Writes `events` in one statement.
    fn write(&self, transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
        let (function, payload_type, payloads) = if events.iter().any(|event| event.is_binary) {
            (Function::AppendBytes, "bytea", values![payloads = column(events, NewEvent::payload_bytes)])
        } else {
            let all = events.iter().map(NewEvent::payload_text).collect::<std::result::Result<Vec<_>, _>>();
            let payloads = all.map_err(|reason| Error::new(Kind::Invalid, reason))?;
            (Function::Append, "text", values![payloads])
        };

        let seconds = |time: Duration| time.as_secs_f64();
        let delay = |due: Due| if let Due::In(delay) = due { Some(seconds(delay)) } else { None };
        // The time is sent with millisecond precision, because an `f64` cannot hold microseconds exactly up to the year
        // 9999.
        let moment = |due: Due| {
            if let Due::At(time) = due { Some(time.timestamp_millis() as f64 / 1e3) } else { None }
        };
        let ids: Vec<String> = column(events, |event| event.event_id.clone().unwrap_or_else(ids::next));
        let values = values![
            event_types = column(events, |event| &event.event_type),
            ordering_keys = column(events, |event| &event.ordering_key),
            headers = column(events, |event| event.headers.as_ref().map(ToString::to_string)),
            lives = column(events, |event| event.expires_in.map(seconds)),
            delays = column(events, |event| delay(event.due)),
            due_times = column(events, |event| moment(event.due)),
            exchanges = column(events, |event| &event.exchange),
            routing_keys = column(events, |event| &event.routing_key),
            event_ids = &ids,
        ];

        let failed = |error| {
            let ours = refused(&self.table, function, &error);
            if is_id_too_long(events, &error) { ours.with_remedy(widen_event_id(&self.table)) } else { ours }
        };
        let statement =
            sql::append::EVENTS.with("append", function.name(&self.table)).with("payload_type", payload_type);
        transaction.rows(statement, values.or(&payloads)).map_err(failed)?;
        Ok(ids)
    }
}

/// Collects one value from each event, to be sent as an array parameter.
fn column<'a, T>(events: &'a [NewEvent], value: impl Fn(&'a NewEvent) -> T) -> Vec<T> {
    events.iter().map(value).collect()
}

/// Builds the error for a failed append, lock or cancel, with a remedy if one is known. If the server rejected a
/// value (SQLSTATE class 22 or 23), the error is [`Kind::Invalid`].
fn refused(table: &TableName, function: Function, error: &postgres::Error) -> Error {
    let what = match function {
        Function::LockKeys => format!("locking ordering keys of {table}"),
        Function::Cancel => format!("cancelling an event of {table}"),
        _ => format!("writing an event into {table}"),
    };
    let ours = of_application(failure(&what, error), error);
    let init = init_command(table);
    let code = error.code();
    let class = code.and_then(|state| state.code().get(..2));
    match class {
        Some("22" | "23") => ours.of_kind(Kind::Invalid),
        _ if function == Function::LockKeys && code == Some(&SqlState::T_R_DEADLOCK_DETECTED) => ours
            .with_remedy(
                "roll back and retry the transaction; to avoid such deadlocks, let it lock all its keys with one \
                 call of lock_keys, before it changes or locks a row",
            ),
        _ if function == Function::LockKeys && code == Some(&SqlState::OUT_OF_MEMORY) => {
            ours.with_remedy("lock fewer keys in one transaction, or raise max_locks_per_transaction")
        }
        _ if function == Function::AppendBytes && code == Some(&SqlState::UNDEFINED_FUNCTION) => {
            let what = format!("table {table} does not accept binary payloads");
            ours.reworded(&what).with_remedy(Remedy::step(
                "change the type of the table's payload column to bytea, then run:", init
            ))
        }
        // The default remedy is written for a relay's role, but an append runs with the application's role. A policy
        // that rejects the row gives the same code as a missing privilege.
        _ if code == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => ours.with_remedy(
            "check the privileges of the application's role (docs/privileges.md), and any row security policy",
        ),
        _ if code == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => ours.with_remedy(
            "write the event in a read-write transaction on the primary server, not on a standby",
        ),
        // Any other error of class 42 means that the append function is out of date, or that a trigger on the table
        // fails.
        Some("42") if ours.remedy().is_none() => ours.with_remedy(Remedy::step(
            "if a trigger on the table fails, correct that trigger; otherwise, to update the table and its \
                 append function, run:", init
        )),
        _ if code == Some(&SqlState::IN_FAILED_SQL_TRANSACTION) => {
            ours.with_remedy("an earlier statement of the transaction failed; roll it back")
        }
        _ => ours,
    }
}

/// Returns true if `error` appears to be caused by an event id that is too long for its column. The server's message
/// names only a type such as `character varying(26)`, and the aborted transaction cannot look up the column.
fn is_id_too_long(events: &[NewEvent], error: &postgres::Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    if *error.code() != SqlState::STRING_DATA_RIGHT_TRUNCATION {
        return false;
    }
    let in_parentheses = error.message().split(['(', ')']).nth(1);
    let Some(column_length) = in_parentheses.and_then(|text| text.parse::<usize>().ok()) else {
        return false;
    };
    let mut ids = events.iter().filter_map(|event| event.event_id.as_ref());
    column_length >= ulid::ULID_LEN && ids.any(|id| id.chars().count() > column_length)
}

/// Returns how many of the first `events` fit into one statement. The result is at least 1.
fn at_once(events: &[NewEvent]) -> usize {
    let mut bytes = 0;
    let fits = |event: &&NewEvent| {
        bytes += event.size();
        bytes <= BYTES_MAX
    };
    events.iter().take(ROWS_MAX).take_while(fits).count().max(1)
}

/// Writes one event into the table `event_outbox`, in the caller's transaction, and returns its id.
///
/// The event is published only if the transaction commits. The call takes one round trip, and waits for no other
/// writer, unless the event is [ordered](NewEvent::ordered) or repeats an uncommitted event's id. To write into another
/// table, use a [`Writer`]. The transaction must come from the version of the `postgres` crate that is re-exported as
/// `outboxd::postgres`.
///
/// ```no_run
/// use outboxd::NewEvent;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = outboxd::connect("postgres://app@localhost/app")?;
/// let mut tx = client.transaction()?;
/// tx.execute("update orders set status = 'paid' where id = $1", &[&7])?;
/// let event = NewEvent::new("order.paid").payload(r#"{"order": 7}"#);
/// let id = outboxd::append(&mut tx, &event)?;
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails with [`Kind::Invalid`] and without a [SQLSTATE](Error::sqlstate) if [`NewEvent::check`] rejects the event. In
/// that case nothing is written, and the transaction stays usable.
///
/// Every other error aborts the transaction. The kind is also [`Kind::Invalid`] if the server rejects a value, a
/// duplicate id, or an event that would expire before its [`available_at`](NewEvent::available_at). A deadlock or a
/// serialization failure is a [`Kind::Conflict`]. Other causes are a missing table, function or privilege, and a lost
/// session.
pub fn append(transaction: &mut Transaction<'_>, event: &NewEvent) -> Result<String> {
    default_writer().append(transaction, event)
}

/// Writes events into the table `event_outbox` in the given order, and returns their ids in the same order.
///
/// The call takes one round trip per 10,000 events or 64 MiB, and none for an empty list. If [`NewEvent::check`]
/// rejects any event, no event is written.
///
/// The keys of [ordered](NewEvent::ordered) events are locked first, in sorted order, so two calls do not deadlock.
///
/// # Errors
/// Fails in the same cases as [`append`]. If `check` rejects one of several events, the error gives its index in
/// `events`, counted from 0.
pub fn append_all(transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
    default_writer().append_all(transaction, events)
}

/// Locks ordering keys of the table `event_outbox` until the transaction ends, so that the writers who call this commit
/// in turn. An [ordering key](NewEvent::ordering_key) keeps its order without it.
///
/// **Lock all the transaction's keys first, with one call, before it changes or locks a row.** A transaction that
/// already holds rows or other keys can deadlock with another writer. Writers in other languages take the same locks
/// with the SQL function `outbox_lock_keys`.
///
/// ```no_run
/// use outboxd::NewEvent;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = outboxd::connect("postgres://app@localhost/app")?;
/// let mut tx = client.transaction()?;
/// outboxd::lock_keys(&mut tx, &["order-7"])?;
/// tx.execute("update orders set status = 'paid' where id = $1", &[&7])?;
/// outboxd::append(&mut tx, &NewEvent::new("order.paid").ordering_key("order-7"))?;
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// The keys may come in any order, and may repeat. The call takes one round trip, and none for an empty list. It waits
/// for other transactions that hold one of the keys, and only the session's own timeouts, such as `lock_timeout`,
/// bound that wait.
///
/// At REPEATABLE READ or SERIALIZABLE, the call takes the transaction's snapshot before it waits. So the transaction
/// does not see the changes of the transaction for which it has waited. If it then fails with SQLSTATE 40001, run it
/// again.
///
/// Each key takes a place in the server's lock table, which all sessions share, and other writers and logins fail while
/// it is full. So split a large job into transactions of 1,000 keys, or raise `max_locks_per_transaction`.
///
/// # Errors
/// Every error aborts the transaction: a timeout, a deadlock ([`Kind::Conflict`]), a full lock table, a key that
/// contains a NUL, a missing function or privilege, or a lost session.
pub fn lock_keys(transaction: &mut Transaction<'_>, keys: &[impl AsRef<str>]) -> Result<()> {
    default_writer().lock_keys(transaction, keys)
}

/// Cancels an event of the table `event_outbox`, such as a reminder, in the caller's transaction.
///
/// Returns true if no relay will send the event once the transaction has committed, also if it was cancelled before or
/// has expired. The message may still arrive if RabbitMQ did not confirm an earlier attempt, or if a relay crashed or
/// lost the database while sending it. Returns false if the event is published or unknown. A cancelled event is
/// SKIPPED, and its id stays taken.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = outboxd::connect("postgres://app@localhost/app")?;
/// let mut tx = client.transaction()?;
/// tx.execute("update orders set status = 'paid' where id = $1", &[&7])?;
/// if !outboxd::cancel(&mut tx, "reminder-7-1")? {
///     println!("the customer may have been reminded already");
/// }
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// If a relay is sending the event, the call waits for the outcome. The session's `lock_timeout` can limit that wait.
/// The role needs `insert` on the table, and `execute` on the SQL function `outbox_cancel`.
///
/// # Errors
/// Every error aborts the transaction: a timeout, a missing function or privilege, row security that applies to the
/// role, or a lost session. At REPEATABLE READ or SERIALIZABLE, the call fails with [`Kind::Conflict`] if the event has
/// changed since the transaction began.
pub fn cancel(transaction: &mut Transaction<'_>, event_id: &str) -> Result<bool> {
    default_writer().cancel(transaction, event_id)
}

fn default_writer() -> Writer {
    Writer::new(TableName { schema: None, name: DEFAULT_TABLE.into() })
}

/// Opens a session, writes one event in a transaction of its own, and returns the event's id. This function is meant
/// for scripts. An application should call [`append`] in the transaction that changes its data.
///
/// # Errors
/// Fails in the same cases as [`append`], and if the database cannot be reached.
pub(crate) fn enqueue(database: &Database, event: &NewEvent) -> Result<String> {
    let writer = Writer::new(database.table.clone());
    let event = event.clone();
    let mut pooled = PooledSession::open(database, None, &mut SessionOpener::default())?;
    let what = format!("writing an event into {}", database.table);
    pooled.session.transact(&what, move |transaction| writer.append(transaction, &event))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PostgreSQL limits a protocol message to 1 GiB, and every field of an event counts towards that limit.
    #[test]
    fn one_append_statement_is_limited_in_rows_and_in_total_bytes() {
        let small = NewEvent::new("t");
        assert_eq!(at_once(&vec![small.clone(); ROWS_MAX + 1]), ROWS_MAX);
        let large = "x".repeat(1_000_000);
        for event in [small.clone().header("x", &*large), small.clone().ordering_key(&*large)] {
            assert!(event.size() > 1_000_000);
        }
        assert_eq!(at_once(&vec![small.clone().payload(&*large); 100]), BYTES_MAX / 1_000_001);
        let huge = small.clone().payload("x".repeat(BYTES_MAX + 1));
        assert_eq!([at_once(std::slice::from_ref(&huge)), at_once(&[small, huge])], [1, 1]);
    }
}
