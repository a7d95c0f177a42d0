//! How many unconfirmed messages a channel may have. Far from the broker most of them are on the wire, so it takes more to
//! keep the broker busy. Pure.

use std::time::Duration;

use crate::config::Settings;

/// A window does not grow beyond this. It bounds the duplicates after a closed channel.
const GROWN_MAX: usize = 2000;

/// It grows by so many messages for each quick confirm, and shrinks by one for each slow one.
const GROWTH_STEP: usize = 4;

/// Below this round trip the window stays as it is.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(3);

/// A confirm that takes more round trips than this has mostly waited in the broker. A larger window would not help.
const ROUND_TRIPS_MAX: u32 = 8;

pub(super) struct Window {
    pub(super) size: usize,
    size_min: usize,
    size_max: usize,
    /// The broker's fastest answer on this connection.
    round_trip: Duration,
}

impl Window {
    pub(super) fn new(config: &Settings) -> Self {
        // A host's `Config` does not tell whether a field was set.
        let is_fixed = config.is_window_given || config.window != Settings::defaults().window;
        let size_max = if is_fixed { config.window } else { GROWN_MAX };
        Self { size: config.window, size_min: config.window, size_max, round_trip: Duration::MAX }
    }

    /// The broker has answered a request after this time.
    pub(super) fn answered(&mut self, took: Duration) {
        self.round_trip = self.round_trip.min(took);
    }

    /// A message was confirmed after this time.
    pub(super) fn confirmed(&mut self, took: Duration) {
        self.answered(took);
        let is_round_trip_the_limit =
            self.round_trip >= NEAR_ROUND_TRIP && took <= self.round_trip * ROUND_TRIPS_MAX;
        let size = if is_round_trip_the_limit {
            self.size.saturating_add(GROWTH_STEP)
        } else {
            self.size.saturating_sub(1)
        };
        self.size = size.min(self.size_max).max(self.size_min);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size after each run of 3,000 confirms, given as their time in milliseconds.
    fn sizes(config: &Settings, round_trip_ms: u64, runs: &[u64]) -> Vec<usize> {
        let mut window = Window::new(config);
        window.answered(Duration::from_millis(round_trip_ms));
        let run = |&took: &u64| {
            (0..3000).for_each(|_| window.confirmed(Duration::from_millis(took)));
            window.size
        };
        runs.iter().map(run).collect()
    }

    #[test]
    fn a_window_grows_only_while_the_round_trip_is_the_limit() {
        let config = Settings::defaults();
        assert_eq!(sizes(&config, 1, &[2, 50]), [256, 256], "near");
        assert_eq!(sizes(&config, 20, &[500, 25]), [256, 2000], "far, and the broker speeds up");
        assert_eq!(sizes(&config, 20, &[25, 500]), [2000, 256], "the broker slows down");
        assert_eq!(sizes(&config, 20, &[1, 5]), [256, 256], "only the first answer was slow");
    }

    #[test]
    fn a_window_that_is_set_stays() {
        for (window, is_window_given) in [(256, true), (10, false), (5000, false)] {
            let config = Settings { window, is_window_given, ..Settings::defaults() };
            assert_eq!(sizes(&config, 20, &[25, 500]), [window; 2]);
        }
    }
}
