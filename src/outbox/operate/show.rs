//! Reads all details of one event, and finds out why it is or is not due. This file changes no row. It locks the
//! event's row for a moment, to learn whether a relay is sending it.

use std::fmt;
use std::time::Duration;

use super::filter::{Reference, Status};
use super::list::{self, Listed, text};
use super::named::rows_of;
use super::query::{Fields, Query};
use super::standing::{Moment, Standing};
use crate::config::OnDead;
use crate::error::Result;
use crate::event::{Event, Headers, Outcome, Payload, Row, real_key};
use crate::message::secret::has_mark;
use crate::message::{ERASED, Message, SECRET};
use crate::outbox::Outbox;
use crate::outbox::claim::fetch::StoredBytes;
use crate::outbox::sql::{self, quoted_table, values};
use crate::outbox::table::definition::column_names;
use crate::route::RouteTable;

/// The arguments of [`Outbox::show`].
#[derive(Debug, Clone)]
pub struct Show {
    /// The event to show.
    pub event: Reference,
    /// If this is true, the event's payload is fetched too, unless it is [secret](crate::NewEvent::secret).
    pub payload: bool,
}

/// All details of one event, as [`Outbox::show`] returns them.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub struct Shown {
    /// The fields that [`Outbox::list`] also returns.
    pub listed: Listed,
    /// The time of the last attempt to send the event, in UTC.
    pub last_retried_at: Option<String>,
    /// The event's deadline, in UTC.
    pub expired_at: Option<String>,
    /// The time at which the broker confirmed the event, in UTC.
    pub published_at: Option<String>,
    /// The event's own headers, without those that its route adds.
    pub headers: Headers,
    /// The exchange that the row names in place of the route's exchange.
    pub exchange: Option<String>,
    /// The routing key that the row names in place of the route's routing key.
    pub routing_key: Option<String>,
    /// The size of the payload in bytes, or `None` if the payload is null or cannot be read (see
    /// [`Outbox::unreadable`]).
    pub payload_length: Option<u64>,
    /// The payload, if [`Show::payload`] requested it. It is `None` if the event is
    /// [secret](crate::NewEvent::secret), or if its headers cannot be read.
    pub payload: Option<Vec<u8>>,
    /// The reason why the event is or is not due now.
    pub standing: Standing,
    /// The time since which the event has been due, if it is. Any wait for an earlier event of its key counts too.
    pub(crate) due_for: Option<Duration>,
    /// This is true if `last_error` has the mark of the application's cancel.
    pub(crate) is_cancelled: bool,
}

/// The payload is left out, because it may hold a secret.
impl fmt::Debug for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shown")
            .field("listed", &self.listed)
            .field("last_retried_at", &self.last_retried_at)
            .field("expired_at", &self.expired_at)
            .field("published_at", &self.published_at)
            .field("headers", &self.headers)
            .field("exchange", &self.exchange)
            .field("routing_key", &self.routing_key)
            .field("payload_length", &self.payload_length)
            .field("standing", &self.standing)
            .finish_non_exhaustive()
    }
}

impl Shown {
    pub(crate) fn has_key(&self) -> bool {
        real_key(self.listed.ordering_key.as_ref()).is_some()
    }

    pub(crate) fn is_published(&self) -> bool {
        self.standing == Standing::Finished(Status::Published)
    }

    pub(crate) fn is_secret(&self) -> bool {
        has_mark(&self.headers, SECRET)
    }

    pub(crate) fn is_erased(&self) -> bool {
        has_mark(&self.headers, ERASED)
    }

    /// Builds the message that the relay would publish for this event. If the route has a `body`, the payload must have
    /// been requested. The body of a secret event's message holds a stand-in for the payload.
    pub(crate) fn message(&self, routing: &RouteTable) -> std::result::Result<Message, String> {
        let listed = &self.listed;
        let created_at =
            listed.created_at.as_ref().and_then(|text| chrono::DateTime::parse_from_rfc3339(text).ok());
        // A published event had the mark of a secret when it was sent.
        let headers = match &self.headers {
            Headers::Json(text) if self.is_published() => Headers::Json(text.replace(ERASED, SECRET)),
            headers => headers.clone(),
        };
        let event = Event {
            ordering_key: listed.ordering_key.clone(),
            headers,
            exchange: self.exchange.clone(),
            routing_key: self.routing_key.clone(),
            last_error: listed.last_error.clone(),
            ..Event::new(listed.id, listed.event_id.clone(), listed.event_type.clone())
        };
        let length = self.payload_length.map(|length| usize::try_from(length).unwrap_or(usize::MAX));
        let payload = match length {
            None => Payload::Missing,
            Some(length) if length > routing.payload_max => Payload::TooLarge(length),
            Some(_) if self.is_secret() => Payload::Stored(b"null".into()),
            Some(_) => Payload::Stored(self.payload.clone().unwrap_or_default()),
        };
        let row = Row { created_at_us: created_at.map(|time| time.timestamp_micros()), ..event.into() };
        Message::of(&row, payload, routing).map_err(Outcome::into_text)
    }
}

pub(super) fn show(outbox: &mut Outbox, show: &Show) -> Result<Option<Shown>> {
    let Some(mut shown) = find(outbox, show)? else { return Ok(None) };
    let id = shown.listed.id;
    if shown.standing.awaits_claim() && shown.has_key() {
        if let Some(Shown { listed: Listed { id, status, .. }, standing, .. }) = blocker(outbox, id)? {
            shown.standing = Standing::HeldBack { id, status, because: Box::new(standing) };
        }
    }
    Ok(Some(shown))
}

fn find(outbox: &mut Outbox, show: &Show) -> Result<Option<Shown>> {
    if let Reference::Row(id) = show.event {
        if let Some(shown) = alone(outbox, id, show.payload)? {
            return Ok(Some(shown));
        }
    }

    let event_id = match &show.event {
        Reference::Event(id) => id.clone(),
        // `Reference::parse` reads every number as a row id. No row has this id, so the number is tried as an event id.
        Reference::Row(id) => id.to_string(),
    };
    match rows_of(outbox, &[Reference::Event(event_id)])?.concat().first() {
        Some(&id) => alone(outbox, id, show.payload),
        None => Ok(None),
    }
}

pub(super) fn head(outbox: &mut Outbox, key: String) -> Result<Option<Shown>> {
    let query =
        Query::new("looking for the first event of an ordering key", sql::show::KEY_HEAD, values![key]);
    let found = query.rows(outbox)?;
    let Some(head) = found.first() else { return Ok(None) };
    alone(outbox, head.get("id")?, false)
}

/// Reads the whole row at once, and tries its columns one by one only if that fails.
pub(super) fn unreadable(outbox: &mut Outbox, row: i64) -> Result<Vec<(&'static str, &'static str)>> {
    let statement = sql::show::READ_COLUMN.with("columns", column_names().join(", "));
    match Query::new("reading an event", statement, values![id = row]).attempt(outbox)? {
        Ok(_) => Ok(Vec::new()),
        Err(_) => list::unreadable(outbox, row),
    }
}

/// Returns the earlier event with the same ordering key that holds back the row `id`. That is the first event that
/// cannot be claimed now, or else the key's first event if a relay is sending it.
fn blocker(outbox: &mut Outbox, id: i64) -> Result<Option<Shown>> {
    let parameters = values![id];
    let query = Query::new("looking at an event's key", sql::show::KEY_BLOCKER, parameters);
    // A damaged ordering key makes the query fail. No blocker is reported in that case.
    let Some(earlier) = query.attempt(outbox)?.unwrap_or_default().pop() else {
        return Ok(None);
    };
    match (earlier.get("blocker")?, earlier.get("head")?) {
        (Some(blocker), _) => alone(outbox, blocker, false),
        (None, Some(head)) => {
            Ok(alone(outbox, head, false)?.filter(|event| event.standing == Standing::Sending))
        }
        (None, None) => Ok(None),
    }
}

/// Reads the row `id` and finds out whether it is due, ignoring the other events with the same ordering key.
fn alone(outbox: &mut Outbox, id: i64, payload: bool) -> Result<Option<Shown>> {
    let mut unreadable = Vec::new();
    let found = match show_query(outbox, id, payload, &[]).attempt(outbox)? {
        Ok(found) => found,
        Err(_) => {
            unreadable.extend(list::unreadable(outbox, id)?.into_iter().map(|(column, _)| column));
            show_query(outbox, id, payload, &unreadable).rows(outbox)?
        }
    };
    let Some(row) = found.first() else { return Ok(None) };

    let mut shown = read(row, &unreadable, outbox.config.on_dead)?;
    if shown.standing.awaits_claim() && row.get("may_lock")? {
        let lock = Query::new("checking whether an event's row is locked", sql::show::ROW_LOCK, values![id]);
        let is_locked_elsewhere = lock.changing().rows(outbox)?.is_empty();
        if is_locked_elsewhere {
            shown.standing = Standing::Sending;
        }
    }
    Ok(Some(shown))
}

fn show_query(outbox: &Outbox, id: i64, payload: bool, unreadable: &[&'static str]) -> Query {
    let parameters = values![
        id,
        unreadable = unreadable.to_vec(),
        with_payload = payload,
        table = quoted_table(outbox.table())
    ];
    Query::new("looking at an event", sql::show::EVENT, parameters)
}

fn read(row: &Fields, unreadable: &[&str], on_dead: OnDead) -> Result<Shown> {
    let listed = Listed::read(row, unreadable)?;
    let headers = match (row.get("headers")?, row.get::<Option<i32>>("headers_length")?) {
        (Some(json), _) => Headers::Json(String::from_utf8_lossy(json).into()),
        (None, Some(length)) => Headers::TooLarge(usize::try_from(length).unwrap_or(0)),
        (None, None) => Headers::None,
    };
    let due =
        Moment { at: row.get::<Option<_>>("due_at")?.unwrap_or_default(), left: row.duration("due_in")? };
    Ok(Shown {
        last_retried_at: row.get("last_retried_at")?,
        expired_at: row.get("expired_at")?,
        published_at: row.get("published_at")?,
        headers,
        exchange: text(row, "exchange", 1000, unreadable)?,
        routing_key: text(row, "routing_key", 1000, unreadable)?,
        payload_length: row.get::<Option<i64>>("payload_length")?.map(i64::unsigned_abs),
        payload: row.get::<Option<StoredBytes>>("payload")?.map(|StoredBytes(bytes)| bytes),
        standing: Standing::of(&listed, row.get("state")?, due, on_dead),
        due_for: row.duration("due_for")?,
        is_cancelled: row.get("is_cancelled")?,
        listed,
    })
}
