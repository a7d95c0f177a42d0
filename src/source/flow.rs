//! Keeps the mover from getting far ahead of the drain, which runs on another thread. A large backlog in the outbox
//! would delay the events of other sources. The drain *has room* while few moved events wait to be published.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

/// The mover pauses while this many moved events still wait for the drain. That is enough to fill the drain's open
/// claims, and to keep the drain busy while the mover lists its next rows. The events of busy keys do not count, so up
/// to 100,000 more can wait (`busy_keys.rs`).
const UNSETTLED_MAX: usize = 12_000;

/// The mover stops waiting, and returns to its caller, if the drain has no room after this time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A paused mover checks this often whether the drain has room.
const WAKE_UP: Duration = Duration::from_millis(5);

/// An estimate of how many moved events the drain has yet to settle.
#[derive(Debug, Default)]
pub(crate) struct UnsettledCount(AtomicUsize);

impl UnsettledCount {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Subtracts settled events from the estimate, whether or not they came from a source.
    pub(crate) fn subtract(&self, events: u64) {
        let events = usize::try_from(events).unwrap_or(usize::MAX);
        // The standard method for this loop, `try_update`, needs a newer Rust than 1.85.
        let mut count = self.get();
        while let Err(changed) =
            self.0.compare_exchange(count, count.saturating_sub(events), Relaxed, Relaxed)
        {
            count = changed;
        }
    }

    /// Resets the estimate when no event is due. Any remaining events are scheduled, blocked, or taken by another
    /// relay.
    pub(crate) fn clear(&self) {
        self.0.store(0, Relaxed);
    }
}

/// Tells the mover when to wait for the drain. One `Flow` lasts for one call of `Mover::move_rows`.
pub(crate) struct Flow<'a> {
    unsettled: &'a UnsettledCount,
    is_halted: &'a dyn Fn() -> bool,
    /// The number of moved rows that `report` has already added to `unsettled`.
    reported: Cell<usize>,
    /// The number of unsettled events that do not count, because the mover leaves out their keys.
    of_busy_keys: Cell<usize>,
    has_timed_out: Cell<bool>,
}

impl<'a> Flow<'a> {
    pub(crate) fn new(unsettled: &'a UnsettledCount, is_halted: &'a dyn Fn() -> bool) -> Self {
        Self {
            unsettled,
            is_halted,
            reported: Cell::new(0),
            of_busy_keys: Cell::new(0),
            has_timed_out: Cell::new(false),
        }
    }

    pub(super) fn is_halted(&self) -> bool {
        (self.is_halted)()
    }

    /// Adds the newly moved rows to the count of unsettled events. `rows` is the total since this `Flow` was created.
    pub(super) fn report(&self, rows: usize) {
        let reported_before = self.reported.replace(rows);
        self.unsettled.0.fetch_add(rows.saturating_sub(reported_before), Relaxed);
    }

    pub(super) fn unsettled(&self) -> usize {
        self.unsettled.get()
    }

    pub(super) fn has_room(&self) -> bool {
        self.unsettled() < UNSETTLED_MAX + self.of_busy_keys.get()
    }

    /// Stops counting `events` unsettled events, which belong to busy keys, until this method is called again. The
    /// drain may then have room again, so an earlier timeout of `wait_for_room` is forgotten.
    pub(super) fn ignore(&self, events: usize) {
        self.of_busy_keys.set(events);
        if events > 0 {
            self.has_timed_out.set(false);
        }
    }

    /// Waits until the drain has room for another batch, and returns false if the wait times out or is halted.
    /// After one timeout, later calls return false at once.
    pub(super) fn wait_for_room(&self) -> bool {
        let until = Instant::now() + PAUSE_MAX;
        while !self.is_halted() && !self.has_timed_out.get() {
            if self.has_room() {
                return true;
            }
            thread::sleep(WAKE_UP);
            self.has_timed_out.set(Instant::now() > until);
        }
        false
    }
}
