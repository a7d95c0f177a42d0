//! I3: the relays cause a limited number of duplicates. There are two bounds.
//!
//! The first bound is for each event. It may have one duplicate for each attempt that its row records as unconfirmed,
//! and some for each fault that can keep a relay from recording that: a relay that dies or freezes, an unreachable
//! database, conflicting locks, or a deleted exchange, which makes a claim send a channel's messages again. Such a
//! fault allows one duplicate, and one more for every `publish_timeout` that it lasted. It counts if it struck after or
//! shortly before the event was written, and before the event became PUBLISHED.
//!
//! The second bound is for all events together: each fault may duplicate the messages that were in flight. For a relay
//! that loses its broker connection, those are `workers` x `window` messages, half a window of isolated resends, and
//! one message for each further connection that is lost, because a new connection sends a single message until it is
//! answered. For a relay that dies, freezes or loses its claims, they are the rows of four claims. That bound is
//! coarse: claims are seldom full, and most confirms of a lost claim are written before another relay claims the rows.
//! A fault that causes no duplicate by itself, such as an operator's command, adds nothing to the bound.

use std::time::Duration;

use crate::ledger::{Fault, Millis};
use crate::setting::{NODES, ONCE, RELAYS, Settings, settings};

use super::changes::is_unconfirmed;
use super::delivery::told;
use super::{Event, Facts, Violations};

/// How long after its end a fault may still affect a newly written event, on a slow machine.
const AFTERMATH: Millis = 5_000;

/// A relay has at most this many claims open at once.
const CLAIMS_MAX: u64 = 4;

pub fn judge(facts: &Facts, violations: &mut Violations) {
    let mut all = 0;
    for event in facts.events.values() {
        let copies = copies(event);
        all += copies;
        let allowed = allowed(event, &facts.faults);
        if copies > allowed {
            violations.add(
                "I3",
                format!("{copies} copies, by what went wrong meanwhile {allowed} at most: {}", told(event)),
            );
        }
    }
    let bound = bound(&facts.faults);
    if all > bound {
        violations.add("I3", format!("{all} copies, and all faults together may cause {bound}"));
    }
}

/// Returns the number of duplicates of an event, not counting the broker's own redeliveries.
pub fn copies(event: &Event) -> u64 {
    let sent = event.receipts.iter().filter(|(_, receipt)| !receipt.redelivered).count();
    (sent as u64).saturating_sub(1)
}

/// Returns the number of duplicates that the event may have.
fn allowed(event: &Event, faults: &[Fault]) -> u64 {
    let noted = event.changes.iter().filter(|change| is_unconfirmed(change)).count() as u64;
    let published = event.changes.iter().rev().find(|it| it.new_status.as_deref() == Some("PUBLISHED"));
    let until = published.map_or(Millis::MAX, |change| change.at);
    let overlap =
        faults.iter().filter(|fault| fault.start <= until && fault.healed + AFTERMATH >= event.attempt.at);
    noted + overlap.filter(|fault| silences(fault)).map(|fault| 1 + rounds(fault)).sum::<u64>()
}

/// Whether a fault may keep a relay from noting that an attempt ended without a confirm.
fn silences(fault: &Fault) -> bool {
    let others = ["RelayKill", "RelayFreeze", "RelayEnd", "RowsHeld", "IndexBuilt", "ExchangeGone"];
    fault.kind.starts_with("Database") || others.contains(&fault.kind.as_str())
}

/// How often a relay may have given up and tried again under a fault.
fn rounds(fault: &Fault) -> u64 {
    fault.healed.saturating_sub(fault.start) / millis(settings(0).publish_timeout)
}

/// Returns the number of duplicates that all faults together may cause.
pub fn bound(faults: &[Fault]) -> u64 {
    faults.iter().map(cost).sum()
}

/// Returns the number of duplicates that one fault may cause.
pub fn cost(fault: &Fault) -> u64 {
    let one = |of: fn(&Settings) -> u64| fault.relay.map_or(0, |relay| of(&settings(relay)));
    let all = |of: fn(&Settings) -> u64| (0..=ONCE).map(|relay| of(&settings(relay))).sum::<u64>();
    // Each attempt may duplicate the one message that a new connection sends. While no server answers, an attempt takes
    // at least the shortest back-off.
    let retries = (RELAYS as u64 + 1) * (1 + fault.healed.saturating_sub(fault.start) / 1000);
    match fault.kind.as_str() {
        "RelayKill" | "RelayFreeze" => one(claims),
        // A stopping relay may have to exit without the confirms of the messages that it has sent.
        "RelayEnd" => one(window),
        // A relay may move to the node that is restarted next.
        "BrokerNodeRollingRestart" => NODES as u64 * all(window) + retries,
        kind if kind.starts_with("BrokerRoad") => one(window) + retries,
        kind if kind.starts_with("DatabaseRoad") => one(claims),
        kind if kind.starts_with("Broker") => all(window) + retries,
        kind if kind.starts_with("Database") => all(claims),
        "RowsHeld" | "IndexBuilt" => all(claims),
        // The messages in flight are lost with their channel, and the replacement channel may be closed too.
        "ExchangeGone" => 2 * all(window),
        // Messages in flight to the queue may never be confirmed, which closes the connection after `publish_timeout`.
        "QueueGone" => all(window),
        // Each relay resets its connection once. After that only its probes of the queue are sent again.
        "QueueSilent" => all(window) + retries,
        // A claim yields to the migration without waiting for the confirms of a slow broker.
        "Migration" => all(window),
        _ => 0,
    }
}

fn claims(settings: &Settings) -> u64 {
    CLAIMS_MAX * settings.batch_rows
}

fn window(settings: &Settings) -> u64 {
    settings.workers * settings.window + settings.window / 2
}

fn millis(time: Duration) -> Millis {
    time.as_millis() as Millis
}

#[cfg(test)]
mod tests {
    use super::super::samples::{event, verdict};
    use super::*;
    use crate::ledger::Fate;

    fn fault(kind: &str, start: Millis, healed: Millis) -> Fault {
        Fault { kind: kind.into(), relay: Some(1), start, healed }
    }

    fn broken(events: Vec<Event>, faults: Vec<Fault>) -> String {
        let mut facts = Facts { faults, ..Facts::default() };
        facts.events.extend(events.into_iter().map(|event| (event.attempt.event_id.clone(), event)));
        verdict(judge, &facts)
    }

    fn kept() -> Event {
        event("a", Fate::Kept).published().arrived(1)
    }

    /// Returns an event that arrived twice, and whose row records one unconfirmed attempt.
    fn twice(name: &str) -> Event {
        let mut noted = event(name, Fate::Kept).change("relay-1", "WAITING", 0).published();
        noted.changes[1].last_error = Some("unconfirmed x1: connection lost".into());
        noted.arrived(1).arrived(2)
    }

    #[test]
    fn duplicates_within_the_bounds_are_no_violation() {
        let reset = || fault("BrokerRoadReset", 1050, 1060);
        assert_eq!(broken(vec![kept()], vec![]), "");
        assert_eq!(broken(vec![twice("a")], vec![reset()]), "");
        assert_eq!(broken(vec![kept().arrived(2).redelivered()], vec![]), "");
        let killed = || fault("RelayKill", 1050, 1060);
        assert_eq!(broken(vec![kept().arrived(2)], vec![killed()]), "");
        assert_eq!(broken(vec![kept().arrived(2).arrived(3)], vec![killed(), killed()]), "");
        // A long fault allows one more duplicate for each `publish_timeout`.
        let long = fault("DatabaseFreeze", 1050, 1050 + 2 * 3000);
        assert_eq!(broken(vec![kept().arrived(2).arrived(3).arrived(4)], vec![long]), "");
        // A fault that ended just before the event was written may still affect it.
        assert_eq!(broken(vec![kept().arrived(2)], vec![fault("DatabaseKill", 100, 900)]), "");
    }

    #[test]
    fn duplicates_beyond_the_bounds_are_a_violation() {
        assert_eq!(broken(vec![kept().arrived(2)], vec![]), "I3");
        // The row records the attempt, but without any fault the total bound is zero.
        assert_eq!(broken(vec![twice("a")], vec![]), "I3");
        let reset = || fault("BrokerRoadReset", 1050, 1060);
        // After a lost connection, the row must record each unconfirmed attempt.
        assert_eq!(broken(vec![kept().arrived(2)], vec![reset()]), "I3");
        assert_eq!(broken(vec![twice("a").arrived(3)], vec![reset()]), "I3");
        // An operator's commands allow no duplicate.
        assert_eq!(broken(vec![kept().arrived(2)], vec![fault("Operator", 1050, 1060)]), "I3");
        // The fault began after the event was PUBLISHED, when no relay may send it any more.
        assert_eq!(broken(vec![kept().arrived(30)], vec![fault("DatabaseKill", 2000, 2100)]), "I3");
        // The fault began after both messages had arrived.
        assert_eq!(broken(vec![kept().arrived(2)], vec![fault("DatabaseKill", 5000, 6000)]), "I3");
        // The fault ended long before the event was written.
        let mut late = kept().arrived(2);
        late.attempt.at += 60_000;
        late.receipts.iter_mut().for_each(|(_, receipt)| receipt.at += 60_000);
        assert_eq!(broken(vec![late], vec![fault("DatabaseKill", 100, 900)]), "I3");
        // Each event is within its own bound, but 29 duplicates exceed the total bound. Relay 1 has a window of 16.
        assert_eq!(bound(&[reset()]), 16 + 8 + 4);
        let many = |count: usize| (0..count).map(|n| twice(&format!("{n}"))).collect();
        assert_eq!(broken(many(28), vec![reset()]), "");
        assert_eq!(broken(many(29), vec![reset()]), "I3");
    }
}
