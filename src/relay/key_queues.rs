//! Keeps the order per key within a claim: only one event of each key is in flight, and the later ones wait for its
//! confirm. This file does no I/O.

use std::collections::{HashMap, VecDeque};

use crate::config::OnDead;
use crate::event::Row;
use crate::outbox::claim::Chain;
use crate::policy::{self, Settlement};

/// A queue of claimed events. The events are boxed, so that the memory of each is freed as soon as its outcome is
/// reported.
pub(super) type EventQueue = VecDeque<Box<Row>>;

/// The events of one claim that wait for an earlier event with the same ordering key.
#[derive(Default)]
pub(super) struct KeyQueues {
    keys: Vec<KeyQueue>,
    /// Maps the id of each row that has an ordering key to that key's index in `keys`.
    key_indexes: HashMap<i64, usize>,
    /// The ordering keys for which this claim has locked rows but may not send them, because the key's first event is
    /// not in this claim.
    blocked_keys: Vec<String>,
    /// True once all waiting events have been dropped. The flag avoids repeated work, because the drain calls `release`
    /// on an old claim in every round of its loop.
    is_released: bool,
}

struct KeyQueue {
    name: String,
    waiting: EventQueue,
    state: KeyState,
}

/// Says whether an ordering key has more events to claim after the current claim ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The claim saw no further events with this key.
    Finished,
    /// The key has further events, and the next one may be claimed.
    HasMore,
    /// An event of the key was not published, and blocks the later ones.
    Blocked,
}

/// The ordering keys of a committed claim, each with its state. The cursor uses them to decide which keys to claim
/// next.
pub(super) struct KeysLeft {
    pub(super) keys: Vec<(String, KeyState)>,
    /// The ordering keys for which the claim had locked rows but could not send them. Other claims have passed over
    /// those locked rows meanwhile, so the relay should try these keys again.
    pub(super) blocked_keys: Vec<String>,
}

/// The events of a new claim.
pub(super) struct ClaimedEvents {
    /// These events may be sent at once.
    pub(super) ready: EventQueue,
    pub(super) key_queues: KeyQueues,
}

impl KeyQueues {
    /// Splits a claim's events into those that may be sent at once and those that wait for an earlier one of their key.
    pub(super) fn split(events: Vec<Row>, chains: Vec<Chain>, blocked_keys: Vec<String>) -> ClaimedEvents {
        let mut keys = Vec::new();
        let mut key_indexes = HashMap::new();
        for Chain { key, ids, more } in chains {
            key_indexes.extend(ids.into_iter().map(|id| (id, keys.len())));
            let state = if more { KeyState::HasMore } else { KeyState::Finished };
            keys.push(KeyQueue { name: key, waiting: EventQueue::new(), state });
        }

        let mut ready = EventQueue::with_capacity(events.len());
        for event in events {
            let queue = match key_indexes.get(&event.id).and_then(|index| keys.get_mut(*index)) {
                Some(key) => &mut key.waiting,
                None => &mut ready,
            };
            queue.push_back(Box::new(event));
        }
        ready.extend(keys.iter_mut().filter_map(|key| key.waiting.pop_front()));
        ClaimedEvents { ready, key_queues: Self { keys, key_indexes, blocked_keys, is_released: false } }
    }

    /// Records the outcome of the event in `row`. Returns the next event with the same ordering key, if that one may be
    /// sent now.
    pub(super) fn record_outcome(
        &mut self,
        row: i64,
        settlement: &Settlement,
        on_dead: OnDead,
    ) -> Option<Box<Row>> {
        let index = *self.key_indexes.get(&row)?;
        let key = self.keys.get_mut(index)?;
        if !policy::frees_key(settlement) {
            key.release();
        }
        if !policy::frees_key_when_written(settlement, on_dead) {
            key.state = KeyState::Blocked;
        }
        key.waiting.pop_front()
    }

    /// Drops all waiting events from the claim. Their rows stay unchanged, and a later claim takes them.
    pub(super) fn release(&mut self) {
        if !self.is_released {
            for key in &mut self.keys {
                key.release();
            }
            self.is_released = true;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.iter().all(|key| key.waiting.is_empty())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = String> {
        self.keys.iter().map(|key| key.name.clone())
    }

    pub(super) fn into_keys_left(self) -> KeysLeft {
        KeysLeft {
            keys: self.keys.into_iter().map(|key| (key.name, key.state)).collect(),
            blocked_keys: self.blocked_keys,
        }
    }
}

impl KeyQueue {
    fn release(&mut self) {
        if !self.waiting.is_empty() {
            self.waiting.clear();
            self.state = KeyState::HasMore;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FINISHED: Settlement = Settlement::Expired { reason: String::new() };

    /// Returns the queues for rows 1 to 3, which share a key, and row 4, which has no key.
    fn key_queues() -> KeyQueues {
        let events = (1..=4).map(|id| crate::event::Event::new(id, "01", "t").into()).collect();
        let chain = Chain { key: "k".into(), ids: vec![1, 2, 3], more: false };
        let ClaimedEvents { ready, key_queues } = KeyQueues::split(events, vec![chain], Vec::new());
        assert_eq!(ready.iter().map(|event| event.id).collect::<Vec<_>>(), [4, 1]);
        key_queues
    }

    #[test]
    fn the_events_of_a_key_become_ready_one_by_one() {
        let mut all = key_queues();
        assert!(!all.is_empty() && all.keys().eq(["k"]));
        let next =
            [4, 1, 2, 3].map(|row| all.record_outcome(row, &FINISHED, OnDead::Block).map(|event| event.id));
        assert_eq!(next, [None, Some(2), Some(3), None]);
        assert_eq!(all.into_keys_left().keys, [("k".into(), KeyState::Finished)]);
    }

    #[test]
    fn a_claim_sends_no_later_event_of_a_key_after_a_dead_one() {
        let dead = Settlement::Dead { fail_count: 3, reason: String::new() };
        for (on_dead, state) in [(OnDead::Block, KeyState::Blocked), (OnDead::Skip, KeyState::HasMore)] {
            let mut stopped = key_queues();
            assert!(stopped.record_outcome(1, &dead, on_dead).is_none() && stopped.is_empty());
            assert_eq!(stopped.into_keys_left().keys, [("k".into(), state)]);
        }
    }

    #[test]
    fn a_key_whose_events_were_released_is_claimed_again() {
        let mut all = key_queues();
        all.release();
        assert!(all.record_outcome(1, &FINISHED, OnDead::Block).is_none());
        assert_eq!(all.into_keys_left().keys, [("k".into(), KeyState::HasMore)]);
    }
}
