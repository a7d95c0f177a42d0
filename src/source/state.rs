//! The state of a source's table after a turn: caught up, with a backlog, locked, or in an outage. The state decides
//! when the table gets its next turn. This file does no I/O; it only reads the clock.

use std::time::{Duration, Instant};

use super::TableFinding;

/// A lock on a table is reported as an outage once it has lasted longer than this.
const LOCKED_MAX: Duration = Duration::from_secs(2);

/// If a statement runs for longer than `SLOW` and then fails, its table gets no turn for `SLOW_PAUSE`, so that the
/// table does not delay the other tables.
const SLOW: Duration = Duration::from_secs(5);
const SLOW_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) enum TableState {
    /// The last turn left no row that can be moved now, or another relay is moving the table's rows.
    #[default]
    CaughtUp,
    /// More rows can be moved as soon as the drain has room for them.
    Backlog,
    /// The table or the outbox is locked, as during a migration. Most locks are brief, so the table is tried again at
    /// once.
    Locked { since: Instant },
    /// No row can be moved. Each poll after `paused_until` tries again.
    Outage { finding: TableFinding, paused_until: Instant },
}

impl TableState {
    /// Returns the state after a statement that began at `began` has failed for the whole table.
    pub(super) fn outage(finding: TableFinding, began: Instant) -> Self {
        let pause = if began.elapsed() > SLOW { SLOW_PAUSE } else { Duration::ZERO };
        Self::Outage { finding, paused_until: Instant::now() + pause }
    }

    /// Returns the state after a statement that began at `began` has given up waiting for a lock on a table.
    pub(super) fn after_lock_timeout(&self, finding: TableFinding, began: Instant) -> Self {
        let since = match self {
            Self::CaughtUp | Self::Backlog => began,
            Self::Locked { since } => *since,
            Self::Outage { .. } => return Self::outage(finding, began),
        };
        if since.elapsed() < LOCKED_MAX { Self::Locked { since } } else { Self::outage(finding, began) }
    }

    /// Returns whether the table wants another turn before the next poll.
    pub(super) fn has_more(&self) -> bool {
        matches!(self, Self::Backlog | Self::Locked { .. })
    }

    pub(super) fn is_paused(&self) -> bool {
        matches!(self, Self::Outage { paused_until, .. } if Instant::now() < *paused_until)
    }

    pub(super) fn finding(&self) -> Option<&TableFinding> {
        match self {
            Self::Outage { finding, .. } => Some(finding),
            Self::CaughtUp | Self::Backlog | Self::Locked { .. } => None,
        }
    }
}
