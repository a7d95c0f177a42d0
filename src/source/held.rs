//! Remembers a table's held rows and their ordering keys. This file does no I/O.
//!
//! Later turns leave the held rows out of their lists, so held rows never keep the rows behind them from being listed.
//! When a turn reaches the table's last pending row, the table *starts over*: it forgets the held rows, so that they
//! are tried again.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use crate::error::Error;

/// At most this many held rows and keys are remembered for a table. They take some megabytes, and are sent to the
/// server in each turn.
pub(super) const HELD_MAX: usize = 100_000;

/// The log names at most this many stuck rows of a table. Those rows are tried again each time the table starts over.
const LOGGED_MAX: usize = 20;

/// Retrying a stuck row may cost a transaction. So of the stuck rows that the log does not name, only one in
/// `RETRY_SHARE` is retried when the table starts over, and at most `RETRIED_MAX`. The rows that have waited longest
/// come first.
const RETRY_SHARE: usize = 5;
const RETRIED_MAX: usize = 1000;

/// A version of a pending row, and the hash of its ordering key.
#[derive(Clone)]
pub(super) struct PendingRow {
    pub(super) version: String,
    pub(super) key: Option<i64>,
}

#[derive(Default)]
pub(super) struct Held {
    /// The versions of the held rows that have no ordering key.
    pub(super) rows: Vec<String>,
    /// The hashes of the held rows' ordering keys. Every later row with one of these keys is held too.
    pub(super) keys: HashSet<i64>,
    /// The stuck rows on which `pending`, `order_by` or `ordering_key` fails. They would fail the query that lists
    /// rows.
    pub(super) unlistable: Vec<String>,
    /// The stuck rows that the log names, each with its error.
    pub(super) logged: Vec<(String, Error)>,
    /// How many rows were moved since the table started over.
    pub(super) moved_past: usize,
    /// This is true if a row is held until its earlier event is published.
    pub(super) waits_for_event: bool,
    /// How many listed rows were held since the table started over.
    count: usize,
    /// This is true if a held row can probably be moved at the next try.
    is_brief: bool,
    /// The versions of all stuck rows. Each maps to the number of times that the table has started over without
    /// retrying the row.
    stuck: HashMap<String, u32>,
    /// The stuck rows that are not retried until the table next starts over. As in `stuck`, each maps to the number of
    /// retries that it has missed.
    not_retried: HashMap<String, u32>,
}

impl Held {
    pub(super) fn hold(&mut self, row: &PendingRow) {
        self.count += 1;
        if let Some(key) = row.key {
            self.keys.insert(key);
        } else {
            self.rows.push(row.version.clone());
        }
    }

    /// Holds a row whose obstacle will probably be gone in a moment, so that it is retried without waiting for the next
    /// poll.
    pub(super) fn hold_briefly(&mut self, row: &PendingRow) {
        self.hold(row);
        self.is_brief = true;
    }

    /// Holds a stuck row. `why` is `None` if the row was not tried this time.
    pub(super) fn hold_stuck(&mut self, row: &PendingRow, why: Option<Error>) {
        self.hold(row);
        let waited = self.not_retried.get(&row.version).map_or(0, |waited| waited + 1);
        let is_new = self.stuck.insert(row.version.clone(), waited).is_none();
        if is_new && self.logged.len() < LOGGED_MAX {
            self.logged.extend(why.map(|why| (row.version.clone(), why)));
        }
    }

    pub(super) fn is_stuck_without_retry(&self, row: &PendingRow) -> bool {
        self.not_retried.contains_key(&row.version)
    }

    pub(super) fn stuck_count(&self) -> usize {
        self.stuck.len()
    }

    /// Estimates how many of the next listed rows will be held, so that a turn can list that many more.
    pub(super) fn expected(&self) -> usize {
        self.count + self.not_retried.len()
    }

    /// Returns whether more rows were moved than held since the table started over. If so, retrying the held rows is
    /// affordable: it at most doubles the work.
    pub(super) fn are_outnumbered(&self) -> bool {
        self.moved_past > self.count
    }

    pub(super) fn is_full(&self) -> bool {
        self.rows.len() + self.keys.len() > HELD_MAX
    }

    /// Forgets the held rows. Returns whether some of them can probably be moved at once.
    pub(super) fn start_over(&mut self) -> bool {
        let Self { mut stuck, logged, is_brief, .. } = std::mem::take(self);
        // If no retried row is still stuck, the cause is probably fixed for the stuck rows that were not retried, too.
        if logged.is_empty() {
            return is_brief || !stuck.is_empty();
        }

        stuck.retain(|row, _| logged.iter().all(|(version, _)| version != row));
        let mut waiting: Vec<_> = stuck.into_iter().collect();
        waiting.sort_by_key(|(_, waited)| Reverse(*waited));
        let retried = waiting.len().div_ceil(RETRY_SHARE).clamp(LOGGED_MAX, RETRIED_MAX);
        self.not_retried = waiting.into_iter().skip(retried).collect();
        is_brief
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::fault::problem;

    #[test]
    fn starting_over_asks_for_another_turn_only_if_a_held_row_can_probably_be_moved() {
        let (mut held, row) = (Held::default(), PendingRow { version: "1".into(), key: Some(7) });
        held.hold(&row);
        assert!(held.keys.contains(&7));
        assert!(!held.start_over() && held.keys.is_empty());
        held.hold_briefly(&row);
        assert!(held.start_over());
        held.hold_stuck(&row, Some(problem("payload is null", "fix it")));
        assert!(!held.start_over());
        // `None` means that the stuck row was not tried this time. No other row has failed either, so the row's
        // problem has probably been fixed.
        held.hold_stuck(&row, None);
        assert!(held.start_over());
    }

    #[test]
    fn stuck_rows_take_turns_so_that_each_is_retried_within_five_polls() {
        let rows = Vec::from_iter((0..500).map(|n| PendingRow { version: n.to_string(), key: None }));
        let (mut held, mut last_tried) = (Held::default(), [0; 500]);
        for poll in 0..20 {
            let mut tries = 0;
            for (row, last_tried) in rows.iter().zip(&mut last_tried) {
                let is_tried = !held.is_stuck_without_retry(row);
                held.hold_stuck(row, is_tried.then(|| problem("payload is null", "fix it")));
                assert!(poll - *last_tried <= 5, "row {} at poll {poll}", row.version);
                if is_tried {
                    *last_tried = poll;
                    tries += 1;
                }
            }
            assert!(poll == 0 || tries < 150, "{tries} rows are tried at poll {poll}");
            held.start_over();
        }
    }

    #[test]
    fn each_kind_of_held_row_is_remembered_until_the_table_starts_over() {
        let ways: [fn(&mut Held, &PendingRow); 3] =
            [Held::hold, Held::hold_briefly, |held, row| held.hold_stuck(row, None)];
        for hold in ways {
            let mut held = Held::default();
            hold(&mut held, &PendingRow { version: "1".into(), key: None });
            hold(&mut held, &PendingRow { version: "2".into(), key: Some(7) });
            assert_eq!((&held.rows, &held.keys, held.expected()), (&vec!["1".into()], &[7].into(), 2));

            held.start_over();
            assert!(held.rows.is_empty() && held.keys.is_empty());
        }
    }
}
