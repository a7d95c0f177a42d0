//! Chooses the sizes of a table's next batch and list, from the time that the earlier ones took. This file does no I/O.

use std::time::Duration;

/// A table's first batch is small, because its expressions or triggers may be slow. Each later batch may have `GROWTH`
/// times as many rows as the one before.
pub(super) const FIRST_ROWS: usize = 128;
const GROWTH: usize = 4;

/// Batches are sized to take only this long, because a migration has to wait for their locks. If the query that lists
/// the rows is slow, a batch may take `LIST_FACTOR` times as long as that query.
const BATCH_TIME: Duration = Duration::from_millis(150);
const LIST_FACTOR: u32 = 4;

/// A batch of up to `FIRST_ROWS` rows may take this long. Its time may be a fixed cost, such as a slow commit, which
/// fewer rows would not lower.
const SMALL_BATCH_TIME: Duration = Duration::from_secs(5);

pub(super) struct BatchSize {
    pub(super) rows: usize,
    /// The next turn lists at most this many rows.
    pub(super) listed_max: usize,
    /// This is true if the next batch should be moved step by step. The last batch met a problem, so moving in one
    /// statement would probably fail again.
    pub(super) is_step_by_step: bool,
}

impl Default for BatchSize {
    fn default() -> Self {
        Self { rows: FIRST_ROWS, listed_max: usize::MAX, is_step_by_step: false }
    }
}

/// Returns how long a batch should take. `listing` is the time that the turn needed to list its pending rows.
pub(super) fn batch_time(listing: Duration) -> Duration {
    BATCH_TIME.max(listing * LIST_FACTOR)
}

impl BatchSize {
    /// Shortens the next list after one of `rows` rows has timed out. Returns false if that list was short already. The
    /// limit is then forgotten, because the server may have chosen a worse plan for so few rows.
    pub(super) fn shorten_list(&mut self, rows: usize) -> bool {
        let was_long = rows > FIRST_ROWS;
        self.listed_max = if was_long { FIRST_ROWS } else { usize::MAX };
        was_long
    }

    /// Doubles the next list after one that has worked, because a timeout may have had another cause than the length.
    pub(super) fn lengthen_list(&mut self) {
        self.listed_max = self.listed_max.saturating_mul(2);
    }

    /// Adjusts the size after a batch of `rows` rows took the time `took`. A batch that was quick only because few rows
    /// were pending does not change the size.
    pub(super) fn adapt(&mut self, rows: usize, took: Duration, time_max: Duration) {
        let rows_within = |time: Duration| {
            usize::try_from(rows as u128 * time.as_micros() / took.as_micros().max(1)).unwrap_or(usize::MAX)
        };
        if rows >= self.rows || took > time_max {
            let fitting = rows_within(time_max).max(rows_within(SMALL_BATCH_TIME).min(FIRST_ROWS));
            self.rows = fitting.min(rows * GROWTH).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_shrink_for_slow_rows_but_not_for_a_slow_commit() {
        for (name, commit_ms, row_us, expected) in [
            ("quick", 0, 50, [512, 2048, 3000]),
            ("a slow commit", 400, 50, [128, 128, 128]),
            ("a slow trigger", 0, 100_000, [50, 50, 50]),
        ] {
            let mut size = BatchSize::default();
            let sizes = [(); 3].map(|()| {
                let took =
                    Duration::from_millis(commit_ms) + Duration::from_micros(row_us * size.rows as u64);
                size.adapt(size.rows, took, BATCH_TIME);
                size.rows
            });
            assert_eq!(sizes, expected, "{name}");
        }
    }

    #[test]
    fn lists_that_keep_timing_out_are_short_and_long_in_turn() {
        let mut size = BatchSize::default();
        for expected in [5000, FIRST_ROWS, 5000, FIRST_ROWS] {
            let requested = size.listed_max.min(5000);
            assert_eq!(requested, expected);
            assert_eq!(size.shorten_list(requested), requested == 5000);
        }
    }
}
