//! Appends events to the outbox, in the caller's transaction.

mod ids;
pub(crate) mod new_event;

use std::collections::BTreeSet;
use std::time::Duration;

use postgres::Transaction;
use postgres::error::SqlState;

use crate::config::{Database, TableName};
use crate::error::{Error, Kind, Result};
use crate::shell::DEFAULT_TABLE;

use super::PooledSession;
use super::connect::failure::failure;
use super::connect::session::SessionOpener;
use super::sql::{self, Run, filled, values};
use super::table::function::Function;
use super::table::{init_command, widen_event_id};
use new_event::{Due, NewEvent};

/// The most events that go to the server at once.
const ROWS_MAX: usize = 10_000;

/// The most bytes that go to the server at once; one larger event goes alone.
const BYTES_MAX: usize = 64 << 20;

/// Writes events into an outbox of any name, in the caller's transactions.
///
/// It goes through the function that `outboxd init` makes: `outbox_append` for the table `event_outbox`, else the
/// table's name with `_append`, in the table's schema. The role needs `insert` on the table and `execute` on the
/// function. Statements are unnamed, so transaction poolers are fine.
///
/// ```no_run
/// use outboxd::config::TableName;
/// use outboxd::postgres::{Client, NoTls};
/// use outboxd::{NewEvent, Writer};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let writer = Writer::new(TableName::parse("app.events").ok_or("no table's name")?);
/// let mut client = Client::connect("postgres://app@localhost/app", NoTls)?;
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
    /// A writer for this table. Without a schema the search path of each session decides.
    pub fn new(table: TableName) -> Self {
        Self { table }
    }

    /// Writes one event, and returns its id.
    ///
    /// # Errors
    /// As [`append`].
    pub fn append(&self, transaction: &mut Transaction<'_>, event: &NewEvent) -> Result<String> {
        let mut ids = self.append_all(transaction, std::slice::from_ref(event))?;
        ids.pop().ok_or_else(|| Error::new(Kind::Internal, "writing an event returned no id"))
    }

    /// Writes events in their order, and returns their ids in the same order.
    ///
    /// # Errors
    /// As [`append_all`].
    pub fn append_all(&self, transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
        for (number, event) in events.iter().enumerate() {
            event.check().map_err(|reason| {
                let which = if events.len() == 1 { String::new() } else { format!(" {number}") };
                Error::new(Kind::Invalid, format!("event{which} could never be sent: {reason}"))
            })?;
        }
        self.lock_keys(transaction, events)?;
        let mut ids = Vec::with_capacity(events.len());
        let mut rest = events;
        while !rest.is_empty() {
            let (now, later) = rest.split_at_checked(at_once(rest)).unwrap_or((rest, &[]));
            ids.extend(self.write(transaction, now)?);
            rest = later;
        }
        Ok(ids)
    }

    /// Locks all keys in one call, which sorts them. Two batches therefore cannot deadlock.
    fn lock_keys(&self, transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<()> {
        let ordered = events.iter().filter(|it| it.is_ordered);
        let keys: BTreeSet<&str> = ordered.filter_map(|it| it.ordering_key.as_deref()).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let statement = filled(sql::append::LOCK, &[("function", &Function::LockKeys.name(&self.table))]);
        let locked = transaction.rows(&statement, values![keys = Vec::from_iter(keys)]);
        locked.map(drop).map_err(|error| refused(&self.table, Function::LockKeys, &error))
    }

    fn write(&self, transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
        let (function, payload_type, payloads) = if events.iter().any(|it| it.is_binary) {
            (Function::AppendBytes, "bytea", values![payloads = column(events, NewEvent::payload_bytes)])
        } else {
            let all = events.iter().map(NewEvent::payload_text).collect::<std::result::Result<Vec<_>, _>>();
            let payloads = all.map_err(|reason| Error::new(Kind::Invalid, reason))?;
            (Function::Append, "text", values![payloads])
        };
        let failed = |error| match refused(&self.table, function, &error) {
            ours if is_id_too_long(events, &error) => ours.with_remedy(widen_event_id(&self.table)),
            ours => ours,
        };
        let seconds = |time: Duration| time.as_secs_f64();
        let delay = |due: Due| if let Due::In(delay) = due { Some(seconds(delay)) } else { None };
        // Microseconds up to the year 9999 are not exact in a double, milliseconds are.
        let moment = |due: Due| {
            if let Due::At(time) = due { Some(time.timestamp_millis() as f64 / 1e3) } else { None }
        };
        let ids: Vec<String> = column(events, |it| it.event_id.clone().unwrap_or_else(ids::next));
        let values = values![
            event_types = column(events, |it| &it.event_type),
            ordering_keys = column(events, |it| &it.ordering_key),
            headers = column(events, |it| it.headers.as_ref().map(ToString::to_string)),
            lives = column(events, |it| it.expires_in.map(seconds)),
            delays = column(events, |it| delay(it.due)),
            due_times = column(events, |it| moment(it.due)),
            exchanges = column(events, |it| &it.exchange),
            routing_keys = column(events, |it| &it.routing_key),
            event_ids = &ids,
        ];
        let words = [("append", &*function.name(&self.table)), ("payload_type", payload_type)];
        transaction.rows(&filled(sql::append::EVENTS, &words), values.or(&payloads)).map_err(failed)?;
        Ok(ids)
    }
}

/// One value of each event, for an array parameter.
fn column<'a, T>(events: &'a [NewEvent], value: impl Fn(&'a NewEvent) -> T) -> Vec<T> {
    events.iter().map(value).collect()
}

/// The error of a failed append. A refused value means an invalid event.
fn refused(table: &TableName, function: Function, error: &postgres::Error) -> Error {
    let error_of = failure(&format!("writing an event into {table}"), error);
    let init = init_command(table);
    match error.code().and_then(|it| it.code().get(..2)) {
        Some("22" | "23") => error_of.of_kind(Kind::Invalid),
        _ if function == Function::LockKeys && error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED) => error_of
            .with_remedy("retry the transaction; to avoid this, append all its events with one append_all, as its last step"),
        _ if function == Function::LockKeys && error.code() == Some(&SqlState::OUT_OF_MEMORY) => {
            error_of.with_remedy("lock fewer keys in one transaction, or raise max_locks_per_transaction")
        }
        _ if function == Function::AppendBytes && error.code() == Some(&SqlState::UNDEFINED_FUNCTION) => {
            let what = format!("table {table} takes no binary payload");
            Error::new(error_of.kind(), what).with_remedy(format!("that needs a payload column of type bytea; once it is one, run: {init}"))
        }
        // It is the application's role here, and not the relay's.
        _ if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => error_of.with_remedy(
            "grant the role insert on the table and execute on its function; see \"Privileges\" in docs/deploy.md",
        ),
        _ if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
            error_of.with_remedy("is the transaction read-only, or the server a standby?")
        }
        // The function is out of date, or one of the table's triggers fails.
        Some("42") if error_of.remedy().is_none() => {
            error_of.with_remedy(format!(
                "bring table and function up to date with: {init}; or fix the table's own triggers"
            ))
        }
        _ if error.code() == Some(&SqlState::IN_FAILED_SQL_TRANSACTION) => {
            error_of.with_remedy("an earlier statement of the transaction failed; roll it back")
        }
        _ => error_of,
    }
}

/// The server names no column, only a type such as `character varying(26)`, and the aborted transaction cannot ask.
fn is_id_too_long(events: &[NewEvent], error: &postgres::Error) -> bool {
    let error = error.as_db_error().filter(|it| *it.code() == SqlState::STRING_DATA_RIGHT_TRUNCATION);
    let length = error.and_then(|it| it.message().split(['(', ')']).nth(1)?.parse().ok());
    let mut ids = events.iter().filter_map(|it| it.event_id.as_ref());
    length.is_some_and(|length| ids.any(|id| (ulid::ULID_LEN..id.chars().count()).contains(&length)))
}

/// How many of the events go to the server at once; at least one.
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
/// It is published if the transaction commits, and never if it does not. One round trip. For other tables: [`Writer`].
/// The transaction is of this version of the `postgres` crate, which is there as `outboxd::postgres`.
///
/// ```no_run
/// use outboxd::NewEvent;
/// use outboxd::postgres::{Client, NoTls};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = Client::connect("postgres://app@localhost/app", NoTls)?;
/// let mut tx = client.transaction()?;
/// tx.execute("update orders set status = 'paid' where id = $1", &[&7])?;
/// let event = NewEvent::new("order.paid").payload(r#"{"order": 7}"#).ordering_key("order-7");
/// let id = outboxd::append(&mut tx, &event)?;
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// [`Kind::Invalid`] if the event could never be sent (see [`NewEvent::check`]). Nothing was written then, and the
/// transaction goes on. Every other error aborts the transaction: the table refuses a value or a duplicate id (also
/// [`Kind::Invalid`]), the table or its function is missing, the role lacks a right, or the session is lost.
pub fn append(transaction: &mut Transaction<'_>, event: &NewEvent) -> Result<String> {
    default_writer().append(transaction, event)
}

/// Writes events into the table `event_outbox` in their order, and returns their ids in the same order.
///
/// Takes one round trip per 10,000 events or 64 MiB. Nothing is written if one of them could never be sent. An empty
/// list costs nothing.
///
/// # Errors
/// As [`append`]; the number of the event that could never be sent counts from 0.
pub fn append_all(transaction: &mut Transaction<'_>, events: &[NewEvent]) -> Result<Vec<String>> {
    default_writer().append_all(transaction, events)
}

fn default_writer() -> Writer {
    Writer::new(TableName { schema: None, name: DEFAULT_TABLE.into() })
}

/// Writes one event on a session and in a transaction of its own, and returns its id: for scripts. An application
/// writes in the transaction that makes its change, with [`append`].
///
/// # Errors
/// As [`append`], and when the database cannot be reached.
pub fn enqueue(database: &Database, event: &NewEvent) -> Result<String> {
    let (writer, event) = (Writer::new(database.table.clone()), event.clone());
    let mut pooled = PooledSession::open(database, None, &mut SessionOpener::default())?;
    let what = format!("writing an event into {}", database.table);
    pooled.session.transact(&what, move |transaction| writer.append(transaction, &event))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message to the server has a limit of 1 GiB, and all of an event counts.
    #[test]
    fn what_goes_at_once_is_bounded_by_all_bytes_and_by_rows() {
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
