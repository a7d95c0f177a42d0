//! Builds an event for appending, and refuses one that the relay could never send.
//!
//! Pure: it knows no clock and no database. Its id is given to it when it is appended.

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde_json::{Map, Value};

use crate::event::Outcome;
use crate::message::{EXCHANGE_MAX, FRAME_MAX, SHORT_STRING_MAX, headers_size, properties};

/// The longest ordering key, in bytes; the table's own limit, for its index.
const ORDERING_KEY_MAX: usize = 1024;

/// The most bytes that the headers may take in a message, so that they fit a frame beside the other properties, each
/// at its longest.
const HEADERS_MAX: usize = FRAME_MAX as usize - 1_200;

/// The largest payload, in bytes: `payload_max` cannot be more.
const PAYLOAD_MAX: usize = 512 << 20;

/// The longest time from now, either way, that can be asked for: a hundred years.
const TIME_MAX: Duration = Duration::from_secs(36_500 * 24 * 60 * 60);

/// An event to be written into the outbox, by [`append`](crate::append) or [`append_all`](crate::append_all).
///
/// Only its type is needed; all else has a default. It may be appended more than once; each time it gets another id,
/// unless one is given. What the relay could never send is refused when it is appended, by [`NewEvent::check`].
///
/// ```
/// use std::time::Duration;
/// use outboxd::NewEvent;
/// use serde_json::json;
///
/// let event = NewEvent::new("order.paid")
///     .payload(json!({"order": 7, "total": "49.90"}))
///     .ordering_key("order-7")
///     .header("tenant", "acme")
///     .expires_in(Duration::from_secs(3600));
/// assert_eq!(event.check(), Ok(()));
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use = "an event is written by append"]
pub struct NewEvent {
    pub(crate) event_type: String,
    payload: NewPayload,
    pub(crate) is_binary: bool,
    pub(crate) ordering_key: Option<String>,
    pub(crate) is_ordered: bool,
    pub(crate) headers: Option<Value>,
    pub(crate) exchange: Option<String>,
    pub(crate) routing_key: Option<String>,
    pub(crate) expires_in: Option<Duration>,
    pub(crate) due: Due,
    pub(crate) event_id: Option<String>,
}

/// What [`NewEvent::payload`] takes: text, UTF-8 bytes, or JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewPayload(Vec<u8>);

/// When an event is due.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Due {
    Now,
    /// After this time, by the database's clock.
    In(Duration),
    At(DateTime<Utc>),
}

impl NewEvent {
    /// An event of this type, such as `order.paid`: it chooses the route. 1 to 255 bytes.
    ///
    /// Its payload is `{}`, and nothing else is set.
    pub fn new(event_type: impl Into<String>) -> Self {
        Self {
            event_type: event_type.into(),
            payload: NewPayload(b"{}".to_vec()),
            is_binary: false,
            ordering_key: None,
            is_ordered: false,
            headers: None,
            exchange: None,
            routing_key: None,
            expires_in: None,
            due: Due::Now,
            event_id: None,
        }
    }

    /// The message's body. Published byte by byte as it stands, unless the column is `jsonb`. Default: `{}`.
    ///
    /// Bytes must be UTF-8, and hold no NUL; at most 512 MiB (and `payload_max` of the relay, 16 MiB by default).
    pub fn payload(self, payload: impl Into<NewPayload>) -> Self {
        Self { payload: payload.into(), is_binary: false, ..self }
    }

    /// A body of any bytes, such as compressed JSON or Protobuf. Replaces [`NewEvent::payload`].
    ///
    /// The table's `payload` column must be `bytea`, or appending fails. Tell consumers what the bytes are with
    /// [`NewEvent::content_encoding`] or [`NewEvent::content_type`].
    pub fn binary_payload(self, bytes: impl Into<Vec<u8>>) -> Self {
        Self { payload: NewPayload(bytes.into()), is_binary: true, ..self }
    }

    /// Events with one key leave in the order of their rows, one at a time. At most 1,024 bytes. Default: none, and
    /// with that no order.
    pub fn ordering_key(self, key: impl Into<String>) -> Self {
        Self { ordering_key: Some(key.into()), ..self }
    }

    /// Locks the ordering key until the transaction ends, so that the key's events leave in the order of their commits.
    /// Every writer of the key must do so; `outbox_append_ordered` takes the same lock in SQL. Costs one more round trip.
    /// Does nothing without a key. Default: no lock.
    ///
    /// The session's `lock_timeout` bounds the wait. Transactions that lock several keys in different orders can
    /// deadlock. To avoid that, append all events with one [`append_all`](crate::append_all), as the last step.
    pub fn ordered(self) -> Self {
        Self { is_ordered: true, ..self }
    }

    /// One more header of the message; one of the same name is replaced. Default: none.
    ///
    /// A name has at most 255 bytes, all headers together must fit a frame of 128 KiB, and hold 2,000 values at most.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Value>) -> Self {
        let headers = self.headers.get_or_insert_with(|| Value::Object(Map::new()));
        // If `headers` was given something else, `check` refuses the event.
        if let Value::Object(headers) = headers {
            headers.insert(name.into(), value.into());
        }
        self
    }

    /// All headers at once, as a JSON object. Replaces those that were there, including those that
    /// [`NewEvent::priority`] and the other properties have set.
    pub fn headers(self, headers: impl Into<Value>) -> Self {
        Self { headers: Some(headers.into()), ..self }
    }

    /// The message's priority, stored as the header `x-outboxd-priority`. It counts in the broker's queue, not in the
    /// outbox. Default: none.
    pub fn priority(self, priority: u8) -> Self {
        self.header(properties::PRIORITY, priority)
    }

    /// The message's correlation id, stored as the header `x-outboxd-correlation-id`.
    /// At most 255 bytes. Default: none.
    pub fn correlation_id(self, id: impl Into<String>) -> Self {
        self.header(properties::CORRELATION_ID, id.into())
    }

    /// The queue for replies, stored as the header `x-outboxd-reply-to`.
    /// At most 255 bytes. Default: none.
    pub fn reply_to(self, queue: impl Into<String>) -> Self {
        self.header(properties::REPLY_TO, queue.into())
    }

    /// How you have encoded the payload, such as `gzip`, stored as the header `x-outboxd-content-encoding`.
    /// At most 255 bytes. Default: none.
    pub fn content_encoding(self, encoding: impl Into<String>) -> Self {
        self.header(properties::CONTENT_ENCODING, encoding.into())
    }

    /// The payload's media type, stored as the header `x-outboxd-content-type`.
    /// At most 255 bytes. Default: the route's.
    pub fn content_type(self, media_type: impl Into<String>) -> Self {
        self.header(properties::CONTENT_TYPE, media_type.into())
    }

    /// Where it goes, whatever its route says; at most 200 bytes. Empty is the default exchange, but with an empty
    /// routing key the event follows its route. Default: the route's.
    pub fn exchange(self, exchange: impl Into<String>) -> Self {
        Self { exchange: Some(exchange.into()), ..self }
    }

    /// Its routing key, whatever its route says; at most 255 bytes. Default: the route's.
    pub fn routing_key(self, key: impl Into<String>) -> Self {
        Self { routing_key: Some(key.into()), ..self }
    }

    /// The event expires after this time, by the database's clock. It must be above zero and above `available_in`, and
    /// at most 100 years. Default: it never expires.
    pub fn expires_in(self, life: Duration) -> Self {
        Self { expires_in: Some(life), ..self }
    }

    /// Not sent before this time is over, by the database's clock. At most 100 years. Default: due at once.
    pub fn available_in(self, delay: Duration) -> Self {
        Self { due: Due::In(delay), ..self }
    }

    /// Not sent before this moment; takes a `SystemTime`, too. Replaces [`NewEvent::available_in`]. The database
    /// compares it with its own clock.
    pub fn available_at(self, time: impl Into<DateTime<Utc>>) -> Self {
        Self { due: Due::At(time.into()), ..self }
    }

    /// Its id, which consumers deduplicate on: a ULID, a UUID or any text of at most 255 bytes that is unique in the
    /// table. Default: a ULID that is higher than all that this process has made before.
    pub fn event_id(self, id: impl Into<String>) -> Self {
        Self { event_id: Some(id.into()), ..self }
    }

    /// Refuses what the relay could never send. Appending an event does this first.
    ///
    /// # Errors
    /// What is wrong with it, naming the field; never what the payload holds.
    pub fn check(&self) -> Result<(), String> {
        let texts = [
            ("event id", self.event_id.as_ref(), 1, SHORT_STRING_MAX),
            ("event type", Some(&self.event_type), 1, SHORT_STRING_MAX),
            ("ordering key", self.ordering_key.as_ref(), 0, ORDERING_KEY_MAX),
            ("routing key", self.routing_key.as_ref(), 0, SHORT_STRING_MAX),
            ("exchange", self.exchange.as_ref(), 0, EXCHANGE_MAX),
        ];
        for (what, text, least, most) in texts {
            let Some(text) = text else { continue };
            let length = text.len();
            if length < least {
                return Err(format!("the {what} is empty"));
            }
            if length > most {
                return Err(format!("the {what} has {length} bytes, at most {most} can be sent"));
            }
            if text.contains('\0') {
                return Err(format!("the {what} holds a NUL, which the database does not store in text"));
            }
        }
        self.check_headers()?;
        self.check_times()?;
        match self.payload.0.len() {
            length if length > PAYLOAD_MAX => {
                Err(format!("the payload has {length} bytes, at most {PAYLOAD_MAX} can be sent"))
            }
            _ if self.is_binary => Ok(()),
            _ => self.payload_text().map(drop),
        }
    }

    fn check_headers(&self) -> Result<(), String> {
        let Some(headers) = &self.headers else {
            return Ok(());
        };
        if !headers.is_object() {
            return Err("the headers are not a JSON object".into());
        }
        if holds_nul(headers) {
            return Err("the headers hold a NUL, which the database does not store in text".into());
        }
        match headers_size(headers.to_string()) {
            Ok(size) if size > HEADERS_MAX => {
                Err(format!("the headers take {size} bytes, at most {HEADERS_MAX} can be sent"))
            }
            Err(Outcome::Invalid(reason)) => Err(reason),
            _ => Ok(()),
        }
    }

    fn check_times(&self) -> Result<(), String> {
        let days = TIME_MAX.as_secs() / (24 * 60 * 60);
        match self.due {
            _ if self.expires_in > Some(TIME_MAX) => Err(format!("expires_in is more than {days} days")),
            _ if self.expires_in == Some(Duration::ZERO) => Err("expires_in is zero".into()),
            Due::In(delay) if delay > TIME_MAX => Err(format!("available_in is more than {days} days")),
            Due::In(delay) if self.expires_in.is_some_and(|life| delay >= life) => {
                Err("it would expire before it is available".into())
            }
            Due::At(time) if !(0..=YEAR_9999).contains(&time.timestamp()) => {
                Err("available_at is not within the years 1970 to 9999".into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn payload_bytes(&self) -> &[u8] {
        &self.payload.0
    }

    pub(crate) fn payload_text(&self) -> Result<&str, String> {
        let bytes = &self.payload.0;
        if bytes.contains(&0) {
            return Err("the payload holds a NUL, which the database does not store in text".into());
        }
        std::str::from_utf8(bytes).map_err(|_| "the payload is not UTF-8".into())
    }

    /// About how many bytes it is on its way to the database.
    pub(crate) fn size(&self) -> usize {
        let texts = [&self.ordering_key, &self.exchange, &self.routing_key, &self.event_id];
        let headers = self.headers.as_ref().map_or(0, |headers| headers.to_string().len());
        let texts = texts.into_iter().flatten().map(String::len).sum::<usize>();
        self.payload.0.len() + headers + self.event_type.len() + texts
    }
}

/// The end of the year 9999, in seconds since 1970.
const YEAR_9999: i64 = 253_402_300_799;

/// Whether a name or a text in it holds a NUL, which JSON can write and `jsonb` does not take.
fn holds_nul(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\0'),
        Value::Array(items) => items.iter().any(holds_nul),
        Value::Object(entries) => entries.iter().any(|(name, value)| name.contains('\0') || holds_nul(value)),
        _ => false,
    }
}

macro_rules! payload_from {
    ($bytes:expr => $($type:ty),*) => {$(
        impl From<$type> for NewPayload {
            fn from(value: $type) -> Self {
                Self($bytes(value))
            }
        }
    )*};
}
payload_from!(Vec::from => &str, String, &[u8], Vec<u8>);
payload_from!(|json| format!("{json}").into_bytes() => Value, &Value);

impl<const N: usize> From<&[u8; N]> for NewPayload {
    fn from(bytes: &[u8; N]) -> Self {
        Self(bytes.to_vec())
    }
}

#[cfg(test)]
mod tests;
