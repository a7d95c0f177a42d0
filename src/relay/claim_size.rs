//! Chooses the number of rows in the next claim. Claims start small, and grow until the round trips to the database
//! take only a small part of their time. This file does no I/O.
//!
//! Claims are taken one after another. Whatever its size, each costs two round trips, or three if it has ordering keys.

use std::time::Duration;

use crate::config::Settings;
use crate::event::Tally;

/// A new relay claims at most this many rows until it has written an outcome to the table. If the database's disk is
/// full, no outcome can be written, and every restart sends the same events again. This limit keeps those duplicates
/// few.
pub(super) const FIRST_ROWS: usize = 64;

/// For each outcome that the relay has written to the table so far, its open claims may hold this many rows. The limit
/// grows gradually because a nearly full disk may accept a few updates and then reject all others.
const ROWS_PER_WRITTEN_OUTCOME: usize = 16;

/// The claim size does not shrink below this, nor below `window` times `workers`, which keeps every channel busy. Only
/// a smaller `batch_rows` overrides this minimum.
const ROWS_MIN: usize = 500;

/// A claim should be published within this time, because its rows stay locked and are sent again if the relay dies.
const PUBLISHING_MAX: Duration = Duration::from_millis(250);

/// Claims are sized so that writing their outcomes takes at most this long, even if the table has slow triggers. That
/// leaves a wide margin to the write's timeout of 5 s.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// The measurements of one claim, from which the size of later claims is derived.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClaimTiming {
    /// True if the claim stopped at its limit on rows or bytes, so that more events were probably due.
    pub(super) was_full: bool,
    /// The time that locking and fetching the rows took.
    pub(super) claiming: Duration,
    /// The time from locking the rows until the last event had its outcome.
    pub(super) publishing: Duration,
}

/// Adapts the number of rows in a claim to the speed of both servers.
#[derive(Debug)]
pub(super) struct ClaimSize {
    rows: usize,
    rows_min: usize,
    pub(super) rows_max: usize,
    /// The number of outcomes that this relay has written to the table.
    outcomes_written: usize,
}

impl ClaimSize {
    pub(super) fn new(config: &Settings) -> Self {
        let rows_max = config.batch_rows.max(1);
        let rows_min = config.window.saturating_mul(config.workers).max(ROWS_MIN).min(rows_max);
        Self { rows: rows_min, rows_min, rows_max, outcomes_written: 0 }
    }

    /// Returns the number of rows for the next claim, while the open claims have locked `rows_open` rows.
    pub(super) fn next(&self, rows_open: usize) -> usize {
        let rows_open_max = self.outcomes_written.saturating_mul(ROWS_PER_WRITTEN_OUTCOME).max(FIRST_ROWS);
        self.rows.min(rows_open_max.saturating_sub(rows_open))
    }

    /// Returns to a new relay's size after a claim could not commit, because its size may have been the cause.
    pub(super) fn shrink(&mut self) {
        self.rows = self.rows_min;
        self.outcomes_written = 0;
    }

    /// Adjusts the claim size after a claim has committed. The size grows if the claim reached its limit and spent over
    /// a tenth of its time on the database. The size shrinks if publishing or settling took too long.
    ///
    /// `windows` is the number of unconfirmed messages that all channels together may have. That number grows when the
    /// broker is far away, and a claim should be large enough to use it.
    pub(super) fn adapt(&mut self, tally: &Tally, timing: ClaimTiming, settling: Duration, windows: usize) {
        let written = tally.published + tally.failed + tally.dead + tally.expired + tally.unconfirmed;
        let written = usize::try_from(written).unwrap_or(usize::MAX);
        self.outcomes_written = self.outcomes_written.saturating_add(written);
        if !timing.was_full {
            return;
        }

        let rows_within = |limit: Duration, took: Duration| {
            let rows = u128::from(tally.claimed) * limit.as_micros() / took.as_micros().max(1);
            usize::try_from(rows).unwrap_or(usize::MAX)
        };
        let database = timing.claiming + settling;
        let grown = if database * 9 > timing.publishing { self.rows.saturating_mul(4) } else { self.rows };
        // If the database is slow, let publishing take as long as the database's work on a claim. A smaller claim would
        // be published before the next one is ready, and the broker would sit idle.
        let publishable = rows_within(PUBLISHING_MAX.max(database), timing.publishing);
        let for_broker = grown.min(publishable).max(windows);
        self.rows = for_broker.min(rows_within(SETTLE_MAX, settling)).clamp(self.rows_min, self.rows_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The conditions under which a test's claims run.
    #[derive(Clone, Copy)]
    struct Load {
        was_full: bool,
        /// A claim and a settle each spend this time on round trips to the database.
        round_trips_ms: u64,
        broker_us_per_row: u64,
        trigger_us_per_row: u64,
        windows: usize,
    }

    const NEAR: Load =
        Load { was_full: true, round_trips_ms: 0, broker_us_per_row: 100, trigger_us_per_row: 0, windows: 0 };
    const FAR_DATABASE: Load = Load { round_trips_ms: 40, ..NEAR };
    const FAR_BROKER: Load = Load { broker_us_per_row: 500, windows: 1500, ..NEAR };

    fn up_to(batch_rows: usize) -> ClaimSize {
        let mut config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        config.batch_rows = batch_rows;
        ClaimSize::new(&config)
    }

    /// Returns the sizes of four claims in a row.
    fn sizes(size: &mut ClaimSize, load: Load) -> [u64; 4] {
        [(); 4].map(|()| {
            let rows = size.next(0) as u64;
            let claiming = Duration::from_millis(load.round_trips_ms);
            let publishing = Duration::from_micros(rows * load.broker_us_per_row);
            let settling = claiming + Duration::from_micros(rows * load.trigger_us_per_row);
            let tally = Tally { claimed: rows, published: rows, ..Tally::default() };
            let timing = ClaimTiming { was_full: load.was_full, claiming, publishing };
            size.adapt(&tally, timing, settling, load.windows);
            rows
        })
    }

    #[test]
    fn claims_grow_only_with_a_backlog_a_distant_server_and_fast_updates() {
        for (name, batch_rows, load, expected) in [
            ("near", 2000, NEAR, [64, 512, 512, 512]),
            ("no backlog", 2000, Load { was_full: false, ..FAR_DATABASE }, [64, 512, 512, 512]),
            ("a small batch_rows", 100, FAR_DATABASE, [64, 100, 100, 100]),
            ("a slow trigger", 2000, Load { trigger_us_per_row: 5000, ..FAR_DATABASE }, [64, 512, 512, 512]),
            ("a far broker", 2000, FAR_BROKER, [64, 1024, 1500, 1500]),
            (
                "and a slow trigger",
                2000,
                Load { trigger_us_per_row: 5000, ..FAR_BROKER },
                [64, 512, 512, 512],
            ),
        ] {
            assert_eq!(sizes(&mut up_to(batch_rows), load), expected, "{name}");
        }
    }

    #[test]
    fn claims_for_a_far_database_shrink_when_the_broker_slows_down() {
        let mut size = up_to(2000);
        assert_eq!(sizes(&mut size, FAR_DATABASE), [64, 1024, 2000, 2000]);
        assert_eq!(
            sizes(&mut size, Load { broker_us_per_row: 250, ..FAR_DATABASE }),
            [2000, 1000, 1000, 1000]
        );
    }

    #[test]
    fn claims_stay_small_until_the_first_outcome_has_been_written_to_the_table() {
        assert_eq!([0, 60, 64].map(|rows_open| up_to(2000).next(rows_open)), [64, 4, 0]);
    }

    #[test]
    fn claims_shrink_after_a_failed_commit_and_then_grow_again() {
        let mut size = up_to(2000);
        sizes(&mut size, FAR_DATABASE);
        size.shrink();
        assert_eq!(sizes(&mut size, FAR_DATABASE), [64, 1024, 2000, 2000]);
    }
}
