//! The search by due time finds the events whose back-off or scheduled time has ended since the previous such search.
//!
//! It is needed only while the passes skip the older rows.

use std::time::{Duration, Instant};

use crate::clock;
use crate::outbox::claim::ClaimScope;

use super::COMMIT_DELAY;

/// The relay pauses at least this long between two searches by due time, however often it polls. It also waits this
/// long before it asks again for rows that other sessions have locked.
pub(super) const DUE_TIMES_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DueTimes {
    /// True if a poll has asked for a search that has not finished yet.
    is_requested: bool,
    paused_until: Instant,
    /// The next search covers the events that have become due since this moment.
    covered_until: Instant,
}

impl DueTimes {
    pub(super) fn new() -> Self {
        Self { is_requested: false, paused_until: clock::now(), covered_until: clock::now() }
    }

    /// Returns the earliest time of the search's next claim, or `None` if no search is requested.
    pub(super) fn next_claim_at(&self) -> Option<Instant> {
        self.is_requested.then_some(self.paused_until)
    }

    /// Returns whether a requested search is still unfinished, a whole pause after it could begin.
    pub(super) fn is_overdue(&self) -> bool {
        self.is_requested && clock::since(self.paused_until) > DUE_TIMES_PAUSE
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn cancel(&mut self) {
        self.is_requested = false;
    }

    /// Returns the scope of a claim that reads up to `rows` rows.
    pub(super) fn scope(&self, rows: usize) -> ClaimScope {
        ClaimScope::DueTimes { within: clock::since(self.covered_until) + COMMIT_DELAY, rows }
    }

    /// Ends the search. Its last claim was requested `took` ago, and so has covered the due times up to then.
    pub(super) fn finish(&mut self, took: Duration) {
        if let Some(requested_at) = clock::now().checked_sub(took) {
            self.covered_until = requested_at;
        }
        self.is_requested = false;
        self.paused_until = clock::after(DUE_TIMES_PAUSE);
    }

    /// Records that another search has found all events that were due at `moment`.
    pub(super) fn cover_until(&mut self, moment: Instant) {
        self.covered_until = self.covered_until.max(moment);
    }
}
