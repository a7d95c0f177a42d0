//! I14: `outboxd audit` names exactly the events that are PUBLISHED and were not handled. On a table that deletes
//! published events, it must exit with 78.

use std::collections::{BTreeMap, BTreeSet};

use crate::ledger::{Audit, Millis};
use crate::setting::{KEPT, Table};

use super::delivery::told;
use super::{Event, Facts, Violations};

/// The history's time of a change is a little later than the row's `published_at`.
const HISTORY_LAG: Millis = 1_000;

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for audit in &facts.audits {
        compare(audit, facts, &mut |story| {
            violations.add("I14", format!("audit of {}: {story}", audit.consumer))
        });
    }
}

fn compare(audit: &Audit, facts: &Facts, wrong: &mut impl FnMut(String)) {
    if facts.table == Table::Deleting {
        if audit.code != Some(78) {
            wrong(format!("it cannot know what was published, and exited with {:?}", audit.code));
        }
        return;
    }
    let events = || facts.events.values().filter(|it| it.attempt.event_type.starts_with(&audit.consumer));
    let is_purged = |event: &Event| event.changes.iter().any(|change| change.operation == "DELETE");
    let (handled, mut unhandled): (Vec<&Event>, Vec<&Event>) =
        events().filter(|it| it.status() == "PUBLISHED" && !is_purged(it)).partition(|it| is_handled(it));
    // The audit may report an event that was published before the inbox's first event as not known.
    let first = events().filter(|it| is_handled(it)).min_by_key(|it| it.receipts[0].0);
    let known_since = first.map_or(0, published_at).max(audit.inbox_began) + HISTORY_LAG;
    // Without `--type`, each type counts from its first handled event that is still in the outbox.
    let mut first_of_type = BTreeMap::new();
    if audit.consumer == KEPT {
        let mut proofs = Vec::from_iter(events().filter(|it| is_handled(it) && !is_purged(it)));
        proofs.sort_by_key(|it| it.receipts[0].0);
        for event in proofs {
            let first = first_of_type.entry(&event.attempt.event_type).or_insert(Millis::MAX);
            if *first == Millis::MAX && event.status() == "PUBLISHED" {
                *first = published_at(event) + HISTORY_LAG;
            }
        }
        unhandled.retain(|it| first_of_type.contains_key(&it.attempt.event_type));
    }
    let mut named: BTreeSet<&String> = audit.missing.iter().collect();
    for event in &unhandled {
        let known_since = *first_of_type.get(&event.attempt.event_type).unwrap_or(&known_since);
        if !named.remove(&event.attempt.event_id) && published_at(event) > known_since {
            wrong(format!("not handled, and not named: {}", told(event)));
        }
    }
    for id in named {
        wrong(format!("named, and not missing: {}", facts.events.get(id).map_or(id.clone(), told)));
    }
    let said = (audit.handled, audit.missing.len() + audit.not_known, audit.code);
    // An audit without `--type` leaves the other consumers' events undecided.
    let is_clean = audit.missing.is_empty() && audit.undecided == 0;
    let expected = (handled.len(), unhandled.len(), Some(if is_clean { 0 } else { 75 }));
    if said != expected {
        wrong(format!("handled, unhandled and exit code are {said:?}, expected {expected:?}"));
    }
}

fn is_handled(event: &Event) -> bool {
    event.receipts.iter().any(|(_, receipt)| !receipt.is_dropped())
}

fn published_at(event: &Event) -> Millis {
    event.changes.iter().find(|it| it.new_status.as_deref() == Some("PUBLISHED")).map_or(0, |it| it.at)
}

#[cfg(test)]
mod tests {
    use super::super::samples::{event, verdict};
    use super::*;
    use crate::ledger::Fate;

    fn broken(missing: &[&str], not_known: usize, handled: usize, code: i32) -> String {
        let early = |name| event(name, Fate::Volatile).published();
        let late = |name| {
            let mut event = early(name);
            event.changes[1].at += 60_000;
            event
        };
        let mut dropped = late("dropped").arrived(2);
        dropped.receipts[0].1.sha256 = "0".into();
        let mut purged = late("purged").published();
        purged.changes[2].operation = "DELETE".into();
        let waiting = event("waiting", Fate::Kept);
        let events = [early("handled").arrived(1), early("early"), late("lost"), dropped, purged, waiting];
        let missing = missing.iter().map(|id| id.to_string()).collect();
        let audit = Audit {
            consumer: "t".into(),
            inbox_began: 1100,
            missing,
            not_known,
            undecided: 0,
            handled,
            code: Some(code),
        };
        let events = events.map(|event| (event.attempt.event_id.clone(), event)).into();
        verdict(judge, &Facts { events, audits: vec![audit], ..Facts::default() })
    }

    #[test]
    fn a_clean_audit_is_a_violation_if_the_table_deletes_published_events() {
        for (code, expected) in [(Some(78), ""), (Some(0), "I14")] {
            let (consumer, inbox_began, missing, not_known, handled) = Default::default();
            let audits =
                vec![Audit { consumer, inbox_began, missing, not_known, undecided: 0, handled, code }];
            assert_eq!(
                verdict(judge, &Facts { table: Table::Deleting, audits, ..Facts::default() }),
                expected
            );
        }
    }

    #[test]
    fn an_audit_with_a_wrong_event_count_or_exit_code_is_a_violation() {
        assert_eq!(broken(&["lost", "dropped"], 1, 1, 75), "");
        assert_eq!(broken(&["lost", "dropped", "early"], 0, 1, 75), "");
        for other in ["handled", "purged", "waiting", "nobody's"] {
            assert_eq!(broken(&["lost", "dropped", other], 0, 1, 75), "I14", "{other}");
        }
        assert_eq!(broken(&["lost"], 2, 1, 75), "I14");
        assert_eq!(broken(&["dropped"], 2, 1, 75), "I14");
        assert_eq!(broken(&["lost", "dropped"], 0, 2, 75), "I14");
        assert_eq!(broken(&["lost", "dropped"], 1, 1, 0), "I14");
    }
}
