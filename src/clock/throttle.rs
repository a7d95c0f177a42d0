//! Limits the share of time that a repeated background task takes, however slow the database is.

use std::time::{Duration, Instant};

/// A throttle makes a task pause after each run, for a multiple of the time that the run took.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Throttle {
    factor: u32,
    pause_min: Duration,
    /// The earliest time of the next run. This is `None` until the task has run once.
    next_run: Option<Instant>,
}

impl Throttle {
    /// Each pause lasts `factor` times as long as the run before it, and at least `pause_min`.
    pub(crate) const fn new(factor: u32, pause_min: Duration) -> Self {
        Self { factor, pause_min, next_run: None }
    }

    /// Returns the pause that follows a run of this duration.
    pub(crate) fn pause_after(&self, took: Duration) -> Duration {
        took.saturating_mul(self.factor).max(self.pause_min)
    }

    /// Records a run that has just ended, and starts its pause.
    pub(crate) fn ran(&mut self, took: Duration) {
        self.next_run = Some(super::after(self.pause_after(took)));
    }

    /// Returns whether the task may run now.
    pub(crate) fn is_due(&self) -> bool {
        self.next_run.is_none_or(|at| super::now() >= at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::simulated::set_clock;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_throttled_task_pauses_in_proportion_to_its_run_time_but_at_least_for_the_minimum() {
        for (took, pause) in [(SECOND, 10 * SECOND), (Duration::ZERO, 2 * SECOND)] {
            let (start, mut throttle) = (Instant::now(), Throttle::new(10, 2 * SECOND));
            set_clock(Some(start));
            assert!(throttle.is_due());
            throttle.ran(took);
            set_clock(Some(start + pause - SECOND));
            assert!(!throttle.is_due());
            set_clock(Some(start + pause));
            assert!(throttle.is_due());
        }
    }
}
