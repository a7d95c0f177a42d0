//! I19: a relay whose connections confirm nothing soon publishes through another connection.
//!
//! Each relay is judged by itself, because one relay that has recovered sends the events of all. A relay that was started
//! anew would pass, but no fault restarts one meanwhile, and an exit of its own breaks I10.

use crate::ledger::{Fault, Millis};
use crate::setting::{RELAYS, name, settings};

use super::{Event, Facts, Violations};

/// The fault's name in the ledger.
pub const BROKER_MUTE: &str = "BrokerMute";

/// This many connections of each relay confirm nothing: the one that it has, and its next one.
pub const MUTE_CONNECTIONS: u64 = 2;

/// A relay may stay on each mute connection for this many times `publish_timeout`.
const TIMEOUTS_PER_CONNECTION: u64 = 3;

/// This allowance covers poll intervals, back-offs and a slow machine.
const SLACK: Millis = 10_000;

/// Returns the limit for the time from the start of the fault until each relay publishes again.
pub fn published_within() -> Millis {
    MUTE_CONNECTIONS * TIMEOUTS_PER_CONNECTION * settings(0).publish_timeout.as_millis() as Millis + SLACK
}

pub fn judge(facts: &Facts, violations: &mut Violations) {
    let limit = published_within();
    for (relay, took) in recoveries(facts) {
        if took.is_none_or(|took| took > limit) {
            let story = format!("{} published nothing for {limit} ms after its node fell mute", name(relay));
            violations.add("I19", story);
        }
    }
}

/// Returns how long each relay took to publish again after its node fell mute. `None` means that it never did.
pub fn recoveries(facts: &Facts) -> impl Iterator<Item = (usize, Option<Millis>)> {
    let faults = facts.faults.iter().filter(|fault| fault.kind == BROKER_MUTE);
    faults.flat_map(move |fault| (0..RELAYS).map(move |relay| (relay, took(facts, fault, relay))))
}

/// Only events that were inserted after the fault began count. An earlier one may have had its confirm before the fault,
/// and be marked as published only when its claim times out.
fn took(facts: &Facts, fault: &Fault, relay: usize) -> Option<Millis> {
    let is_new =
        |event: &&Event| event.changes.iter().any(|it| it.operation == "INSERT" && it.at >= fault.start);
    let (changes, who) = (facts.events.values().filter(is_new).flat_map(|event| &event.changes), name(relay));
    let published = changes.filter(|it| it.who == who && it.new_status.as_deref() == Some("PUBLISHED"));
    published.map(|change| change.at.saturating_sub(fault.start)).min()
}

#[cfg(test)]
mod tests {
    use super::super::samples::{event, verdict};
    use super::*;
    use crate::ledger::Fate;

    const START: Millis = 100_000;

    /// Returns an event that is inserted and then published by a relay at these times.
    fn published(relay: usize, inserted_at: Millis, published_at: Millis) -> Event {
        let mut event =
            event(&format!("{relay}-{inserted_at}"), Fate::Kept).change(&name(relay), "PUBLISHED", 0);
        (event.changes[0].at, event.changes[1].at) = (inserted_at, published_at);
        event
    }

    /// Judges a fault after which relays 0 and 1 publish in time, and relay 2 publishes these events.
    fn broken(kind: &str, mut events: Vec<Event>) -> String {
        events.extend([0, 1].map(|relay| published(relay, START + 10, START + 7_000)));
        let facts = Facts {
            events: events.into_iter().map(|event| (event.attempt.event_id.clone(), event)).collect(),
            faults: vec![Fault { kind: kind.into(), relay: None, start: START, healed: START + 29_000 }],
            ..Facts::default()
        };
        verdict(judge, &facts)
    }

    #[test]
    fn a_relay_that_stays_on_a_mute_node_is_a_violation_although_the_others_publish() {
        assert_eq!(broken(BROKER_MUTE, vec![published(2, START + 10, START + 28_000)]), "");
        assert_eq!(broken(BROKER_MUTE, vec![published(2, START + 10, START + 28_001)]), "I19");
        assert_eq!(broken(BROKER_MUTE, vec![]), "I19");
        assert_eq!(broken("BrokerFreeze", vec![]), "");
    }

    #[test]
    fn settling_an_event_from_before_the_fault_is_no_recovery() {
        assert_eq!(broken(BROKER_MUTE, vec![published(2, START - 10, START + 3_000)]), "I19");
    }
}
