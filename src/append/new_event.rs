//! Builds an event for appending, and rejects an event that the relay could never send.
//!
//! This file uses neither a clock nor the database. An event without an id gets one when it is appended.

use std::fmt;
use std::time::Duration;

use chrono::{DateTime, Utc};
use serde_json::{Map, Value};

use crate::message::secret::is_misspelt_secret;
use crate::message::{EXCHANGE_MAX, FRAME_MAX, SECRET, SHORT_STRING_MAX, headers_size, properties};

/// The maximum length of an ordering key, in bytes. The table has the same limit, so that the key fits into its index.
const ORDERING_KEY_MAX: usize = 1024;

/// The maximum size of a message's headers, in bytes. The other properties share the AMQP frame with the headers, and
/// the remaining 1,200 bytes hold them at their longest.
const HEADERS_MAX: usize = FRAME_MAX as usize - 1_200;

/// The maximum size of a payload, in bytes. The setting `payload_max` cannot be higher than this.
const PAYLOAD_MAX: usize = 512 << 20;

/// The maximum of `expires_in` and of `available_in`, which is 100 years.
const TIME_MAX: Duration = Duration::from_secs(36_500 * 24 * 60 * 60);

/// An event to be written into the outbox, by [`append`](crate::append) or [`append_all`](crate::append_all).
///
/// Only the event type is required, and every other field has a default. The same value may be appended several times,
/// and gets a new id each time unless [`NewEvent::event_id`] has set one. Appending calls [`NewEvent::check`], which
/// rejects an event that the relay could never send.
///
/// ```no_run
/// use outboxd::NewEvent;
/// use serde_json::json;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let event = NewEvent::new("order.paid")
///     .payload(json!({"order": 7, "total": "49.90"}))
///     .ordering_key("order-7");
///
/// let mut client = outboxd::connect("postgres://app@localhost/app")?;
/// let mut tx = client.transaction()?;
/// tx.execute("update orders set status = 'paid' where id = $1", &[&7])?;
/// outboxd::append(&mut tx, &event)?;
/// tx.commit()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq)]
#[must_use = "the event is not written until it is passed to append"]
pub struct NewEvent {
    pub(crate) event_type: String,
    payload: NewPayload,
    pub(crate) is_binary: bool,
    pub(crate) ordering_key: Option<String>,
    pub(crate) is_ordered: bool,
    pub(crate) headers: Option<Value>,
    /// If this is true, [`NewEvent::headers`] restores the header that marks the event as secret.
    is_secret: bool,
    pub(crate) exchange: Option<String>,
    pub(crate) routing_key: Option<String>,
    pub(crate) expires_in: Option<Duration>,
    pub(crate) due: Due,
    pub(crate) event_id: Option<String>,
}

/// The headers are left out, because they may hold a secret.
impl fmt::Debug for NewEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewEvent")
            .field("event_type", &self.event_type)
            .field("event_id", &self.event_id)
            .field("payload", &self.payload)
            .field("is_secret", &self.is_secret)
            .field("ordering_key", &self.ordering_key)
            .field("exchange", &self.exchange)
            .field("routing_key", &self.routing_key)
            .field("expires_in", &self.expires_in)
            .field("due", &self.due)
            .finish_non_exhaustive()
    }
}

/// The argument of [`NewEvent::payload`]. It can be made from text, UTF-8 bytes, or a JSON value.
#[derive(Clone, PartialEq, Eq)]
pub struct NewPayload(Vec<u8>);

/// The bytes are left out, because they may hold a secret.
impl fmt::Debug for NewPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NewPayload({} bytes)", self.0.len())
    }
}

/// The time at which an event may first be sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Due {
    Now,
    /// The event is due after this delay, measured by the database's clock.
    In(Duration),
    At(DateTime<Utc>),
}

impl NewEvent {
    /// Creates an event of the given type, such as `order.paid`. The type selects the route, and must have 1 to 255
    /// bytes.
    ///
    /// The payload of the new event is `{}`, and no other field is set.
    pub fn new(event_type: impl Into<String>) -> Self {
        Self {
            event_type: event_type.into(),
            payload: NewPayload(b"{}".to_vec()),
            is_binary: false,
            ordering_key: None,
            is_ordered: false,
            headers: None,
            is_secret: false,
            exchange: None,
            routing_key: None,
            expires_in: None,
            due: Due::Now,
            event_id: None,
        }
    }

    /// Sets the message body. It is published unchanged, unless the `payload` column is `jsonb` or the event's route
    /// has a `body`. Default: `{}`.
    ///
    /// The payload must be UTF-8 without NUL bytes, and at most 512 MiB. The relay sends it only if it is also within
    /// the setting `payload_max`, which is 16 MiB by default.
    pub fn payload(self, payload: impl Into<NewPayload>) -> Self {
        Self { payload: payload.into(), is_binary: false, ..self }
    }

    /// Sets a message body of arbitrary bytes, such as compressed JSON or Protobuf. It replaces a body that was set
    /// with [`NewEvent::payload`].
    ///
    /// The table's `payload` column must be `bytea`, or appending fails. Tell consumers what the bytes are with
    /// [`NewEvent::content_encoding`] or [`NewEvent::content_type`].
    pub fn binary_payload(self, bytes: impl Into<Vec<u8>>) -> Self {
        Self { payload: NewPayload(bytes.into()), is_binary: true, ..self }
    }

    /// Sets the ordering key, of at most 1,024 bytes. Events with the same key are published one at a time, in the
    /// order of their row ids. Default: no key, so the event may be published in any order.
    ///
    /// Change or lock the row that the event is about first, and then append. If the transaction has seen another's
    /// change, or has waited for it, its events of the key then come after that transaction's. Transactions that have
    /// nothing to do with each other may come in either order. The commit may give the row a new id, so refer to an
    /// event by its event id.
    pub fn ordering_key(self, key: impl Into<String>) -> Self {
        Self { ordering_key: Some(key.into()), ..self }
    }

    /// Makes the append lock the ordering key until the transaction ends, so that the writers who do so commit in turn.
    /// The lock costs one more round trip, and has the limits of [`lock_keys`](crate::lock_keys). Default: no lock.
    pub fn ordered(self) -> Self {
        Self { is_ordered: true, ..self }
    }

    /// Adds one header to the message, and replaces any header of the same name. Default: no headers.
    ///
    /// A header's name may have at most 255 bytes. All headers together must fit into an AMQP frame of 128 KiB, and may
    /// hold at most 2,000 values. An integer above `i64::MAX` arrives as a string of its digits.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Value>) -> Self {
        let headers = self.headers.get_or_insert_with(|| Value::Object(Map::new()));
        // If `headers` was called with a value that is not a JSON object, that value stays and `check` rejects the
        // event.
        if let Value::Object(headers) = headers {
            headers.insert(name.into(), value.into());
        }
        self
    }

    /// Sets all headers at once, from a JSON object. This replaces all earlier headers, including the ones in which
    /// [`NewEvent::priority`] and the other message properties are stored. A [secret](NewEvent::secret) event
    /// stays secret.
    pub fn headers(self, headers: impl Into<Value>) -> Self {
        let event = Self { headers: Some(headers.into()), ..self };
        if event.is_secret { event.secret() } else { event }
    }

    /// Marks the payload as a secret, such as the token of a password reset. The mark is stored as the header
    /// `x-outboxd-secret`, and is not sent. Default: the event is not secret.
    ///
    /// No command shows a secret payload. A relay erases it from the table once the event is PUBLISHED, EXPIRED or
    /// SKIPPED, or is DEAD and past its deadline. The event can then be neither retried nor replayed. Its other values,
    /// such as its headers, are neither hidden nor erased.
    ///
    /// Set a deadline with [`NewEvent::expires_in`] too, or the payload stays for as long as the event cannot be sent.
    pub fn secret(self) -> Self {
        Self { is_secret: true, ..self.header(SECRET, true) }
    }

    /// Sets the message's priority, which is stored as the header `x-outboxd-priority`. The priority affects the order
    /// in the broker's queue, but not the order in which the relay sends events. Default: none.
    ///
    /// A priority overrides the order of an ordering key in the queue. Its effect depends on the queue:
    ///
    /// | queue | priorities | a message without a priority counts as |
    /// |---|---|---|
    /// | classic | only with `x-max-priority` | 0 |
    /// | quorum, RabbitMQ 4.0 to 4.2 | up to 4 is normal, and above 4 is high | normal |
    /// | quorum, from RabbitMQ 4.3 on | 0 to 31 | 4 |
    pub fn priority(self, priority: u8) -> Self {
        self.header(properties::PRIORITY, priority)
    }

    /// Sets the message's correlation id, of at most 255 bytes. It is stored as the header `x-outboxd-correlation-id`.
    /// Default: none.
    pub fn correlation_id(self, id: impl Into<String>) -> Self {
        self.header(properties::CORRELATION_ID, id.into())
    }

    /// Sets the name of the queue for replies, of at most 255 bytes. It is stored as the header `x-outboxd-reply-to`.
    /// Default: none.
    pub fn reply_to(self, queue: impl Into<String>) -> Self {
        self.header(properties::REPLY_TO, queue.into())
    }

    /// Declares the encoding that the caller has applied to the payload, such as `gzip`, in at most 255 bytes. It is
    /// stored as the header `x-outboxd-content-encoding`. Default: none.
    pub fn content_encoding(self, encoding: impl Into<String>) -> Self {
        self.header(properties::CONTENT_ENCODING, encoding.into())
    }

    /// Sets the payload's media type, of at most 255 bytes. It is stored as the header `x-outboxd-content-type`.
    /// Default: the content type of the event's route, or else the one that fits the payload.
    pub fn content_type(self, media_type: impl Into<String>) -> Self {
        self.header(properties::CONTENT_TYPE, media_type.into())
    }

    /// Sets the exchange to publish to, of at most 200 bytes. Default: the exchange of the event's route.
    ///
    /// An empty name means RabbitMQ's default exchange. If the routing key is empty too, the event follows its route.
    pub fn exchange(self, exchange: impl Into<String>) -> Self {
        Self { exchange: Some(exchange.into()), ..self }
    }

    /// Sets the routing key to publish with, of at most 255 bytes. Default: the routing key of the event's route.
    /// A blank key counts as unset, unless the event names an exchange too.
    pub fn routing_key(self, key: impl Into<String>) -> Self {
        Self { routing_key: Some(key.into()), ..self }
    }

    /// Makes the event expire after `life`, measured by the database's clock. The duration must be at least a
    /// microsecond, longer than [`NewEvent::available_in`], and at most 100 years. Default: no deadline.
    ///
    /// The deadline also holds in the queue. RabbitMQ can drop or dead-letter a message that no consumer has taken in
    /// time, although its event is PUBLISHED.
    ///
    /// A message that was sent and never confirmed may still reach the consumer, even after its event has expired.
    /// So may an event that a relay had taken just before RabbitMQ began to block publishers.
    pub fn expires_in(self, life: Duration) -> Self {
        Self { expires_in: Some(life), ..self }
    }

    /// Delays the event by `delay`, measured by the database's clock. The delay may be at most 100 years. Default: the
    /// event is due at once.
    ///
    /// The event waits in the table, so the broker does not need its delayed-message plugin, which is archived. Later
    /// events with the same ordering key wait too.
    pub fn available_in(self, delay: Duration) -> Self {
        Self { due: Due::In(delay), ..self }
    }

    /// Delays the event until the database's clock reaches `time`, which must not lie before 1970. A `SystemTime` is
    /// accepted too. This replaces a delay that was set with [`NewEvent::available_in`].
    ///
    /// [`NewEvent::check`] cannot see that `time` is over 100 years away, or that the event would
    /// [expire](NewEvent::expires_in) before it. The server then rejects the append, which aborts the transaction.
    pub fn available_at(self, time: impl Into<DateTime<Utc>>) -> Self {
        Self { due: Due::At(time.into()), ..self }
    }

    /// Sets the event id, by which consumers recognise duplicates. It may be a ULID, a UUID or any text of 1 to 255
    /// bytes that no event has had before, not even a deleted one. Default: a new ULID, higher than every ULID that
    /// this process has generated for an event.
    pub fn event_id(self, id: impl Into<String>) -> Self {
        Self { event_id: Some(id.into()), ..self }
    }

    /// Checks that the relay could send this event. Every append runs this check first.
    ///
    /// # Errors
    /// Returns a text that names the invalid field and says what is wrong with it. The text never quotes the payload.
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

        let length = self.payload_bytes().len();
        if length > PAYLOAD_MAX {
            return Err(format!("the payload has {length} bytes, at most {PAYLOAD_MAX} can be sent"));
        }
        if !self.is_binary {
            self.payload_text()?;
        }
        let content_type =
            self.headers.as_ref().and_then(|headers| headers.get(properties::CONTENT_TYPE)?.as_str());
        properties::reject_cast_bytes(self.payload_bytes(), content_type)
    }

    fn check_headers(&self) -> Result<(), String> {
        let Some(headers) = &self.headers else {
            return Ok(());
        };
        let Some(object) = headers.as_object() else {
            return Err("the headers are not a JSON object".into());
        };
        if let Some(name) = object.keys().find(|name| is_misspelt_secret(name)) {
            return Err(format!("header {name} would not keep the payload secret; write {SECRET}"));
        }
        if holds_nul(headers) {
            return Err("the headers hold a NUL, which the database does not store in text".into());
        }
        match headers_size(headers.to_string())? {
            size if size > HEADERS_MAX => {
                Err(format!("the headers take {size} bytes, at most {HEADERS_MAX} can be sent"))
            }
            _ => Ok(()),
        }
    }

    fn check_times(&self) -> Result<(), String> {
        let days = TIME_MAX.as_secs() / (24 * 60 * 60);
        if self.expires_in > Some(TIME_MAX) {
            return Err(format!("expires_in is more than {days} days"));
        }
        if self.expires_in == Some(Duration::ZERO) {
            return Err("expires_in is zero".into());
        }
        match self.due {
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
        let bytes = self.payload_bytes();
        if bytes.contains(&0) {
            return Err("the payload holds a NUL, which the database does not store in text".into());
        }
        std::str::from_utf8(bytes).map_err(|_| "the payload is not UTF-8".into())
    }

    /// Returns the approximate number of bytes that are sent to the database for this event.
    pub(crate) fn size(&self) -> usize {
        let texts = [&self.ordering_key, &self.exchange, &self.routing_key, &self.event_id];
        let headers = self.headers.as_ref().map_or(0, |headers| headers.to_string().len());
        let texts = texts.into_iter().flatten().map(String::len).sum::<usize>();
        self.payload_bytes().len() + headers + self.event_type.len() + texts
    }
}

/// The end of the year 9999, in seconds since 1970.
const YEAR_9999: i64 = 253_402_300_799;

/// Returns true if any key or string in `value` contains a NUL. JSON allows that character, but `jsonb` rejects it.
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
