//! Defines a fetched row of the outbox table, as the relay and a replay use it. This file does no I/O and makes no
//! decisions.

use std::ops::Deref;
use std::time::Instant;

use crate::event::last_error::was_retried;
use crate::event::{Event, Payload};

/// A hash that identifies the event in a row; the SQL part `identity` computes it. Row ids are reused after a restore
/// or a failover, so code that remembers a row after its claim has ended must remember this hash too.
pub(crate) type Identity = i64;

/// A fetched row. Observers get only its [`Event`], because they must not see a payload.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    /// The columns that the public [`Event`] has. Observers borrow this field, so notifying them copies nothing.
    pub(crate) event: Event,
    pub(crate) payload: Payload,
    /// The creation time in microseconds since 1970.
    pub(crate) created_at_us: Option<i64>,
    /// The time at which the row came from the database, if it did. The event's `expires_in` counts from then.
    pub(crate) read_at: Option<Instant>,
    /// The hash that identifies the row's event, or 0 if the hash is not known.
    pub(crate) identity: Identity,
    /// The reason why the row's values could not be read. Such a row is never sent.
    pub(crate) unreadable: Option<String>,
}

/// The state of a row at the time of its claim. A confirm applies only to this state: it does not apply if the row now
/// holds another event, or if an operator has since retried the event.
#[derive(Debug, Clone)]
pub(crate) struct Version {
    pub(crate) identity: Identity,
    /// The row's `last_error` at the time of the claim, if that text recorded an operator's retry.
    pub(crate) retried: Option<String>,
}

impl Row {
    pub(crate) fn version(&self) -> Version {
        Version {
            identity: self.identity,
            retried: self.last_error.clone().filter(|text| was_retried(Some(text))),
        }
    }

    /// Moves the payload out of the row, so that the message can use it without a copy.
    pub(crate) fn take_payload(&mut self) -> Payload {
        std::mem::replace(&mut self.payload, Payload::Missing)
    }
}

impl From<Event> for Row {
    fn from(event: Event) -> Self {
        let created_at_us =
            event.created_at.and_then(|seconds| i64::try_from(seconds).ok()?.checked_mul(1_000_000));
        Self { event, payload: Payload::Missing, created_at_us, read_at: None, identity: 0, unreadable: None }
    }
}

impl Deref for Row {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}
