//! Decides how many unconfirmed messages a channel may have. When the broker is far away, most unconfirmed messages
//! are still in the network, so a larger window is needed to keep the broker busy. This file does no I/O.

use std::time::Duration;

use crate::config::Settings;

/// A channel's window (its limit on unconfirmed messages) never grows beyond this size. When a channel closes, its
/// unconfirmed messages are sent again, so this also limits the number of duplicates.
const GROWN_MAX: usize = 2000;

/// The limit on unconfirmed messages grows by this much for each confirm that arrives within `ROUND_TRIPS_MAX` round
/// trips. It shrinks by one for each slower confirm.
const GROWTH_STEP: usize = 4;

/// A broker whose round trip is shorter than this counts as near. Few messages are then in the network at a time, so
/// the limit on unconfirmed messages is not raised.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(3);

/// A confirm that takes more than this many round trips has mostly waited inside the broker. The broker is then the
/// bottleneck, and sending more messages at once would not help.
const ROUND_TRIPS_MAX: u32 = 8;

pub(super) struct Window {
    pub(super) size: usize,
    size_min: usize,
    size_max: usize,
    /// The round trip to the broker, estimated as its fastest answer on this connection.
    round_trip: Duration,
}

impl Window {
    pub(super) fn new(config: &Settings) -> Self {
        // A window size that the user has chosen must not grow.
        let size_max = if config.is_window_given { config.window } else { GROWN_MAX };
        Self { size: config.window, size_min: config.window, size_max, round_trip: Duration::MAX }
    }

    /// Updates the estimate of the round trip with a request that the broker answered after `took`.
    pub(super) fn answered(&mut self, took: Duration) {
        self.round_trip = self.round_trip.min(took);
    }

    /// Grows or shrinks the window for a message that the broker confirmed after `took`.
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

    /// Feeds the window 3,000 confirms for each entry of `runs`, which gives their latency in milliseconds. Returns the
    /// window's size after each entry.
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
    fn the_window_grows_only_while_network_latency_is_the_bottleneck() {
        let config = Settings::defaults();
        assert_eq!(sizes(&config, 1, &[2, 50]), [256, 256], "near");
        assert_eq!(sizes(&config, 20, &[500, 25]), [256, 2000], "far, and the broker speeds up");
        assert_eq!(sizes(&config, 20, &[25, 500]), [2000, 256], "the broker slows down");
        assert_eq!(sizes(&config, 20, &[1, 5]), [256, 256], "only the first answer was slow");
    }

    #[test]
    fn a_window_size_that_the_user_has_set_never_changes() {
        for window in [256, 10, 5000] {
            let config = Settings { window, is_window_given: true, ..Settings::defaults() };
            assert_eq!(sizes(&config, 20, &[25, 500]), [window; 2]);
        }
    }
}
