//! Two signals that any thread can send to a relay: the request to stop, and the nudge, which only ends the wait for
//! the next poll.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// A shared signal that asks a relay to stop. Any thread can request the stop on a clone, and a request cannot be
/// withdrawn.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    shared: Arc<(Mutex<StopFlags>, Condvar)>,
}

#[derive(Debug, Default)]
struct StopFlags {
    stop: bool,
    /// True while a request to poll the table at once is pending. [`Stop::nudge`] sets the flag, and
    /// [`Stop::wait_for_nudge`] clears it.
    nudge: bool,
}

impl Stop {
    /// Creates a signal on which no stop has been requested yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requests the stop, and wakes every thread that waits on this signal.
    pub fn request(&self) {
        self.flags().stop = true;
        self.shared.1.notify_all();
    }

    /// Returns whether the stop has been requested.
    pub fn requested(&self) -> bool {
        self.flags().stop
    }

    /// Waits until the stop is requested or `deadline` passes. Returns whether the stop has been requested.
    pub fn wait_until(&self, deadline: Instant) -> bool {
        self.wait(deadline, false);
        self.requested()
    }

    /// Makes the relay that waits on this signal poll the table now. A busy relay polls as soon as it has finished its
    /// current work.
    pub fn nudge(&self) {
        self.flags().nudge = true;
        self.shared.1.notify_all();
    }

    /// Returns whether [`Stop::nudge`] has asked for an immediate poll. The request stays pending.
    pub(super) fn nudged(&self) -> bool {
        self.flags().nudge
    }

    /// Waits until [`Stop::nudge`] or [`Stop::request`] is called, or until `deadline`. Returns true if there was a
    /// nudge. Each nudge ends only one wait.
    pub fn wait_for_nudge(&self, deadline: Instant) -> bool {
        self.wait(deadline, true)
    }

    fn wait(&self, deadline: Instant, ends_on_nudge: bool) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        let waits = |flags: &mut StopFlags| !(flags.stop || ends_on_nudge && flags.nudge);
        let waited = self.shared.1.wait_timeout_while(self.flags(), left, waits);
        let (mut flags, _) = waited.unwrap_or_else(PoisonError::into_inner);
        ends_on_nudge && std::mem::take(&mut flags.nudge)
    }

    fn flags(&self) -> MutexGuard<'_, StopFlags> {
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_nudge_ends_one_wait_and_a_stop_ends_every_wait() {
        let stop = Stop::new();
        let soon = || Instant::now() + Duration::from_millis(1);
        assert!(!stop.wait_for_nudge(soon()));
        stop.nudge();
        assert!(!stop.wait_until(soon()), "a nudge is no stop");
        assert!(stop.wait_for_nudge(soon()));
        assert!(!stop.wait_for_nudge(soon()));
        stop.request();
        assert!(stop.wait_until(soon()) && stop.requested());
    }
}
