//! Order within a claim: one event of each key is on its way, and its followers wait for it. Pure.

use std::collections::{HashMap, VecDeque};

use crate::config::OnDead;
use crate::event::Row;
use crate::outbox::Chain;
use crate::policy::{self, Settlement};

/// Boxed, so that each is freed at its outcome.
pub(super) type EventQueue = VecDeque<Box<Row>>;

#[derive(Default)]
pub(super) struct KeyQueues {
    keys: Vec<KeyQueue>,
    /// Each keyed row's place in `keys`.
    places: HashMap<i64, usize>,
    /// Whether the claim has locked rows that it may not send.
    withheld: bool,
}

struct KeyQueue {
    name: String,
    waiting: EventQueue,
    rest: KeyState,
}

/// What is left of a key when its claim is settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyState {
    /// Nothing that was known at the claim.
    Nothing,
    /// Its next event may be claimed.
    Next,
    /// An event did not go through, and holds the key back.
    Held,
}

/// What a claim leaves for later claims.
pub(super) struct KeysLeft {
    pub(super) keys: Vec<(String, KeyState)>,
    pub(super) withheld: bool,
}

impl KeyQueues {
    /// Parts the events that may be sent at once from their followers.
    pub(super) fn split(events: Vec<Row>, chains: Vec<Chain>, withheld: bool) -> (EventQueue, Self) {
        let (mut keys, mut places) = (Vec::new(), HashMap::new());
        for Chain { key, ids, more } in chains {
            places.extend(ids.into_iter().map(|id| (id, keys.len())));
            let rest = if more { KeyState::Next } else { KeyState::Nothing };
            keys.push(KeyQueue { name: key, waiting: EventQueue::new(), rest });
        }
        let mut ready = EventQueue::with_capacity(events.len());
        for event in events {
            let key = places.get(&event.id).and_then(|place| keys.get_mut(*place));
            key.map_or(&mut ready, |key| &mut key.waiting).push_back(Box::new(event));
        }
        ready.extend(keys.iter_mut().filter_map(|key| key.waiting.pop_front()));
        (ready, Self { keys, places, withheld })
    }

    /// The event that may be sent now that this row is decided.
    pub(super) fn next_after(
        &mut self,
        row: i64,
        settlement: &Settlement,
        on_dead: OnDead,
    ) -> Option<Box<Row>> {
        let key = self.keys.get_mut(*self.places.get(&row)?)?;
        if !policy::frees_key(settlement) {
            key.release();
        }
        if !policy::frees_key_when_written(settlement, on_dead) {
            key.rest = KeyState::Held;
        }
        key.waiting.pop_front()
    }

    /// Leaves all waiting events as they are in the table.
    pub(super) fn release(&mut self) {
        self.keys.iter_mut().for_each(KeyQueue::release);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.iter().all(|key| key.waiting.is_empty())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = String> {
        self.keys.iter().map(|key| key.name.clone())
    }

    pub(super) fn into_keys_left(self) -> KeysLeft {
        KeysLeft {
            keys: self.keys.into_iter().map(|key| (key.name, key.rest)).collect(),
            withheld: self.withheld,
        }
    }
}

impl KeyQueue {
    fn release(&mut self) {
        if !self.waiting.is_empty() {
            self.waiting.clear();
            self.rest = KeyState::Next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THROUGH: Settlement = Settlement::Expired { reason: String::new() };

    /// Rows 1 to 3 of one key, and row 4 without one.
    fn key_queues() -> KeyQueues {
        let events = (1..=4).map(|id| crate::event::Event::new(id, "01", "t").into()).collect();
        let chain = Chain { key: "k".into(), ids: vec![1, 2, 3], more: false };
        let (ready, key_queues) = KeyQueues::split(events, vec![chain], false);
        assert_eq!(ready.iter().map(|event| event.id).collect::<Vec<_>>(), [4, 1]);
        key_queues
    }

    #[test]
    fn events_come_one_by_one() {
        let mut all = key_queues();
        let next = [4, 1, 2, 3].map(|row| all.next_after(row, &THROUGH, OnDead::Block).map(|event| event.id));
        assert_eq!(next, [None, Some(2), Some(3), None]);
        assert_eq!(all.into_keys_left().keys, [("k".into(), KeyState::Nothing)]);
    }

    #[test]
    fn nothing_follows_a_dead_event_in_its_claim() {
        let dead = Settlement::Dead { fail_count: 3, reason: String::new() };
        for (on_dead, rest) in [(OnDead::Block, KeyState::Held), (OnDead::Skip, KeyState::Next)] {
            let mut stopped = key_queues();
            assert!(stopped.next_after(1, &dead, on_dead).is_none() && stopped.is_empty());
            assert_eq!(stopped.into_keys_left().keys, [("k".into(), rest)]);
        }
    }

    #[test]
    fn what_is_handed_back_is_claimed_again() {
        let mut all = key_queues();
        all.release();
        assert!(all.next_after(1, &THROUGH, OnDead::Block).is_none());
        assert_eq!(all.into_keys_left().keys, [("k".into(), KeyState::Next)]);
    }
}
