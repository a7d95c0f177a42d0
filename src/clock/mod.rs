//! The clock that claims and drains go by: the machine's own, and in tests what a simulation says that it is.

mod throttle;

use std::time::{Duration, Instant};

pub(crate) use throttle::Throttle;

/// Now.
pub(crate) fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = crate::testing::simulated::now() {
        return now;
    }
    Instant::now()
}

/// How long ago that was.
pub(crate) fn since(moment: Instant) -> Duration {
    now().saturating_duration_since(moment)
}

/// As good as never, and within what the clock can hold.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The moment at which `time` is over, however long someone is willing to wait.
pub(crate) fn after(time: Duration) -> Instant {
    now() + time.min(NEVER)
}
