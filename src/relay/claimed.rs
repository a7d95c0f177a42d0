//! What is remembered of a claim's rows until the result of its commit is known. No I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::clock;
use crate::confirm::Receipt;
use crate::event::Version;
use crate::outbox::{Batch, ClaimScope, confirms};
use crate::policy::Settlement;

use super::budget::Pace;

pub(super) struct ClaimedRows {
    /// By row.
    pub(super) versions: HashMap<i64, Version>,
    pub(super) at: Instant,
    pub(super) pace: Pace,
    /// How many of its events were decided, and the confirms among them.
    pub(super) decided: usize,
    pub(super) confirms: Vec<(i64, Receipt)>,
}

impl ClaimedRows {
    pub(super) fn of(batch: &Batch, began: Instant) -> Self {
        let versions = batch.events.iter().map(|it| (it.id, it.version())).collect();
        let was_full = batch.more_after.is_some();
        let pace = Pace { was_full, claim: clock::since(began), flight: Duration::ZERO };
        Self { versions, at: clock::now(), pace, decided: 0, confirms: Vec::new() }
    }

    /// Remembers the confirms, in case the settle fails.
    pub(super) fn settling(&mut self, settlements: &[(i64, Settlement)]) {
        (self.decided, self.confirms) = (settlements.len(), confirms(settlements));
        self.pace.flight = clock::since(self.at);
    }

    /// Its rows that a claim of this area could meet. A key is never claimed by name while it is in flight.
    pub(super) fn within(&self, scope: &ClaimScope) -> impl Iterator<Item = i64> {
        self.versions.keys().copied().filter(move |row| match scope {
            ClaimScope::Walk { after, .. } => row >= after,
            ClaimScope::Keys(_) => false,
            ClaimScope::Newest { .. } | ClaimScope::Events(_) => true,
        })
    }
}
