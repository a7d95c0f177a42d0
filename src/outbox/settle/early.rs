//! Remembers the attempts from the beginning of a drain, on a table that rounds `last_retried_at`.
//!
//! A drain tries each event once, and `last_retried_at` shows which events it has tried. But a column such as
//! `timestamp(0)` stores the same time for the last attempts of one drain and the first attempts of the next.
//! `sql/due.sql` counts all of those events as due, so that none is missed. The relay therefore remembers which of them
//! the current drain has tried, and excludes these rows from its claims by id.

use std::time::{Duration, Instant};

use crate::policy::Settlement;

/// The rows that one settle has marked as FAILED or unconfirmed, and the time of that settle.
pub(in crate::outbox) struct Attempts {
    pub(in crate::outbox) rows: Vec<i64>,
    settle_began: Instant,
    /// The smallest step between two values of `last_retried_at`, such as one second for `timestamp(0)`.
    resolution: Duration,
}

impl Attempts {
    /// Returns the attempts among `settlements`, or `None` if there are none or the table stores their exact time.
    pub(super) fn of(settlements: &[(i64, Settlement)], rounding: Duration) -> Option<Self> {
        if rounding.is_zero() {
            return None;
        }
        let rows: Vec<i64> = settlements
            .iter()
            .filter(|(_, outcome)| {
                matches!(outcome, Settlement::Failed { .. } | Settlement::Unconfirmed { .. })
            })
            .map(|(row, _)| *row)
            .collect();
        (!rows.is_empty()).then(|| Self { rows, settle_began: Instant::now(), resolution: 2 * rounding })
    }

    /// Returns whether the attempts were made so soon after `drain_began` that their rounded `last_retried_at` may not
    /// show that they belong to this drain.
    pub(in crate::outbox) fn are_early_in(&self, drain_began: Instant) -> bool {
        (drain_began..=drain_began + self.resolution).contains(&self.settle_began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A later drain has to try these events again, and the table itself shows the attempts of a drain's later seconds.
    #[test]
    fn attempts_are_early_only_in_a_drain_that_began_shortly_before_them() {
        let unconfirmed = Settlement::Unconfirmed { backoff: None, reason: String::new() };
        let attempts = Attempts::of(&[(1, unconfirmed), (2, Settlement::Released)], SECOND / 2).unwrap();
        assert_eq!(attempts.rows, [1]);

        let settle = attempts.settle_began;
        for (drain_began, expected) in
            [(settle - 2 * SECOND, false), (settle - SECOND, true), (settle, true), (settle + SECOND, false)]
        {
            assert_eq!(attempts.are_early_in(drain_began), expected);
        }
    }
}
