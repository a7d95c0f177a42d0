//! Two signals that any thread can send to a relay: the request to stop, and the nudge, which only ends the wait for
//! the next poll.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// A shared signal that asks a relay to stop. Any thread can request the stop on a clone, and a request cannot be
/// withdrawn. Several relays may share one signal.
#[derive(Debug, Default)]
pub struct Stop {
    shared: Arc<(Mutex<StopFlags>, Condvar)>,
    /// A nudge is pending for this clone while this count is below `StopFlags::nudges`. It changes only under the
    /// mutex.
    taken: Arc<AtomicI64>,
}

#[derive(Debug, Default)]
struct StopFlags {
    stop: bool,
    /// The number of calls of [`Stop::nudge`].
    nudges: i64,
    /// How many of those nudges have ended a wait on any clone. A new clone gets only the later ones.
    taken: i64,
}

impl Clone for Stop {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), taken: Arc::new(self.flags().taken.into()) }
    }
}

impl Stop {
    /// Creates a signal on which no stop has been requested yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requests the stop, and wakes every thread that waits on this signal.
    pub fn request(&self) {
        self.flags().stop = true;
        self.condvar().notify_all();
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

    /// Makes each relay that waits on this signal poll its table now. A busy relay polls as soon as it has finished its
    /// current work. After an error, a relay may take 5 s to react.
    pub fn nudge(&self) {
        self.flags().nudges += 1;
        self.condvar().notify_all();
    }

    /// Nudges only this clone, so that a commit to one table does not make the relays of other tables poll.
    pub(super) fn nudge_alone(&self) {
        let _flags = self.flags();
        self.taken.fetch_sub(1, Relaxed);
        self.condvar().notify_all();
    }

    /// Returns a handle that counts as this same clone, for another thread of the same relay.
    pub(super) fn alias(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), taken: Arc::clone(&self.taken) }
    }

    /// Returns whether [`Stop::nudge`] has asked for an immediate poll. The request stays pending.
    pub(super) fn nudged(&self) -> bool {
        self.flags().nudges > self.taken.load(Relaxed)
    }

    /// Waits until [`Stop::nudge`] or [`Stop::request`] is called, or until `deadline`. Returns true if there was a
    /// nudge. A nudge ends one wait on each clone, so give each of your loops its own clone. Several nudges before a
    /// wait count as one.
    pub fn wait_for_nudge(&self, deadline: Instant) -> bool {
        self.wait(deadline, true)
    }

    /// Returns whether a nudge has ended the wait.
    pub(super) fn wait(&self, deadline: Instant, ends_on_nudge: bool) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        let waits = |flags: &mut StopFlags| {
            let is_nudged = flags.nudges > self.taken.load(Relaxed);
            let is_over = flags.stop || (ends_on_nudge && is_nudged);
            !is_over
        };
        let waited = self.condvar().wait_timeout_while(self.flags(), left, waits);
        let (mut flags, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if !ends_on_nudge {
            return false;
        }

        flags.taken = flags.nudges;
        let taken_before = self.taken.swap(flags.nudges, Relaxed);
        flags.nudges > taken_before
    }

    fn flags(&self) -> MutexGuard<'_, StopFlags> {
        let (flags, _) = &*self.shared;
        flags.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn condvar(&self) -> &Condvar {
        let (_, condvar) = &*self.shared;
        condvar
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

    #[test]
    fn a_nudge_for_one_clone_wakes_no_other() {
        let stop = Stop::new();
        let own = stop.clone();
        own.alias().nudge_alone();
        assert_eq!([&stop, &own, &own].map(|it| it.wait_for_nudge(Instant::now())), [false, true, false]);
    }
}
