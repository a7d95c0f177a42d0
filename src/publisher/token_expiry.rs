//! Computes when to replace a connection whose login token expires. This file does no I/O and reads no clock.

use std::time::{Duration, Instant};

/// The shortest pause between two attempts to renew a connection. Token tools hand out a cached token until shortly
/// before it expires, so an immediate retry would only get the same token.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How often to check whether the replacement connection has finished opening.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenExpiry {
    /// The time of the next attempt to replace the connection.
    pub(crate) renew_at: Instant,
    /// The time at which the token expires.
    pub(crate) ends: Instant,
}

impl TokenExpiry {
    /// Schedules the replacement of the connection after two thirds of the token's remaining life. The last third
    /// leaves time for the relay to finish the events that it is publishing, and to try again if connecting fails.
    pub(super) fn new(now: Instant, expires: Instant) -> Self {
        let left = expires.saturating_duration_since(now).max(PAUSE_MIN);
        Self { renew_at: now + (left / 3 * 2).max(PAUSE_MIN), ends: now + left }
    }

    /// Schedules another check soon, because the replacement connection is still being opened.
    pub(crate) fn check_again(&mut self, now: Instant) {
        self.renew_at = self.ends.min(now + CHECK_INTERVAL);
    }

    /// Schedules the next attempt after a third of the remaining time, because the connection could not be replaced
    /// now.
    pub(crate) fn postpone(&mut self, now: Instant) {
        let pause = (self.ends.saturating_duration_since(now) / 3).max(PAUSE_MIN);
        self.renew_at = self.ends.min(now + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_attempts_get_more_frequent_towards_expiry_but_stay_a_second_apart() {
        let now = Instant::now();
        let (mut token_expiry, mut tries) =
            (TokenExpiry::new(now, now + Duration::from_secs(27)), Vec::new());
        while token_expiry.renew_at < token_expiry.ends {
            tries.push((token_expiry.renew_at - now).as_secs());
            token_expiry.postpone(token_expiry.renew_at);
        }
        assert_eq!(tries, [18, 21, 23, 24, 25, 26]);
        assert_eq!(TokenExpiry::new(now, now).renew_at, now + PAUSE_MIN);
    }
}
