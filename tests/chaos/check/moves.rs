//! I16: each committed row of the source became exactly one event, in the transaction that marked it. The other invariants
//! hold for these events as for any, from their writer's commit on.

use crate::setting::BY_SOURCE;

use super::delivery::told;
use super::{Facts, Violations};

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for event in facts.events.values().filter(|it| it.attempt.event_type == BY_SOURCE && it.committed()) {
        let [marked, appended] = ["DONE", "INSERT"].map(|operation| {
            Vec::from_iter(event.changes.iter().filter(|it| it.operation == operation).map(|it| it.commit_us))
        });
        if marked.len() != 1 || marked != appended {
            violations.add("I16", format!("marked at {marked:?}, appended at {appended:?}: {}", told(event)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Change;
    use super::super::samples::{broken, event};
    use super::*;
    use crate::ledger::Fate;

    #[test]
    fn a_source_row_not_moved_exactly_once_in_one_transaction_is_a_violation() {
        let cases: [(&[(&str, i64)], &str); 5] = [
            (&[("DONE", 2), ("INSERT", 2)], ""),
            (&[], "I16"),
            (&[("DONE", 2)], "I16"),
            (&[("INSERT", 2), ("DONE", 3)], "I16"),
            (&[("DONE", 2), ("INSERT", 2), ("DONE", 3), ("INSERT", 3)], "I16"),
        ];
        for (changes, expected) in cases {
            let mut row = event("a", Fate::Kept);
            let change =
                |it: &(&str, i64)| Change { operation: it.0.into(), commit_us: it.1, ..Change::default() };
            row.attempt.event_type = BY_SOURCE.into();
            row.changes = [("PENDING", 1)].iter().chain(changes).map(change).collect();
            assert_eq!(broken(judge, vec![row]), expected, "{changes:?}");
        }
    }
}
