//! How many rows may be claimed: few at first, then as many as fit the distance to the database, within the bounds of a run.

use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::event::Tally;

/// Most rows in flight before the table has taken an outcome. If its disk is full, each new process sends these again.
pub(super) const FIRST_ROWS: usize = 64;

/// Rows in flight for each outcome that was written. A full disk may still have room for a few.
const GROWTH: usize = 16;

/// Claims do not shrink below this, nor below what fills all windows.
const ROWS_MIN: usize = 500;

/// A claim should be published within this time: its rows stay locked, and are sent again if the relay dies.
const FLIGHT_MAX: Duration = Duration::from_millis(250);

/// A settle should stay far below its limit of 5 s, also with slow triggers.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// How a claim went, up to its settle.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// Whether a bound stopped it, so that more was due.
    pub(super) was_full: bool,
    /// The time to take it, and the time from there to its last outcome.
    pub(super) claim: Duration,
    pub(super) flight: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The size of the next claim, and its range.
    size: usize,
    size_min: usize,
    size_max: usize,
    /// How many events fill the windows, which grow far from the broker.
    pub(super) windows: usize,
    /// Nothing is claimed from then on.
    until: Option<Instant>,
    /// How many events may still be claimed.
    events: Option<u64>,
    /// How many rows of sources may still be moved.
    moves: Option<u64>,
    /// Whether one of the sessions is moving them now.
    pub(super) lends_session: bool,
    in_flight: usize,
    /// Outcomes that the table has taken from this relay.
    written: usize,
    /// Stage 1 sends only what it is asked for. It claims that at full size, and after its last settle has ended.
    pub(super) on_request: bool,
}

impl Budget {
    pub(super) fn new(config: &Settings) -> Self {
        let size_max = config.batch_rows.max(1);
        let size_min = config.window.saturating_mul(config.workers).max(ROWS_MIN).min(size_max);
        Self { size: size_min, size_min, size_max, ..Self::default() }
    }

    /// Sets the bounds of a run.
    pub(super) fn bound(&mut self, until: Option<Instant>, events: Option<u64>) {
        (self.until, self.events, self.moves) = (until, events, events);
    }

    pub(super) fn movable(&self) -> usize {
        let left = self.events.min(self.moves).and_then(|left| usize::try_from(left).ok());
        if self.is_spent() { 0 } else { left.unwrap_or(usize::MAX) }
    }

    pub(super) fn moved(&mut self, rows: u64) {
        self.moves = self.moves.map(|left| left.saturating_sub(rows));
    }

    /// Nothing is due, so there will be no more events than rows are moved.
    pub(super) fn drained(&mut self) {
        self.events = self.events.min(self.moves);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.events == Some(0) || self.until.is_some_and(|until| clock::now() >= until)
    }

    /// Whether the run's time has been over for longer than this.
    pub(super) fn is_over_by(&self, time: Duration) -> bool {
        self.until.is_some_and(|until| clock::since(until) > time)
    }

    /// How many rows the next claim may take.
    pub(super) fn rows(&self) -> usize {
        let left = self.events.and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
        let trusted = self.written.saturating_mul(GROWTH).max(FIRST_ROWS).saturating_sub(self.in_flight);
        let size = if self.on_request { self.size_max } else { self.size.min(trusted) };
        if self.is_spent() { 0 } else { size.min(left) }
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

    /// A claim is committed. Claims grow while they are full and the database takes over a tenth of their time, and
    /// shrink when they take too long.
    pub(super) fn written(&mut self, tally: &Tally, pace: Pace, settle: Duration) {
        let written = tally.published + tally.failed + tally.dead + tally.expired + tally.unconfirmed;
        self.written = self.written.saturating_add(usize::try_from(written).unwrap_or(usize::MAX));
        if !pace.was_full {
            return;
        }
        let database = pace.claim + settle;
        let wanted = if database * 9 > pace.flight { self.size.saturating_mul(4) } else { self.size };
        let rows_within = |limit: Duration, took: Duration| {
            usize::try_from(u128::from(tally.claimed) * limit.as_micros() / took.as_micros().max(1))
                .unwrap_or(usize::MAX)
        };
        // A flight that is shorter than its round trips would leave the broker idle.
        let flight = wanted.min(rows_within(FLIGHT_MAX.max(database), pace.flight)).max(self.windows);
        self.size = flight.min(rows_within(SETTLE_MAX, settle)).clamp(self.size_min, self.size_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(batch_rows: usize) -> Budget {
        let mut config = Settings::from(crate::config::Config::new("postgres://h/d", "amqp://h").unwrap());
        config.batch_rows = batch_rows;
        Budget::new(&config)
    }

    /// The sizes of claims in a row, where claim and settle take `trips_ms` each, and a row takes so long on top.
    fn sizes(
        budget: &mut Budget,
        was_full: bool,
        trips_ms: u64,
        broker_us: u64,
        trigger_us: u64,
    ) -> [u64; 4] {
        [(); 4].map(|()| {
            let (rows, claim) = (budget.rows() as u64, Duration::from_millis(trips_ms));
            let pace = Pace { was_full, claim, flight: Duration::from_micros(rows * broker_us) };
            let tally = Tally { claimed: rows, published: rows, ..Tally::default() };
            budget.written(&tally, pace, claim + Duration::from_micros(rows * trigger_us));
            rows
        })
    }

    #[test]
    fn claims_fit_the_distance() {
        assert_eq!(sizes(&mut budget(2000), true, 0, 100, 0), [64, 512, 512, 512], "near");
        assert_eq!(sizes(&mut budget(2000), false, 40, 100, 0), [64, 512, 512, 512], "no backlog");
        assert_eq!(sizes(&mut budget(100), true, 40, 100, 0), [64, 100, 100, 100], "a bound");
        assert_eq!(sizes(&mut budget(2000), true, 40, 100, 5000), [64, 512, 512, 512], "a slow trigger");
        let far_broker = || Budget { windows: 1500, ..budget(2000) };
        assert_eq!(sizes(&mut far_broker(), true, 0, 500, 0), [64, 1024, 1500, 1500], "a far broker");
        assert_eq!(sizes(&mut far_broker(), true, 0, 500, 5000), [64, 512, 512, 512], "and a slow trigger");
        let mut far = budget(2000);
        assert_eq!(sizes(&mut far, true, 40, 100, 0), [64, 1024, 2000, 2000], "far");
        assert_eq!(sizes(&mut far, true, 40, 250, 0), [2000, 1000, 1000, 1000], "the broker slows down");
    }

    #[test]
    fn few_rows_are_in_flight_until_the_table_has_taken_an_outcome() {
        let mut budget = budget(2000);
        budget.claimed(60);
        assert_eq!(budget.rows(), 4);
        budget.ended(60, 60);
        assert_eq!(budget.rows(), 64);
    }

    #[test]
    fn events_are_counted_down_to_nothing() {
        let mut budget = Budget { events: Some(700), on_request: true, ..budget(500) };
        assert_eq!((budget.rows(), budget.is_spent()), (500, false));
        budget.claimed(500);
        assert_eq!(budget.rows(), 200);
        budget.ended(500, 490);
        assert_eq!(budget.rows(), 210);
        budget.claimed(210);
        assert_eq!((budget.rows(), budget.is_spent()), (0, true));
    }

    #[test]
    fn time_ends_it_too() {
        let (mut budget, second) = (budget(500), Duration::from_secs(1));
        budget.bound(Some(clock::now() + 3600 * second), None);
        assert!(!budget.is_spent() && !budget.is_over_by(Duration::ZERO));
        budget.bound(Some(clock::now() - 2 * second), None);
        assert!(budget.rows() == 0 && budget.is_over_by(second) && !budget.is_over_by(3600 * second));
    }
}
