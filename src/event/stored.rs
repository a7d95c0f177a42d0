//! Defines an event as it is read from the outbox table. This file does no I/O and makes no decisions.

use std::fmt;
use std::time::Duration;

/// An event as it was read from the outbox table, without its payload.
///
/// If a text column is too long for AMQP, the claim truncates it to just over AMQP's limit, so that one oversized row
/// cannot fill the memory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The row's id. Events with the same ordering key are published in the order of this id.
    pub id: i64,
    /// The event's id, such as a ULID or a UUID. It is published unchanged as the message id.
    pub event_id: String,
    /// The event's type, such as `order.created`. The type selects the route.
    pub event_type: String,
    /// The ordering key. Events with the same key are published in `id` order, unless that key is empty.
    pub ordering_key: Option<String>,
    /// The message's headers.
    pub headers: Headers,
    /// The exchange to publish to. If it is set, it overrides the route's exchange.
    pub exchange: Option<String>,
    /// The routing key to publish with. If it is set, it overrides the route's routing key.
    pub routing_key: Option<String>,
    /// The creation time in seconds since 1970, or `None` if an AMQP timestamp cannot represent that time.
    pub created_at: Option<u64>,
    /// The time from the claim until `expired_at`, by the database's clock. It is zero if the event has expired, and
    /// `None` if the event has no expiry.
    pub expires_in: Option<Duration>,
    /// This is true if the event is WAITING and older than `max_age`. The age of a scheduled event counts from its due
    /// time.
    pub over_max_age: bool,
    /// This is true if the event's status is FAILED.
    pub failed: bool,
    /// The number of failed attempts. Nacks and missing confirms are not counted.
    pub fail_count: u32,
    /// The retry delay that followed the last attempt, or zero if there was no delay.
    pub last_backoff: Duration,
    /// The column `last_error`, which says why the last attempt did not end in a confirm.
    pub last_error: Option<String>,
}

impl Event {
    /// Creates an event that has had no attempt yet, with all optional values unset.
    pub fn new(id: i64, event_id: impl Into<String>, event_type: impl Into<String>) -> Self {
        Self {
            id,
            event_id: event_id.into(),
            event_type: event_type.into(),
            ordering_key: None,
            headers: Headers::None,
            exchange: None,
            routing_key: None,
            created_at: None,
            expires_in: None,
            over_max_age: false,
            failed: false,
            fail_count: 0,
            last_backoff: Duration::ZERO,
            last_error: None,
        }
    }
}

/// Returns the key by which an event is kept in order. An empty key counts as none, as in the SQL part `has_key`.
pub(crate) fn real_key(ordering_key: Option<&String>) -> Option<&String> {
    ordering_key.filter(|key| !key.is_empty())
}

/// An event's headers as they were read from the outbox table.
#[derive(Clone, PartialEq, Eq)]
pub enum Headers {
    /// The column is null.
    None,
    /// The column holds this JSON text.
    Json(String),
    /// The column holds this number of bytes, which is more than a message's headers can take. The text was not
    /// fetched.
    TooLarge(usize),
}

/// The text is left out, because a header may hold a secret.
impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Json(text) => write!(f, "Json({} bytes)", text.len()),
            Self::TooLarge(bytes) => write!(f, "TooLarge({bytes})"),
        }
    }
}

/// An event's payload as it was read from the outbox table.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Payload {
    /// The payload's bytes, exactly as they are stored.
    Stored(Vec<u8>),
    /// The payload has this number of bytes, which is more than `payload_max`. It was not fetched.
    TooLarge(usize),
    /// The column is null.
    Missing,
}

/// The bytes are left out, because they may hold a secret.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stored(bytes) => write!(f, "Stored({} bytes)", bytes.len()),
            Self::TooLarge(bytes) => write!(f, "TooLarge({bytes})"),
            Self::Missing => f.write_str("Missing"),
        }
    }
}
