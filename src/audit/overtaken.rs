//! Finds the ordering keys of which a consumer has handled a later event than one that it has missed. A replay would
//! leave the consumer with an old state of such a key. This file does no I/O.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;

use super::{Audited, Missing};
use crate::event::real_key;
use crate::message::SHORT_STRING_MAX;

/// The audit remembers at most this many keys with missing events, which take about 30 MB.
const KEYS_MAX: usize = 1_000_000;

/// The result names at most this many keys.
const NAMED_MAX: usize = 1_000;

/// The ordering keys that an audit has found overtaken.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct OvertakenKeys {
    pub(crate) count: u64,
    /// The audit names only the first keys, so there may be fewer here than `count` says.
    pub(crate) named: BTreeSet<String>,
}

impl OvertakenKeys {
    /// Returns true if the audit has named `key`, or has not named all keys. A long key may have been cut off when it
    /// was fetched, so it stands for each key that begins with it.
    pub(crate) fn may_include(&self, key: &str) -> bool {
        let is_cut = key.len() > SHORT_STRING_MAX;
        let next = self.named.range::<str, _>((Bound::Included(key), Bound::Unbounded)).next();
        !self.are_all_named() || next.is_some_and(|named| named == key || (is_cut && named.starts_with(key)))
    }

    pub(crate) fn are_all_named(&self) -> bool {
        self.count <= self.named.len() as u64
    }
}

/// The row id of each key's first missing event. A key is kept as its hash, because it may be long.
#[derive(Default)]
pub(super) struct Gaps {
    first_missing: HashMap<u64, i64>,
    hasher: RandomState,
}

impl Gaps {
    /// Records a missing event. The events must come in the order of their ids.
    pub(super) fn add(&mut self, missing: &Missing) {
        let Some(key) = real_key(missing.ordering_key.as_ref()) else { return };
        if self.first_missing.len() < KEYS_MAX {
            self.first_missing.entry(self.hasher.hash_one(key)).or_insert(missing.id);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first_missing.is_empty()
    }

    pub(super) fn lowest_id(&self) -> Option<i64> {
        self.first_missing.values().min().copied()
    }

    /// Returns whether an earlier event of this event's key is missing, and the key has not been counted yet.
    pub(super) fn has_one_before(&self, event: &Missing) -> bool {
        let missing =
            event.ordering_key.as_ref().and_then(|key| self.first_missing.get(&self.hasher.hash_one(key)));
        missing.is_some_and(|missing| *missing < event.id)
    }

    /// Counts the key of a `handled` event in `audited`, once, if that event follows a missing one.
    pub(super) fn compare(&mut self, handled: Missing, audited: &mut Audited) {
        if !self.has_one_before(&handled) {
            return;
        }
        let Some(key) = handled.ordering_key else { return };
        self.first_missing.remove(&self.hasher.hash_one(&key));
        audited.overtaken += 1;
        if audited.overtaken_keys.len() < NAMED_MAX {
            audited.overtaken_keys.insert(key);
        }
    }
}
