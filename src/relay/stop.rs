//! The request to end, which any thread may make and the relay waits on; and the nudge, which only wakes it.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// A shared request to stop, which any thread makes on a clone. Once made, it stays made.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    shared: Arc<(Mutex<StopFlags>, Condvar)>,
}

#[derive(Debug, Default)]
struct StopFlags {
    stop: bool,
    /// Forgotten once it was heard.
    nudge: bool,
}

impl Stop {
    /// A request that nobody has made yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the request.
    pub fn request(&self) {
        self.flags().stop = true;
        self.shared.1.notify_all();
    }

    /// Whether it was made.
    pub fn requested(&self) -> bool {
        self.flags().stop
    }

    /// Waits until it is made, at most until `deadline`; whether it was made.
    pub fn wait_until(&self, deadline: Instant) -> bool {
        self.wait(deadline, false);
        self.requested()
    }

    /// Makes the relay that waits on this look at the table now, or as soon as it has done with what it is doing.
    pub fn nudge(&self) {
        self.flags().nudge = true;
        self.shared.1.notify_all();
    }

    /// Whether there was a nudge that nobody has waited for yet.
    pub(super) fn nudged(&self) -> bool {
        self.flags().nudge
    }

    /// Waits for either, at most until `deadline`; whether there was a nudge, which is forgotten then.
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
