//! An event as it is appended and as it is claimed, and the counts of the outcomes of publishing.

// This module does no I/O and makes no decisions.

pub(crate) mod last_error;
mod outcome;
pub(crate) mod reason;
mod row;

use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

pub use crate::outbox::append::new_event::{NewEvent, NewPayload};
pub(crate) use outcome::Outcome;
pub(crate) use reason::Reason;
pub(crate) use row::{Identity, Row, Version};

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
    /// The ordering key. Events with the same key are published in `id` order.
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

/// The number of events with each result, in one tick or one run of a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Tally {
    /// The number of claimed events, whatever their result.
    pub claimed: u64,
    /// The number of confirmed events that were marked PUBLISHED, or were deleted because `retention` is zero.
    pub published: u64,
    /// The number of events whose attempt failed or was nacked, and that will be tried again.
    pub failed: u64,
    /// The number of events that became DEAD, because they reached `max_failures` or can never be sent.
    pub dead: u64,
    /// The number of events that expired before they were sent.
    pub expired: u64,
    /// The number of events that were sent but got no confirm. They will be sent again.
    pub unconfirmed: u64,
    /// The number of claimed events that were released without being sent.
    pub released: u64,
    /// The number of events that another session deleted or finished after they were claimed.
    pub gone: u64,
    /// The number of events whose result was not stored, because the table rejected or ignored the update. If such an
    /// event was confirmed, the same relay does not send it again.
    pub unwritten: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.claimed += other.claimed;
        self.published += other.published;
        self.failed += other.failed;
        self.dead += other.dead;
        self.expired += other.expired;
        self.unconfirmed += other.unconfirmed;
        self.released += other.released;
        self.gone += other.gone;
        self.unwritten += other.unwritten;
    }
}

impl Tally {
    /// Returns whether any event failed, became DEAD, got no confirm, was released unsent, or could not be updated.
    pub fn leaves_work(&self) -> bool {
        self.failed + self.dead + self.unconfirmed + self.released + self.unwritten > 0
    }

    /// Returns the counts with their names. `claimed` and `published` are always included, and the other counts only if
    /// they are not zero.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.all_counts()
            .into_iter()
            .filter(|&(name, count)| count > 0 || matches!(name, "claimed" | "published"))
    }

    /// Returns every count, with the name that it has in the log, the metrics and JSON.
    pub(crate) fn all_counts(&self) -> [(&'static str, u64); 9] {
        [
            ("claimed", self.claimed),
            ("published", self.published),
            ("failed", self.failed),
            ("dead", self.dead),
            ("expired", self.expired),
            ("unconfirmed", self.unconfirmed),
            ("released", self.released),
            ("gone", self.gone),
            ("unwritten", self.unwritten),
        ]
    }
}

impl std::fmt::Display for Tally {
    /// Writes a summary such as `claimed 7: published 5, failed 1, expired 1`. Results with a count of zero are left
    /// out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "claimed {}", self.claimed)?;
        let parts = [
            ("published", self.published),
            ("failed", self.failed),
            ("dead", self.dead),
            ("expired", self.expired),
            ("unconfirmed", self.unconfirmed),
            ("handed back", self.released),
            ("gone meanwhile", self.gone),
            ("not written", self.unwritten),
        ];
        let mut separator = ": ";
        for (what, count) in parts.into_iter().filter(|(_, count)| *count > 0) {
            write!(f, "{separator}{what} {count}")?;
            separator = ", ";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Tally;

    #[test]
    fn a_tally_omits_counts_of_zero_except_for_claimed_and_published() {
        let names = |tally: Tally| tally.counts().map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(Tally::default()), ["claimed", "published"]);
        assert_eq!(
            names(Tally { gone: 2, dead: 1, ..Tally::default() }),
            ["claimed", "published", "dead", "gone"]
        );
    }
}
