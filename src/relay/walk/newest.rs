//! The claim of the newest rows finds new events while a pass is still in a backlog, so that they need not wait for it.
//!
//! Two kinds of new events still wait for a backlog: those that were written during its insert, so that their ids lie
//! within it, and those that do not fit into the one claim a second of the newest rows.

use std::time::Duration;

use crate::clock::Throttle;

/// Claims of the table's newest rows are at least a second apart. After a slow one, the pause is twenty times its
/// duration.
const NEWEST_THROTTLE: Throttle = Throttle::new(20, Duration::from_secs(1));

/// At least this many other claims run between two claims of the newest rows, so that the backlog shrinks even if every
/// claim is slow.
pub(super) const BACKLOG_CLAIMS_MIN: u32 = 3;

#[derive(Debug)]
pub(super) struct Newest {
    throttle: Throttle,
    /// The number of other claims since the last one of the newest rows.
    other_claims: u32,
}

impl Newest {
    pub(super) fn new() -> Self {
        Self { throttle: NEWEST_THROTTLE, other_claims: 0 }
    }

    pub(super) fn is_due(&self) -> bool {
        self.other_claims >= BACKLOG_CLAIMS_MIN && self.throttle.is_due()
    }

    /// Lets the next claim of the newest rows wait for the shortest pause, counted from now.
    pub(super) fn delay(&mut self) {
        self.throttle.ran(Duration::ZERO);
    }

    /// Ends the pause. The next claim of the newest rows still waits for [`BACKLOG_CLAIMS_MIN`] other claims.
    pub(super) fn reset_throttle(&mut self) {
        self.throttle = NEWEST_THROTTLE;
    }

    /// Records a claim of the newest rows.
    pub(super) fn record(&mut self, took: Duration) {
        self.throttle.ran(took);
        self.other_claims = 0;
    }

    /// Counts a claim of any search.
    pub(super) fn count_claim(&mut self) {
        self.other_claims = self.other_claims.saturating_add(1);
    }
}
