//! Remembers the ordering keys that stage 1 has found held back, and decides when to claim them by name. This file does
//! no I/O; it only reads the clock.
//!
//! An event that misses stage 1 holds back the next events of its key. The relay sends each of those only when it is
//! `min_age` old, and by then more have come, so a busy key would stay late for ever. Stage 1 therefore answers the
//! caller, and then sends the key's events itself. The key's first unfinished event decides what happens:
//!
//! | the first event | stage 1 |
//! |---|---|
//! | is WAITING and due | sends it and the following ones, until the key has none left |
//! | is locked, or has a type that no caller has handed over | asks again for a few seconds |
//! | is FAILED, DEAD, scheduled or paused | forgets the key until the next call for it |
//!
//! Stage 1 asks again because another process may be sending that event.
//!
//! One rule comes before the table. Stage 1 forgets a key if many of its events are already due for the relay, or if
//! one of those has a type that stage 1 may not send. If it took such a key between two claims of the relay and then
//! stopped at another service's event, the relay would return to the key only at its next poll.
//!
//! Forgetting a key is always safe, because the relay sends every event that stage 1 leaves.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use crate::clock;
use crate::event::Tally;
use crate::outbox::claim::{Batch, ClaimScope, FEW_EVENTS, Head};
use crate::relay::key_queues::{KeyState, KeysLeft};

/// Stage 1 remembers at most this many keys, and as many event types.
const NAMES_MAX: usize = 1024;

/// Stage 1 waits this long for another process to send a key's first event.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// After a claim that got no event, the next one waits this multiple of that claim's duration. So keys that cannot be
/// sent take only a small share of the time, however many they are.
const PAUSE_FACTOR: u32 = 5;

/// No pause is longer than this, so that a key's events leave within about a second of becoming free.
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct HeldKeys {
    waiting: BTreeMap<String, WaitingKey>,
    /// The keys of the open claim by name, each with whether it has more events than that claim. Only one such claim is
    /// open at a time, which leaves the other sessions to the callers.
    sending: BTreeMap<String, bool>,
    /// The types of the events that callers have named. Two services may share a key and know only their own routes, so
    /// stage 1 sends no other type.
    event_types: BTreeSet<String>,
    /// An event of this age is due for the relay.
    backlog_age: Duration,
    paused_until: Instant,
}

struct WaitingKey {
    /// The moment at which a caller was last held back by the key, or the key last made progress.
    since: Instant,
    claim_at: Instant,
}

impl HeldKeys {
    pub(super) fn new(min_age: Duration) -> Self {
        Self {
            waiting: BTreeMap::new(),
            sending: BTreeMap::new(),
            event_types: BTreeSet::new(),
            backlog_age: min_age,
            paused_until: clock::now(),
        }
    }

    /// Records that a caller has named an event of this type.
    pub(super) fn allow_type(&mut self, event_type: &str) {
        if self.event_types.contains(event_type) {
            return;
        }
        // The types that are still in use come back with their next calls.
        if self.event_types.len() >= NAMES_MAX {
            self.event_types.clear();
        }
        self.event_types.insert(event_type.into());
    }

    /// Asks for a claim of this key as soon as possible.
    pub(super) fn add(&mut self, key: &str) {
        let now = clock::now();
        // A key that is already due keeps its place in the queue.
        let claim_at = self.waiting.get(key).map_or(now, |waiting| waiting.claim_at.min(now));
        self.waiting.insert(key.into(), WaitingKey { since: now, claim_at });

        if self.waiting.len() > NAMES_MAX {
            let oldest = self.waiting.iter().min_by_key(|(_, waiting)| waiting.since);
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.waiting.remove(&key);
            }
        }
    }

    pub(super) fn forget_keys(&mut self) {
        self.waiting.clear();
        self.sending.clear();
    }

    /// Queues again the keys of a claim that was lost in the previous drain.
    pub(super) fn begin_drain(&mut self) {
        for key in std::mem::take(&mut self.sending).keys() {
            self.add(key);
        }
    }

    pub(super) fn is_sending(&self) -> bool {
        !self.sending.is_empty()
    }

    /// Returns whether the key is being sent, and has more events than fit into that claim.
    pub(super) fn has_backlog(&self, key: &str) -> bool {
        self.sending.get(key) == Some(&true)
    }

    /// Returns the time of the next claim by name, or `None` if no key waits for one.
    pub(super) fn next_claim_at(&self) -> Option<Instant> {
        let first = self.waiting.values().map(|waiting| waiting.claim_at).min()?;
        Some(first.max(self.paused_until))
    }

    pub(super) fn is_due(&self) -> bool {
        !self.is_sending() && self.next_claim_at().is_some_and(|at| at <= clock::now())
    }

    /// Returns a scope with the keys that have waited longest, except for those of the open claims.
    pub(super) fn scope(&self, busy_keys: &HashSet<String>) -> Option<ClaimScope> {
        if !self.is_due() {
            return None;
        }

        let now = clock::now();
        let mut due: Vec<_> = self.waiting.iter().collect();
        due.retain(|(key, waiting)| waiting.claim_at <= now && !busy_keys.contains(*key));
        due.sort_by_key(|(_, waiting)| waiting.claim_at);
        let keys: Vec<String> = due.into_iter().take(FEW_EVENTS).map(|(key, _)| key.clone()).collect();
        if keys.is_empty() {
            return None;
        }
        Some(ClaimScope::HeldKeys {
            keys,
            event_types: self.event_types.iter().cloned().collect(),
            backlog_age: self.backlog_age,
        })
    }

    /// Records the result of a claim that asked for these keys.
    pub(super) fn claimed(&mut self, keys: &[String], batch: &Batch, took: Duration) {
        self.sending = batch.chains.iter().map(|chain| (chain.key.clone(), chain.more)).collect();
        if batch.events.is_empty() {
            self.paused_until = clock::after((PAUSE_FACTOR * took).min(PAUSE_MAX));
        }

        for key in keys.iter().filter(|key| !batch.overflow.contains(key)) {
            let Some(WaitingKey { since, .. }) = self.waiting.remove(key) else { continue };
            let may_become_free =
                batch.missed.contains(&Head::OfKey(key.clone())) || batch.blocked_keys.contains(key);
            let waited = clock::since(since);
            if may_become_free && waited < WAIT_MAX {
                // Pausing for as long as the key has waited doubles the pause each time.
                let claim_at = clock::after(waited.min(PAUSE_MAX));
                self.waiting.insert(key.clone(), WaitingKey { since, claim_at });
            }
        }
    }

    /// Records that a claim has committed. If that was the claim by name, queues its keys that have more events.
    pub(super) fn settled(&mut self, left: &KeysLeft, tally: &Tally) {
        for (key, state) in &left.keys {
            let was_held = self.sending.remove(key).is_some();
            // If some updates had no effect, another claim might send the same events again, without end.
            if was_held && *state == KeyState::HasMore && tally.gone == 0 {
                self.add(key);
            }
        }
    }
}

#[cfg(test)]
mod tests;
