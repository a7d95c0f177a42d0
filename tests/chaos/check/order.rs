//! I6: the events of one key arrive in the order of the versions that their writers gave the key's row.

use std::collections::BTreeMap;

use crate::ledger::Silence;

use super::delivery::told;
use super::{Event, Facts, Violations};

pub fn judge(facts: &Facts, violations: &mut Violations) {
    arrivals(facts, violations);
    for events in by_key(facts).values() {
        ids_rise(events, violations);
        replayed(events, facts, violations);
        held_back(events, violations);
        for silence in &facts.silences {
            held_back_by_silence(events, silence, violations);
        }
    }
}

/// The committed events of each key, in the order in which they have to arrive.
pub fn by_key(facts: &Facts) -> BTreeMap<&str, Vec<&Event>> {
    let mut keys: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in facts.events.values().filter(|event| event.committed()) {
        if let Some(key) = &event.attempt.key {
            keys.entry(key).or_default().push(event);
        }
    }
    keys.values_mut().for_each(|events| events.sort_by_key(|event| (event.attempt.version, event.attempt.n)));
    keys
}

/// Compares each event's first arrival with the last one among the events before it in its queue. Each queue has its
/// own consumer, so arrivals from two queues have no order.
pub fn arrivals(facts: &Facts, violations: &mut Violations) {
    for events in by_key(facts).values() {
        let mut last: BTreeMap<&str, (usize, &Event)> = BTreeMap::new();
        for event in events {
            let Some(&(place, _)) = event.receipts.first() else { continue };
            match last.get(event.attempt.queue.as_str()) {
                Some(&(before, other)) if before > place => {
                    let story =
                        format!("{} came at {place}, before {} at {before}", told(event), told(other));
                    violations.add("I6", story);
                }
                _ => drop(last.insert(&event.attempt.queue, (place, event))),
            }
        }
    }
}

/// Compares the positions of a key's events in the replay.
fn replayed(events: &[&Event], facts: &Facts, violations: &mut Violations) {
    let places: Vec<(usize, &Event)> = events
        .iter()
        .filter_map(|event| Some((*facts.replayed.get(&event.attempt.event_id)?, *event)))
        .collect();
    for pair in places.windows(2).filter(|pair| pair[0].0 > pair[1].0) {
        violations.add("I6", format!("{} was replayed before {}", told(pair[1].1), told(pair[0].1)));
    }
}

/// The relay orders by row id, so the ids must rise with the versions. This also covers the events that were purged
/// before the replay.
fn ids_rise(events: &[&Event], violations: &mut Violations) {
    for pair in events.windows(2).filter(|pair| pair[0].id() > pair[1].id()) {
        violations.add("I6", format!("{} has a lower id than the earlier {}", told(pair[1]), told(pair[0])));
    }
}

/// No event may arrive while an earlier event of its key is unfinished or DEAD.
fn held_back(events: &[&Event], violations: &mut Violations) {
    let mut in_the_way: Vec<&Event> = Vec::new();
    for event in events {
        if let Some((_, receipt)) = event.receipts.first() {
            for other in &in_the_way {
                // An event that is skipped or expires no longer blocks its key.
                let freed = other
                    .changes
                    .iter()
                    .find(|it| matches!(it.new_status.as_deref(), Some("SKIPPED" | "EXPIRED")));
                if freed.is_none_or(|freed| receipt.at < freed.at && freed.who == "operator") {
                    violations
                        .add("I6", format!("{} came past {}, which is unresolved", told(event), told(other)));
                }
            }
        }
        if !event.was("PUBLISHED") {
            in_the_way.push(event);
        }
    }
}

/// An event that is written for a silent queue gets no confirm until the silence ends, so no later event of its key may
/// arrive before that, in any queue.
fn held_back_by_silence(events: &[&Event], silence: &Silence, violations: &mut Violations) {
    let mut rest = events.iter().skip_while(|event| !event.is_written_into(silence));
    let Some(first) = rest.next() else { return };
    for event in rest.filter(|event| event.receipts.iter().any(|(_, receipt)| receipt.at < silence.to)) {
        violations.add("I6", format!("{} came past {}, whose queue was silent", told(event), told(first)));
    }
}

/// Returns how many pairs of consecutive events of one key were compared.
pub fn compared(facts: &Facts) -> usize {
    let mut arrived: BTreeMap<&str, usize> = BTreeMap::new();
    for event in facts.events.values().filter(|event| event.committed() && !event.receipts.is_empty()) {
        if let Some(key) = &event.attempt.key {
            *arrived.entry(key).or_default() += 1;
        }
    }
    arrived.values().map(|count| count - 1).sum()
}

#[cfg(test)]
mod tests {
    use super::super::samples::{broken, event, verdict};
    use super::*;
    use crate::check::Logs;
    use crate::ledger::{Entry, Fate};

    fn kept(name: &str, id: i64) -> Event {
        event(name, Fate::Kept).row(id, "k").published()
    }

    #[test]
    fn arrivals_in_key_order_are_no_violation() {
        let cases = [
            vec![kept("a", 1).arrived(1), kept("b", 2).arrived(2), kept("c", 3).arrived(5)],
            // A duplicate may arrive at any time after the original.
            vec![kept("a", 1).arrived(1).arrived(9), kept("b", 2).arrived(2)],
            // Events of different keys, or without a key, may arrive in any order.
            vec![kept("a", 1).arrived(2), event("b", Fate::Kept).row(2, "other").published().arrived(1)],
            vec![kept("a", 1).arrived(2), event("b", Fate::Kept).published().arrived(1)],
            // The first event is skipped at 1200, which unblocks the key before the second arrives at 1300.
            vec![event("a", Fate::Unsendable).row(1, "k").dead(0).skipped(), kept("b", 2).arrived(3)],
            vec![event("a", Fate::Over).row(1, "k").expired(), kept("b", 2).arrived(1)],
            vec![kept("a", 1).arrived(1), event("b", Fate::Kept).row(2, "k")],
        ];
        for case in cases {
            assert_eq!(broken(judge, case), "");
        }
    }

    #[test]
    fn arrivals_are_judged_by_version_and_not_by_row_id() {
        let overtaken = || kept("a", 1).version(3);
        assert_eq!(broken(arrivals, vec![overtaken().arrived(1), kept("b", 2).arrived(2)]), "I6");
        assert_eq!(broken(arrivals, vec![overtaken().arrived(2), kept("b", 2).arrived(1)]), "");
    }

    #[test]
    fn an_overtaken_event_must_get_a_new_row_id_even_if_it_arrives_in_order() {
        let overtaken = || event("a", Fate::Kept).row(1, "k").version(3);
        let with = |event: Event| vec![event.published().arrived(2), kept("b", 2).arrived(1)];
        assert_eq!(broken(judge, with(overtaken())), "I6");
        assert_eq!(broken(judge, with(overtaken().new_id(3))), "");
    }

    #[test]
    fn a_replay_out_of_order_is_a_violation_but_one_without_a_purged_event_is_not() {
        for (replay, expected) in [("abc", ""), ("ac", ""), ("abac", ""), ("bac", "I6"), ("ca", "I6")] {
            let entry = Entry::Replayed(replay.chars().map(String::from).collect());
            let mut facts = Facts::new(vec![entry], Vec::new(), Logs::default(), 0);
            for (name, id) in [("a", 1), ("b", 2), ("c", 3)] {
                facts.events.insert(name.into(), kept(name, id).arrived(id as usize));
            }
            assert_eq!(verdict(judge, &facts), expected, "{replay}");
        }
    }

    #[test]
    fn an_event_that_overtakes_an_earlier_one_of_its_key_is_a_violation() {
        let cases = [
            vec![kept("a", 1).arrived(2), kept("b", 2).arrived(1)],
            // The duplicate of b arrives in order, but only the first arrival counts.
            vec![kept("a", 1).arrived(2), kept("b", 2).arrived(1).arrived(3)],
            vec![kept("a", 1).arrived(1), kept("b", 2).arrived(3), kept("c", 3).arrived(2)],
            vec![event("a", Fate::Kept).row(1, "k"), kept("b", 2).arrived(1)],
            vec![event("a", Fate::Refused).row(1, "k").failed(1), kept("b", 2).arrived(1)],
            vec![event("a", Fate::Unsendable).row(1, "k").dead(0), kept("b", 2).arrived(9)],
            // The second event arrives at 1100, before the first is skipped at 1200.
            vec![event("a", Fate::Unsendable).row(1, "k").dead(0).skipped(), kept("b", 2).arrived(1)],
            vec![
                event("a", Fate::Unsendable).row(1, "k").dead(0),
                event("b", Fate::Over).row(2, "k").expired(),
                kept("c", 3).arrived(9),
            ],
        ];
        for case in cases {
            let stories: Vec<String> = case.iter().map(told).collect();
            assert_eq!(broken(judge, case), "I6", "{stories:?}");
        }
        // Within one transaction, the order of the appends counts.
        let mut appended_first = kept("b", 2).version(1).arrived(2);
        appended_first.attempt.n = 0;
        assert_eq!(broken(judge, vec![kept("a", 1).arrived(1), appended_first]), "I6");
    }

    #[test]
    fn overtaking_an_event_of_another_queue_is_a_violation_only_while_that_queue_is_silent() {
        for (silence, expected) in [((900, 1200), "I6"), ((900, 1050), ""), ((1050, 1200), "")] {
            let mut first = event("a", Fate::Kept).row(1, "k").published();
            first.attempt.queue = crate::setting::STALLING.into();
            let second = event("b", Fate::Kept).row(2, "k").published().arrived(1);
            let facts = Facts {
                events: [("a".into(), first.arrived(5)), ("b".into(), second)].into(),
                silences: vec![Silence { from: silence.0, to: silence.1 }],
                ..Facts::default()
            };
            assert_eq!(verdict(judge, &facts), expected, "{silence:?}");
        }
    }
}
