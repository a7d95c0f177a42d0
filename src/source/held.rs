//! The rows of one table that cannot be moved now, and the keys that they hold back. Pure.
//!
//! A pass goes along the pending rows and leaves these out of its next listings, so it gets past any number of them.

use std::collections::HashSet;

use crate::error::Error;

/// Most rows and keys that a pass holds back: some megabytes, which go to the server with each listing.
pub(super) const HELD_MAX: usize = 100_000;

/// Most stuck rows that are named. Each pass tries these again, and as many others. A row that has changed is a new row.
const NAMED_MAX: usize = 20;

/// A version of a pending row, and the hash of its ordering key.
#[derive(Clone)]
pub(super) struct PendingRow {
    pub(super) version: String,
    pub(super) key: Option<i64>,
}

#[derive(Default)]
pub(super) struct Held {
    /// Only rows without a key.
    pub(super) rows: Vec<String>,
    pub(super) keys: HashSet<i64>,
    /// Rows on which `pending`, `order_by` or `ordering_key` fails.
    pub(super) failing: Vec<String>,
    /// How many listed rows were moved, and how many not.
    pub(super) moved: usize,
    pub(super) skipped: usize,
    /// Whether another pass may move some of them at once.
    pub(super) may_clear: bool,
    pub(super) stuck: HashSet<String>,
    pub(super) named: Vec<(String, Error)>,
    /// Stuck in the pass before, and not tried in this one.
    pub(super) known: HashSet<String>,
}

impl Held {
    pub(super) fn hold(&mut self, row: &PendingRow) {
        self.skipped += 1;
        match row.key {
            Some(key) => drop(self.keys.insert(key)),
            None => self.rows.push(row.version.clone()),
        }
    }

    /// The row stays until someone acts. There is no reason if it was not tried in this pass.
    pub(super) fn stick(&mut self, row: &PendingRow, why: Option<Error>) {
        self.hold(row);
        if self.stuck.insert(row.version.clone()) && self.named.len() < NAMED_MAX {
            self.named.extend(why.map(|why| (row.version.clone(), why)));
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.rows.len() + self.keys.len() > HELD_MAX
    }

    /// Begins the next pass. Returns whether it should follow at once.
    pub(super) fn start_over(&mut self) -> bool {
        let Self { mut stuck, named, may_clear, .. } = std::mem::take(self);
        // All that were tried again went through, so the cause is probably fixed for the others too.
        if named.is_empty() {
            return may_clear || !stuck.is_empty();
        }
        stuck.retain(|it| named.iter().all(|(version, _)| version != it));
        self.known = stuck.into_iter().skip(NAMED_MAX).collect();
        may_clear
    }
}
