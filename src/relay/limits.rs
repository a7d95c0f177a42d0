//! The limits that a caller sets on a run: a deadline and a number of events, as in `once --limit`. This file does no
//! I/O.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::clock;

/// The time and the number of events that one call, such as `Relay::tick_within`, may still use. The default has no
/// limits.
#[derive(Debug, Default)]
pub(super) struct RunLimits {
    /// Nothing is claimed after this moment.
    deadline: Option<Instant>,
    /// The number of events that may still be claimed.
    events: Option<u64>,
    /// The number of rows that may still be moved from sources into the outbox.
    moves: Option<u64>,
    pub(super) move_pause: MovePause,
    /// The moment at which the move of the last tick ended, if that tick had one.
    pub(super) moved_until: Option<Instant>,
}

/// Says whether a move has returned with rows left in its sources. The move's thread sets this. Only the next tick
/// resumes the move, so a drain then ends early.
#[derive(Debug, Clone, Default)]
pub(super) struct MovePause(Arc<AtomicBool>);

impl MovePause {
    pub(super) fn set(&self, is_paused: bool) {
        self.0.store(is_paused, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl RunLimits {
    pub(super) fn new(deadline: Option<Instant>, events: Option<u64>) -> Self {
        Self { deadline, events, moves: events, ..Self::default() }
    }

    /// Returns whether the run has used up its time or its events.
    pub(super) fn are_reached(&self) -> bool {
        self.events == Some(0) || self.deadline.is_some_and(|deadline| clock::now() >= deadline)
    }

    /// Returns whether the deadline passed more than `time` ago.
    pub(super) fn is_overdue_by(&self, time: Duration) -> bool {
        self.deadline.is_some_and(|deadline| clock::since(deadline) > time)
    }

    /// Returns the number of rows that the run may still claim.
    pub(super) fn claimable(&self) -> usize {
        self.allowance(self.events)
    }

    /// Returns the number of rows that the run may still move from sources.
    pub(super) fn movable(&self) -> usize {
        self.allowance(self.events.min(self.moves))
    }

    fn allowance(&self, left: Option<u64>) -> usize {
        if self.are_reached() {
            return 0;
        }
        left.and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX)
    }

    pub(super) fn claimed(&mut self, rows: usize) {
        self.events = self.events.map(|left| left.saturating_sub(rows as u64));
    }

    /// Adds `events` back to the limit. They were claimed but will be claimed again, and should count against the limit
    /// only once.
    pub(super) fn refund(&mut self, events: u64) {
        self.events = self.events.map(|left| left.saturating_add(events));
    }

    pub(super) fn moved(&mut self, rows: u64) {
        self.moves = self.moves.map(|left| left.saturating_sub(rows));
    }

    /// Records that nothing is due in the outbox. Further events can then only come from sources, so the limit on
    /// events is lowered to the number of rows that may still be moved from there.
    pub(super) fn outbox_is_drained(&mut self) {
        self.events = self.events.min(self.moves);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_events_use_up_the_event_limit_of_a_run_unless_they_are_given_back() {
        let mut limits = RunLimits::new(None, Some(700));
        assert_eq!((limits.claimable(), limits.are_reached()), (700, false));
        limits.claimed(500);
        assert_eq!(limits.claimable(), 200);
        limits.refund(10);
        assert_eq!(limits.claimable(), 210);
        limits.claimed(210);
        assert_eq!((limits.claimable(), limits.are_reached()), (0, true));
    }

    #[test]
    fn nothing_is_claimable_after_the_deadline() {
        let second = Duration::from_secs(1);
        let early = RunLimits::new(Some(clock::now() + 3600 * second), None);
        assert!(!early.are_reached() && !early.is_overdue_by(Duration::ZERO));
        let late = RunLimits::new(Some(clock::now() - 2 * second), None);
        assert!(late.claimable() == 0 && late.is_overdue_by(second) && !late.is_overdue_by(3600 * second));
    }
}
