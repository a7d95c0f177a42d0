//! I15: beside a migration, the relays keep no writer waiting for long.

use crate::ledger::{Fault, Millis};

use super::{Facts, Violations};

/// A claim that waits for the broker gives way after two seconds. The rest is for a slow machine.
const WAIT_MAX: Millis = 3_500;

/// A relay cannot give way while it waits for the broker's answer to a request, such as whether an exchange exists.
const ANSWER_MAX: Millis = 5_000;

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for (from, to) in beside_migrations(facts).filter(|(from, to)| to - from > wait_max(facts, *from, *to)) {
        violations.add("I15", format!("a writer waited {} ms beside a migration, from {from} on", to - from));
    }
}

fn wait_max(facts: &Facts, from: Millis, to: Millis) -> Millis {
    // During `RelayEnd` the relay's connection to the broker may be silenced too.
    let silences_broker = |fault: &Fault| fault.kind.starts_with("Broker") || fault.kind == "RelayEnd";
    if met(facts, from, to).any(silences_broker) { WAIT_MAX + ANSWER_MAX } else { WAIT_MAX }
}

/// The faults that were under way at some time during a wait.
fn met(facts: &Facts, from: Millis, to: Millis) -> impl Iterator<Item = &Fault> {
    facts.faults.iter().filter(move |fault| fault.start <= to && from <= fault.healed)
}

/// Returns the writers' waits that overlap a migration, except those that also overlap a fault that holds locks itself.
pub fn beside_migrations(facts: &Facts) -> impl Iterator<Item = (Millis, Millis)> {
    facts.waits.iter().copied().filter(|(from, to)| {
        met(facts, *from, *to).any(|it| it.kind == "Migration") && !met(facts, *from, *to).any(holds_locks)
    })
}

fn holds_locks(fault: &Fault) -> bool {
    ["Database", "RelayFreeze", "RowsHeld", "IndexBuilt"].iter().any(|kind| fault.kind.starts_with(kind))
}

#[cfg(test)]
mod tests {
    use super::super::samples::verdict;
    use super::*;

    #[test]
    fn a_long_wait_during_a_migration_is_a_violation_unless_another_fault_holds_the_locks() {
        for (wait, other, expected) in [
            (4000, "Once", "I15"),
            (4000, "BrokerAlarm", ""),
            (9000, "BrokerAlarm", "I15"),
            (300, "Once", ""),
            (4000, "RelayFreeze", ""),
        ] {
            let fault = |kind: &str| Fault { kind: kind.into(), relay: None, start: 900, healed: 6000 };
            let (faults, waits) = (vec![fault("Migration"), fault(other)], vec![(1000, 1000 + wait)]);
            assert_eq!(verdict(judge, &Facts { faults, waits, ..Facts::default() }), expected, "{other}");
        }
    }
}
