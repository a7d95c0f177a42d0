//! The search by key finds the next events of an ordering key whose earlier events are settled, and the events that
//! another relay leaves behind.
//!
//! When a claim is settled and one of its keys has more events, a claim asks for that key by name. The relay also
//! remembers the keys and rows that another relay is sending, and asks for them as often as for due times. So it takes
//! over when the other relay ends. Soon after a nudge, it asks for such keys without a poll.
//!
//! A relay learns of another relay's keys only when one of its own searches meets them. If the other relay frees a key
//! among the older rows and then ends, that key waits for the sweep.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::iter::from_fn;
use std::time::Duration;

use crate::clock::Throttle;
use crate::outbox::claim::{Batch, ClaimScope, FEW_EVENTS, Head};
use crate::relay::key_queues::{KeyState, KeysLeft};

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
    /// The heads that the current drain asks for. They may be locked or blocked, so the claim leaves the later events
    /// of their keys alone.
    heads_to_claim: BTreeSet<Head>,
    /// The due heads that a claim could not take. A later poll asks for them again, because the relay that is sending
    /// them may end at any time.
    missed: BTreeSet<Head>,
    small_claims: Throttle,
}

impl WaitingKeys {
    pub(super) fn new() -> Self {
        Self {
            resumed: VecDeque::new(),
            heads_to_claim: BTreeSet::new(),
            missed: BTreeSet::new(),
            small_claims: FEW_KEYS_THROTTLE,
        }
    }

    /// Returns whether the current drain has no key left to ask for.
    pub(super) fn is_empty(&self) -> bool {
        self.resumed.is_empty() && self.heads_to_claim.is_empty()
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

    /// Returns a scope with up to `count` resumed keys, or else with queued heads. A key that an open claim has is
    /// dropped, because that claim's settle resumes it.
    pub(super) fn take(&mut self, count: usize, mut busy_keys: HashSet<String>) -> Option<ClaimScope> {
        let resumed = from_fn(|| self.resumed.pop_front());
        let keys: Vec<String> = resumed.filter(|key| busy_keys.insert(key.clone())).take(count).collect();
        if !keys.is_empty() {
            return Some(ClaimScope::Keys(keys));
        }

        let is_busy = |head: &Head| matches!(head, Head::OfKey(key) if busy_keys.contains(key));
        let heads = from_fn(|| self.heads_to_claim.pop_first());
        let heads: Vec<Head> = heads.filter(|head| !is_busy(head)).take(count).collect();
        (!heads.is_empty()).then_some(ClaimScope::Heads(heads))
    }

    pub(super) fn resume(&mut self, keys: impl IntoIterator<Item = String>) {
        self.resumed.extend(keys);
    }

    pub(super) fn queue_heads(&mut self, heads: impl IntoIterator<Item = Head>) {
        add(&mut self.heads_to_claim, heads);
    }

    /// Returns whether a claim could not take the head of a key. A missed row without a key holds up no other event.
    pub(super) fn has_missed_a_key(&self) -> bool {
        self.missed.iter().any(|head| matches!(head, Head::OfKey(_)))
    }

    /// Makes the next claims try again for the due events that earlier claims could not lock.
    pub(super) fn request_missed(&mut self) {
        add(&mut self.heads_to_claim, std::mem::take(&mut self.missed));
    }

    /// Forgets the missed heads, because a pass over the whole table will find them again.
    pub(super) fn forget_missed(&mut self) {
        self.missed.clear();
    }

    /// Records the result of a claim that asked for the resumed `keys`. A key that did not fit into the claim is queued
    /// again. If the claim got no event of a key, another relay has probably taken that key.
    pub(super) fn claimed_by_name(&mut self, keys: &[String], batch: &Batch, took: Duration) {
        if batch.events.len() < FEW_EVENTS {
            self.small_claims.ran(took);
        }
        self.resume(batch.overflow.iter().cloned());

        let kept: HashSet<&String> =
            batch.chains.iter().map(|chain| &chain.key).chain(&batch.overflow).collect();
        let missed = keys.iter().filter(|key| !kept.contains(key));
        add(&mut self.missed, missed.cloned().map(Head::OfKey));
    }

    /// Records the result of any other claim. The keys that the claim took are removed from the queue of resumed keys.
    pub(super) fn record_claim(&mut self, batch: &Batch) {
        let taken: HashSet<&String> = batch.chains.iter().map(|chain| &chain.key).collect();
        self.resumed.retain(|key| !taken.contains(key));
        add(&mut self.missed, batch.missed.iter().cloned());
        // A claim without events is never settled, so `settled` will not queue its blocked keys.
        if batch.events.is_empty() {
            self.queue_heads(batch.blocked_keys.iter().cloned().map(Head::OfKey));
        }
    }

    /// Queues the keys of a committed claim that have more events. It also queues the keys whose rows the claim had
    /// locked and could not send, because the relay that has their head has skipped those rows.
    pub(super) fn settled(&mut self, left: KeysLeft) {
        for (key, state) in left.keys {
            // A search also misses the keys that this relay is sending itself.
            let head = Head::OfKey(key.clone());
            self.missed.remove(&head);
            self.heads_to_claim.remove(&head);
            self.resumed.extend((state == KeyState::HasMore).then_some(key));
        }
        self.queue_heads(left.blocked_keys.into_iter().map(Head::OfKey));
    }
}

/// Adds heads to a set. Those beyond [`KEYS_MAX`] are left to the next pass or sweep.
fn add(set: &mut BTreeSet<Head>, heads: impl IntoIterator<Item = Head>) {
    let room = KEYS_MAX.saturating_sub(set.len());
    set.extend(heads.into_iter().take(room));
}
