//! A row of the outbox, as the relay and a replay work on it. No I/O and no decisions.

use std::ops::Deref;

use crate::event::last_error::was_retried;
use crate::event::{Event, Payload};

/// Which event a row holds: the number that the SQL part `identity` makes of it. Row ids are given out again after a restore
/// or a failover, so whatever is remembered of a row beyond its claim is remembered with this.
pub(crate) type Identity = i64;

/// A fetched row. It is private, so it can gain a field for each new column.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    /// The columns that were released. Observers borrow these, so telling them copies nothing.
    pub(crate) event: Event,
    pub(crate) payload: Payload,
    /// In microseconds since 1970.
    pub(crate) created_at_us: Option<i64>,
    /// 0 if it is not known.
    pub(crate) identity: Identity,
    /// Why its values could not be read. Such a row is never sent.
    pub(crate) unreadable: Option<String>,
}

/// What a confirm is good for: one event, and no later retry of it by an operator.
#[derive(Debug, Clone)]
pub(crate) struct Version {
    pub(crate) identity: Identity,
    /// `last_error` at the claim, if it showed a retry.
    pub(crate) retried: Option<String>,
}

impl Row {
    pub(crate) fn version(&self) -> Version {
        Version {
            identity: self.identity,
            retried: self.last_error.clone().filter(|it| was_retried(Some(it))),
        }
    }

    /// Moves the payload out, for the row's message.
    pub(crate) fn take_payload(&mut self) -> Payload {
        std::mem::replace(&mut self.payload, Payload::Missing)
    }
}

impl From<Event> for Row {
    fn from(event: Event) -> Self {
        let created_at_us = event.created_at.and_then(|it| i64::try_from(it).ok()?.checked_mul(1_000_000));
        Self { event, payload: Payload::Missing, created_at_us, identity: 0, unreadable: None }
    }
}

impl Deref for Row {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}
