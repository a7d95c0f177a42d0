//! Decides for how long a database session is used. This file does no I/O; it only reads the clock.
//!
//! Only a login notices that the server is shutting down, that a role was made read-only, or that a host name has a new
//! address. But a new session has empty caches, and filling them costs the server more than a hundred idle polls. So a
//! relay logs in regularly, and keeps its old session if the login has the same [`Origin`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::connect::target::Origin;
use crate::clock;

/// A session is used only if a login has had its origin within this time. The table is checked again after each such
/// login.
pub(super) const LOGIN_EVERY: Duration = Duration::from_secs(30);

/// A session is not kept if its last check is older than this, because a firewall may have dropped the idle connection
/// without notice.
const UNCHECKED_MAX: Duration = Duration::from_secs(90);

/// No session is kept for longer than this, so that every change takes effect in the end, such as a new `sslmode`.
const KEPT_MAX: Duration = Duration::from_secs(30 * 60);

/// A session is not kept once it has claimed or moved this many rows. Its plans, and those of the triggers that it
/// has run, may have been made for empty tables. Beside so much work, a new session costs little.
const ROWS_MAX: usize = 1_000;

/// The newest login that has read its origin. Clones share it, so that one login serves the relay and its metrics.
#[derive(Clone, Default)]
pub(crate) struct LastLogin(Arc<Mutex<Option<(Origin, Instant)>>>);

impl LastLogin {
    /// Records a login that has just ended.
    pub(super) fn record(&self, origin: Origin) {
        *self.lock() = Some((origin, clock::now()));
    }

    /// Returns whether a relay is keeping its session. That also holds while its next login is due, because the metrics
    /// open their sessions at the same pace, and so often at that moment.
    pub(super) fn is_being_repeated(&self) -> bool {
        self.lock().as_ref().is_some_and(|(_, ended)| clock::since(*ended) < 2 * LOGIN_EVERY)
    }

    fn recent(&self) -> Option<(Origin, Instant)> {
        self.lock().clone().filter(|(_, ended)| clock::since(*ended) < LOGIN_EVERY)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Origin, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The facts about one session that decide when it ends.
#[derive(Clone)]
pub(crate) struct Lifetime {
    /// A session without an origin is never kept.
    origin: Option<Origin>,
    opened: Instant,
    /// The time of the session's own login, or of the last one that has confirmed it.
    confirmed: Instant,
    rows: usize,
}

impl Lifetime {
    pub(super) fn new(origin: Option<Origin>) -> Self {
        let now = clock::now();
        Self { origin, opened: now, confirmed: now, rows: 0 }
    }

    /// Counts rows that the session has claimed or moved.
    pub(crate) fn add_rows(&mut self, rows: usize) {
        self.rows = self.rows.saturating_add(rows);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.rows >= ROWS_MAX
    }

    /// Returns whether the session must not be used, unless its lifetime is [extended](Self::extended).
    pub(super) fn has_expired(&self) -> bool {
        clock::since(if self.is_busy() { self.opened } else { self.confirmed }) >= LOGIN_EVERY
    }

    /// Returns the session's further lifetime, or `None` unless `login` lets the session be kept.
    pub(super) fn extended(&self, login: &LastLogin) -> Option<Self> {
        let (origin, confirmed) = login.recent()?;
        let is_fit = !self.is_busy()
            && clock::since(self.opened) < KEPT_MAX
            && clock::since(self.confirmed) < UNCHECKED_MAX;
        (is_fit && self.origin == Some(origin)).then(|| Self { confirmed, ..self.clone() })
    }
}

#[cfg(test)]
mod tests;
