//! When a busy relay claims from the table's newest end, so that new events need not wait for an old backlog.

use std::time::{Duration, Instant};

use crate::clock;

/// The least time between two such claims.
const PAUSE: Duration = Duration::from_secs(1);

/// After a slow one the pause is so many times its duration.
const REST: u32 = 20;

/// The backlog gets at least so many claims in between, however slow they are.
const CLAIMS_BETWEEN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Newest {
    /// None while the relay is not busy.
    due_at: Option<Instant>,
    claims_since: u32,
}

impl Newest {
    pub(super) fn is_due(&self) -> bool {
        self.claims_since >= CLAIMS_BETWEEN && self.due_at.is_some_and(|at| clock::now() >= at)
    }

    pub(super) fn claimed_backlog(&mut self) {
        self.claims_since = self.claims_since.saturating_add(1);
        self.due_at.get_or_insert_with(|| clock::after(PAUSE));
    }

    pub(super) fn claimed_newest(&mut self, took: Duration) {
        *self = Self { due_at: Some(clock::after(PAUSE.max(took * REST))), claims_since: 0 };
    }
}
