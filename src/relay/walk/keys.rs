//! Queues the ordering keys that the next claims ask for by name.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use crate::clock::Throttle;
use crate::outbox::Batch;
use crate::relay::key_queues::{KeyState, KeysLeft};

use super::FEW_EVENTS;

/// While this many keys wait to be resumed, the pass and the sweep wait.
pub(super) const KEYS_MANY: usize = 5000;

/// While this many keys wait to be resumed, all other searches wait, so that no further keys are found.
const KEYS_MAX: usize = 20_000;

/// Throttles small claims for resumed keys, because they cost as many round trips as full ones. For example, if such a
/// claim took 5 ms, the next one waits 100 ms, unless [`FEW_EVENTS`] keys are queued or there is nothing else to claim.
const FEW_KEYS_THROTTLE: Throttle = Throttle::new(20, Duration::ZERO);

#[derive(Debug)]
pub(super) struct WaitingKeys {
    /// The ordering keys whose earlier events are settled, and that have further events to claim.
    resumed: VecDeque<String>,
    /// The ordering keys for which a claim locked rows but could not send them. Such a key's first event may be in
    /// another relay's claim, which has skipped those rows, so the key must be tried again. But the first event may
    /// also be DEAD, so these keys do not share a claim with resumed keys.
    withheld: VecDeque<String>,
    small_claims: Throttle,
}

impl WaitingKeys {
    pub(super) fn new() -> Self {
        Self { resumed: VecDeque::new(), withheld: VecDeque::new(), small_claims: FEW_KEYS_THROTTLE }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.resumed.is_empty() && self.withheld.is_empty()
    }

    pub(super) fn are_many(&self) -> bool {
        self.resumed.len() >= KEYS_MANY
    }

    pub(super) fn is_full(&self) -> bool {
        self.resumed.len() >= KEYS_MAX
    }

    pub(super) fn are_throttled(&self) -> bool {
        self.resumed.len() < FEW_EVENTS && !self.small_claims.is_due()
    }

    /// Takes up to `count` keys, each once. A key that an open claim has is dropped, because that claim's settle
    /// resumes it.
    pub(super) fn take(&mut self, count: usize, busy_keys: HashSet<String>) -> Vec<String> {
        let mut left_out = busy_keys;
        let queue = if self.resumed.is_empty() { &mut self.withheld } else { &mut self.resumed };
        let queued = std::iter::from_fn(|| queue.pop_front());
        queued.filter(|key| left_out.insert(key.clone())).take(count).collect()
    }

    pub(super) fn resume(&mut self, keys: impl IntoIterator<Item = String>) {
        self.resumed.extend(keys);
    }

    /// Records the result of a claim that asked for keys by name. The keys that did not fit into the claim are queued
    /// again.
    pub(super) fn claimed_by_name(&mut self, batch: &Batch, took: Duration) {
        if batch.events.len() < FEW_EVENTS {
            self.small_claims.ran(took);
        }
        self.resume(batch.overflow.iter().cloned());
    }

    /// Records the result of a claim that did not ask for keys by name. The keys that the claim took are removed from
    /// the queue of resumed keys.
    pub(super) fn met(&mut self, batch: &Batch) {
        let taken: HashSet<&String> = batch.chains.iter().map(|chain| &chain.key).collect();
        self.resumed.retain(|key| !taken.contains(key));
        // A claim without events is never settled, so `settled` will not queue its blocked keys.
        if batch.events.is_empty() {
            self.withhold(batch.blocked_keys.iter().cloned());
        }
    }

    pub(super) fn settled(&mut self, left: KeysLeft) {
        let with_more = left.keys.into_iter().filter(|(_, state)| *state == KeyState::HasMore);
        self.resume(with_more.map(|(key, _)| key));
        self.withhold(left.withheld);
    }

    /// Queues keys whose locked rows could not be sent. Keys beyond `KEYS_MAX` are left to the next pass or sweep.
    fn withhold(&mut self, keys: impl IntoIterator<Item = String>) {
        self.withheld.extend(keys);
        self.withheld.truncate(KEYS_MAX);
    }
}
