//! How many rows may be claimed: within the bounds of a run, and few at first.

use std::time::{Duration, Instant};

use crate::clock;
use crate::event::Tally;

/// Most rows in flight before the table has taken an outcome. If its disk is full, each new process sends these again.
const FIRST_ROWS: usize = 64;

/// Each outcome that the table has taken allows so many rows in flight. A full disk may still have room for a few.
const GROWTH: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Nothing is claimed from then on.
    until: Option<Instant>,
    /// How many events may still be claimed.
    events: Option<u64>,
    in_flight: usize,
    /// Outcomes that the table has taken from this relay.
    written: usize,
    /// Stage 1 sends only what it is asked for, and does not come back to it.
    pub(super) starts_at_full_size: bool,
}

impl Budget {
    /// Sets the bounds of a run.
    pub(super) fn bound(&mut self, until: Option<Instant>, events: Option<u64>) {
        (self.until, self.events) = (until, events);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.events == Some(0) || self.until.is_some_and(|until| clock::now() >= until)
    }

    /// Whether the run's time has been over for longer than this.
    pub(super) fn is_over_by(&self, time: Duration) -> bool {
        self.until.is_some_and(|until| clock::since(until) > time)
    }

    /// Whether the table has yet to take an outcome.
    pub(super) fn is_unproven(&self) -> bool {
        self.written == 0
    }

    /// How many rows the next claim may take.
    pub(super) fn rows(&self, batch_rows: usize) -> usize {
        let left = self.events.and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
        let trusted = match self.starts_at_full_size {
            true => usize::MAX,
            false => self.written.saturating_mul(GROWTH).max(FIRST_ROWS).saturating_sub(self.in_flight),
        };
        if self.is_spent() { 0 } else { batch_rows.max(1).min(left).min(trusted) }
    }

    pub(super) fn claimed(&mut self, rows: usize) {
        self.in_flight += rows;
        self.events = self.events.map(|left| left.saturating_sub(rows as u64));
    }

    /// A claim has ended. Its rows that were not decided do not count.
    pub(super) fn ended(&mut self, rows: usize, decided: usize) {
        self.in_flight = self.in_flight.saturating_sub(rows);
        self.refund(rows.saturating_sub(decided) as u64);
    }

    /// These events will be claimed once more, and count then.
    pub(super) fn refund(&mut self, events: u64) {
        self.events = self.events.map(|left| left.saturating_add(events));
    }

    pub(super) fn written(&mut self, tally: &Tally) {
        let written = tally.published + tally.failed + tally.dead + tally.expired + tally.unconfirmed;
        self.written = self.written.saturating_add(usize::try_from(written).unwrap_or(usize::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_counted_down_to_nothing() {
        let mut budget = Budget { events: Some(700), starts_at_full_size: true, ..Budget::default() };
        assert_eq!((budget.rows(500), budget.is_spent()), (500, false));
        budget.claimed(500);
        assert_eq!(budget.rows(500), 200);
        budget.ended(500, 490);
        assert_eq!(budget.rows(500), 210);
        budget.claimed(210);
        assert_eq!((budget.rows(500), budget.is_spent()), (0, true));
    }

    #[test]
    fn time_ends_it_too() {
        let (mut budget, second) = (Budget::default(), Duration::from_secs(1));
        budget.bound(Some(clock::now() + 3600 * second), None);
        assert!(!budget.is_spent() && !budget.is_over_by(Duration::ZERO));
        budget.bound(Some(clock::now() - 2 * second), None);
        assert!(budget.rows(500) == 0 && budget.is_over_by(second) && !budget.is_over_by(3600 * second));
    }

    #[test]
    fn claims_grow_with_what_the_table_has_taken() {
        let mut budget = Budget::default();
        for (rows, published) in [(64, 0), (64, 64), (256, 256)] {
            assert_eq!(budget.rows(500), rows);
            budget.claimed(rows);
            assert_eq!(budget.rows(500), 0);
            budget.ended(rows, rows);
            budget.written(&Tally { published, ..Tally::default() });
        }
        assert_eq!(budget.rows(500), 500);
    }
}
