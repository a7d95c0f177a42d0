//! Provides the clock that claims and drains use. It is the machine's monotonic clock, unless a test has set a
//! simulated time.

mod throttle;

use std::time::{Duration, Instant};

pub(crate) use throttle::Throttle;

/// The result of some work, and the time that the work took.
pub(crate) struct Timed<T> {
    pub(crate) value: T,
    pub(crate) took: Duration,
}

/// Returns the current time.
pub(crate) fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = crate::testing::simulated::now() {
        return now;
    }
    Instant::now()
}

/// Returns the time that has passed since `moment`, or zero if `moment` is in the future.
pub(crate) fn since(moment: Instant) -> Duration {
    now().saturating_duration_since(moment)
}

/// The longest wait, 100 years. It is endless in practice, but adding it to an `Instant` does not overflow.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Returns the deadline that is `time` from now. A very long `time` is capped, so that the sum cannot overflow.
pub(crate) fn after(time: Duration) -> Instant {
    now() + time.min(NEVER)
}
