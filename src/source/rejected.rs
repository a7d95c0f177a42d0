//! Decides which of the rejected tables a poll tries again. A migration that has stopped halfway can leave hundreds of
//! tenants without a column, and trying all of them at each poll would fill the server's log with failed statements.
//! This file does no I/O; it only reads the clock.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::clock;

/// A poll tries this many rejected tables, in turn.
const TRIED_MAX: usize = 3;

/// Any other rejected table is tried once its last turn is this long ago.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct RejectedTables {
    /// The number of rejected tables at the previous poll.
    count: usize,
}

impl RejectedTables {
    /// Takes all rejected tables, each with the time of its last turn, and returns those that get no turn in this poll.
    pub(super) fn choose_paused<Id: Ord>(&mut self, mut tables: Vec<(Id, Instant)>) -> BTreeSet<Id> {
        let has_one_recovered = tables.len() < self.count;
        self.count = tables.len();
        // The migration or grant that has fixed one table has probably fixed the others too.
        if has_one_recovered {
            return BTreeSet::new();
        }

        tables.sort_by_key(|(_, last_turn)| *last_turn);
        let others = tables.into_iter().skip(TRIED_MAX);
        others.filter(|(_, last_turn)| clock::since(*last_turn) < PAUSE).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::simulated::set_clock;

    #[test]
    fn a_poll_tries_the_three_longest_waiting_tables_and_all_that_have_waited_for_the_pause() {
        let began = Instant::now();
        let tables = [('e', 4), ('a', 0), ('d', 3), ('b', 1), ('c', 2)]
            .map(|(name, seconds)| (name, began + Duration::from_secs(seconds)));
        let mut rejected = RejectedTables::default();
        for (seconds, expected) in [(5, "de"), (32, "de"), (33, "e"), (34, "")] {
            set_clock(Some(began + Duration::from_secs(seconds)));
            assert_eq!(
                String::from_iter(rejected.choose_paused(tables.into())),
                expected,
                "after {seconds} s"
            );
        }
    }
}
