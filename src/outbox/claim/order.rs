//! Decides which of a claim's locked rows may be sent, so that the events of each key are published in id order. This
//! file does no I/O.
//!
//! A claim may send a key's events only up to the first unfinished or DEAD event that the claim has not locked. That
//! event may be locked by another claim, not yet due, or DEAD. The later events of the key have to wait for it, even if
//! their rows are locked.

use std::collections::{HashMap, HashSet};

use super::batch::Chain;

/// A row that the claim has locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Locked {
    pub(crate) id: i64,
    /// The number of bytes that fetching the row brings into memory.
    pub(crate) bytes: i64,
    pub(crate) key: Option<String>,
}

/// The distinct ordering keys of the locked rows, in order of first appearance.
pub(super) struct KeyCounts {
    pub(super) keys: Vec<String>,
    /// The number of locked rows of each key, in the same order.
    pub(super) counts: Vec<i64>,
}

/// An unfinished or DEAD row that has one of the claim's ordering keys.
pub(crate) struct UnfinishedRow {
    /// The position of the row's key in the list of the claim's keys.
    pub(crate) key_index: usize,
    pub(crate) id: i64,
}

/// The locked rows that the claim may send, and the keys that it had to hold back.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sendable {
    /// The ids of all sendable rows, in ascending order.
    pub(crate) ids: Vec<i64>,
    pub(crate) chains: Vec<Chain>,
    /// The keys whose first unfinished or DEAD event is not among the locked rows. None of their events may be sent.
    pub(crate) blocked_keys: Vec<String>,
}

pub(super) fn count_keys(rows: &[Locked]) -> KeyCounts {
    let mut counts = HashMap::<&String, i64>::new();
    rows.iter().flat_map(|row| &row.key).for_each(|key| *counts.entry(key).or_default() += 1);
    let firsts = rows.iter().filter_map(|row| counts.remove_entry(row.key.as_ref()?));
    let (keys, counts) = firsts.map(|(key, count)| (key.clone(), count)).unzip();
    KeyCounts { keys, counts }
}

/// Picks the locked rows that may be sent.
///
/// `unfinished` lists the first unfinished or DEAD rows of each key, in id order within each key. The list must have
/// been read after the locks were taken.
pub(super) fn pick_sendable(rows: &[Locked], keys: Vec<String>, unfinished: &[UnfinishedRow]) -> Sendable {
    let locked: HashSet<i64> = rows.iter().filter(|row| row.key.is_some()).map(|row| row.id).collect();
    let mut sendable = Sendable {
        ids: rows.iter().filter(|row| row.key.is_none()).map(|row| row.id).collect(),
        ..Sendable::default()
    };

    let mut unfinished_by_key = vec![Vec::new(); keys.len()];
    for UnfinishedRow { key_index, id } in unfinished {
        if let Some(list) = unfinished_by_key.get_mut(*key_index) {
            list.push(*id);
        }
    }

    for (key, list) in keys.into_iter().zip(unfinished_by_key) {
        let mut list = list.into_iter().peekable();
        let mut ids = Vec::new();
        while let Some(id) = list.next_if(|id| locked.contains(id)) {
            ids.push(id);
        }
        if ids.is_empty() {
            sendable.blocked_keys.push(key);
        } else {
            sendable.ids.extend(&ids);
            sendable.chains.push(Chain { key, ids, more: list.next().is_some() });
        }
    }

    sendable.ids.sort_unstable();
    // In a table without a unique index, two rows can have the same id. One update by id changes both, so the id is
    // listed only once.
    sendable.ids.dedup();
    sendable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: i64, key: &str) -> Locked {
        Locked { id, bytes: 0, key: (!key.is_empty()).then(|| key.into()) }
    }

    #[test]
    fn the_events_of_a_key_are_sendable_up_to_the_first_one_that_is_not_locked() {
        let rows = [row(1, "a"), row(2, ""), row(3, "a"), row(5, "a"), row(6, "b"), row(7, "c")];
        let KeyCounts { keys, counts } = count_keys(&rows);
        assert_eq!((keys.join(""), &counts[..]), ("abc".into(), &[3, 1, 1][..]));
        // Each pair is a key (0 is a, 1 is b, 2 is c) and the id of an unfinished row. Rows 4 and 0 are not locked, so
        // key a may be sent only up to row 3, and key b not at all.
        let unfinished = [(0, 1), (0, 3), (0, 4), (0, 5), (1, 0), (1, 6), (2, 7)];
        let unfinished = unfinished.map(|(key_index, id)| UnfinishedRow { key_index, id });
        let sendable = pick_sendable(&rows, keys, &unfinished);
        assert_eq!(sendable.ids, [1, 2, 3, 7]);
        assert_eq!(sendable.blocked_keys, ["b"]);
        let chain = |key: &str, ids: &[i64], more| Chain { key: key.into(), ids: ids.into(), more };
        assert_eq!(sendable.chains, [chain("a", &[1, 3], true), chain("c", &[7], false)]);
    }

    #[test]
    fn rows_without_a_key_are_all_sendable() {
        let rows = [row(1, ""), row(2, "")];
        assert_eq!(
            pick_sendable(&rows, Vec::new(), &[]),
            Sendable { ids: vec![1, 2], ..Sendable::default() }
        );
    }
}
