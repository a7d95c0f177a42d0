//! Decides on the ready events of one claim together, so that thousands of destinations cost no more time than a few
//! dozen. This file does no I/O; it only reads the clock.
//!
//! Beside a silent queue, each untried destination needs a probe, and the probes take turns. Once a claim is older than
//! [`PROBE_WAIT`], the number of its untried destinations decides what becomes of them:
//!
//! - More than [`PROBES_PER_GROUP`] are sent without probes, if nearly all others have confirmed. For destinations
//!   that are each a group of their own, the threshold is [`PROBES_MAX`].
//! - Otherwise, more than half of [`PROBES_MAX`] are left to the next drain.
//! - The claim waits for the probes of fewer ones. On a distant broker, that holds up later events for seconds.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use crate::clock;
use crate::event::Row;

use super::destination::Destination;
use super::state::{Entry, State};
use super::{Admission, Destinations, PROBE_WAIT, PROBES_MAX, PROBES_PER_GROUP, Revisit};

/// The decisions that are made together on a claim's ready events.
#[derive(Debug)]
pub(in crate::relay) struct Decisions {
    locked_at: Instant,
    /// The number of untried destinations among the events that need a probe.
    untried: usize,
    /// A decision may scan all tracked destinations, so it is kept until a probe begins. The key is
    /// [`Destinations::decided_as`].
    made: HashMap<String, Admission>,
}

impl Destinations {
    /// Prepares to decide on the `ready` events of a claim that has locked its rows at `locked_at`.
    pub(in crate::relay) fn decisions(&self, ready: &[Box<Row>], locked_at: Instant) -> Decisions {
        let untried = if self.tracked.is_empty() { 0 } else { self.count_untried(ready) };
        Decisions { locked_at, untried, made: HashMap::new() }
    }

    /// Returns whether a claim's events go on waiting without a new decision. They do while any claim waits for a
    /// probe, until their own claim is older than [`PROBE_WAIT`].
    pub(in crate::relay) fn keeps_waiting(&self, locked_at: Instant) -> bool {
        clock::since(locked_at) <= PROBE_WAIT && self.tracked.values().any(Entry::is_awaited)
    }

    pub(super) fn decide(&mut self, destination: &Destination, decisions: &mut Decisions) -> Admission {
        let Decisions { locked_at, untried, made } = decisions;
        let key = self.decided_as(destination);
        if let Some(admission) = made.get(key) {
            return *admission;
        }

        let admission = match self.admission(destination) {
            admission if clock::since(*locked_at) <= PROBE_WAIT => admission,
            Admission::Probe | Admission::Wait if self.may_skip_probe(destination, *untried) => {
                Admission::Send
            }
            Admission::Wait if *untried > PROBES_MAX / 2 => {
                self.revisit = Some(Revisit::ToSend);
                Admission::Pause
            }
            admission => admission,
        };
        if admission == Admission::Probe {
            made.clear();
        } else {
            made.insert(key.into(), admission);
        }
        admission
    }

    fn count_untried(&self, ready: &[Box<Row>]) -> usize {
        let mut untried = HashSet::new();
        let mut needs_probe = HashMap::new();
        let destinations = ready.iter().map(|row| Destination::of(row, &self.routing));
        for destination in destinations.filter(|destination| !self.tracked.contains_key(&destination.key)) {
            let known = needs_probe.entry(self.decided_as(&destination).to_owned());
            if *known.or_insert_with(|| self.needs_probe(&destination)) {
                untried.insert(destination.key);
            }
        }
        untried.len()
    }

    /// Returns a text that is the same for all destinations of which the relay knows the same.
    fn decided_as<'d>(&self, Destination { group, key }: &'d Destination) -> &'d str {
        if self.tracked.contains_key(key) {
            key
        } else if self.members(group).next().is_some() {
            group
        } else if key == group {
            "a new group of one"
        } else {
            "a new group of many"
        }
    }

    /// Returns whether the destination is one of many `untried` ones, and nearly all tracked destinations of its group
    /// have confirmed. If the destination is a group of its own, the others of that kind count instead.
    ///
    /// An event that reaches a silent queue without a probe holds up all others for `publish_timeout`. Saving only a
    /// few probes is not worth that risk.
    fn may_skip_probe(&self, Destination { group, key }: &Destination, untried: usize) -> bool {
        if self.tracked.contains_key(key) {
            false
        } else if key != group {
            untried > PROBES_PER_GROUP && nearly_all_confirm(self.members(group))
        } else {
            // Thousands of destinations may each be a group of their own, as the queues of the default exchange are.
            // Their threshold is higher, because dozens of new event types may all be bound to the silent queue.
            let alone = self.tracked.iter().filter(|(key, entry)| **key == entry.group);
            untried > PROBES_MAX && nearly_all_confirm(alone.map(|(_, entry)| entry))
        }
    }
}

/// Returns whether half of [`PROBES_MAX`] destinations have confirmed for each one that is unanswered. Keys that are
/// hashed over a few queues hardly ever get that far, because too many of them lead to the silent queue.
fn nearly_all_confirm<'t>(destinations: impl Iterator<Item = &'t Entry>) -> bool {
    let mut confirming = 0;
    let mut unanswered = 0;
    for destination in destinations {
        confirming += usize::from(destination.state() == State::Confirming);
        unanswered += usize::from(destination.is_unanswered());
    }
    confirming >= PROBES_MAX / 2 * unanswered.max(1)
}
