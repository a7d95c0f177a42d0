//! I4 for the relays: each publishes again once all faults are over. This file also measures how soon after each fault.

use crate::ledger::{Fault, Millis};
use crate::setting::{RELAYS, name};

use super::{Facts, Violations};

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for relay in 0..RELAYS {
        if next_published(facts, relay, facts.healed).is_none() {
            violations.add("I4", format!("{} published nothing after the last fault", name(relay)));
        }
    }
}

/// Returns the time from the end of a fault, and of those that overlap it, to the next publish. If the fault struck one
/// relay, only that relay's publishes count. Returns `None` if nothing was published afterwards.
pub fn took(facts: &Facts, arrivals: &[Millis], fault: &Fault) -> Option<Millis> {
    let whole = whole_at(fault, &facts.faults);
    let next = match fault.relay.filter(|relay| *relay < RELAYS) {
        Some(relay) => next_published(facts, relay, whole),
        None => arrivals.get(arrivals.partition_point(|at| *at < whole)).copied(),
    };
    next.map(|at| at - whole)
}

/// When a relay next had an event PUBLISHED.
fn next_published(facts: &Facts, relay: usize, since: Millis) -> Option<Millis> {
    let times = facts.published.get(&name(relay))?;
    times.get(times.partition_point(|at| *at < since)).copied()
}

/// Returns when `fault` had ended, as had every overlapping server outage and every overlapping fault of the same
/// relay.
fn whole_at(fault: &Fault, faults: &[Fault]) -> Millis {
    let is_in_the_way = |it: &&Fault| match it.relay {
        Some(relay) => fault.relay == Some(relay),
        None => it.kind.starts_with("Broker") || it.kind.starts_with("Database"),
    };
    let mut at = fault.healed;
    while let Some(later) = faults.iter().filter(is_in_the_way).find(|it| it.start <= at && at < it.healed) {
        at = later.healed;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::super::samples::verdict;
    use super::*;

    fn fault(kind: &str, relay: Option<usize>, start: Millis, healed: Millis) -> Fault {
        Fault { kind: kind.into(), relay, start, healed }
    }

    fn facts() -> Facts {
        let published = (0..RELAYS).map(|relay| (name(relay), vec![1000, 3000 + relay as Millis])).collect();
        Facts { published, healed: 2000, ..Facts::default() }
    }

    #[test]
    fn a_relay_that_publishes_nothing_after_the_faults_is_a_violation() {
        assert_eq!(verdict(judge, &facts()), "");
        let mut stuck = facts();
        stuck.published.insert(name(1), vec![1000, 1900]);
        assert_eq!(verdict(judge, &stuck), "I4");
    }

    #[test]
    fn recovery_time_runs_from_the_end_of_overlapping_faults_until_the_affected_relay_publishes() {
        let mut facts = facts();
        facts.faults =
            vec![fault("BrokerKill", None, 1100, 1150), fault("BrokerRoadSlow", Some(2), 1140, 1160)];
        let took = |fault: &Fault| took(&facts, &[900, 1200], fault);
        assert_eq!(took(&facts.faults[0]), Some(50));
        assert_eq!(took(&fault("RelayKill", Some(2), 1000, 1120)), Some(3002 - 1160));
        assert_eq!(took(&fault("Once", Some(RELAYS), 0, 800)), Some(100));
        assert_eq!(took(&fault("Operator", None, 0, 9999)), None);
    }
}
