//! I13: a relay whose node is gone soon publishes through another one.

use std::fmt;

use crate::ledger::{Failover, Millis};

use super::{Facts, Violations};

/// The limit if the node closes its connections.
const TOLD_MAX: Millis = 3_000;

/// The limit if the node goes silent: two heartbeats of 10 s, and the time to connect to another node.
const UNTOLD_MAX: Millis = 22_000;

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for failover in &facts.failovers {
        if failover.took.is_none_or(|took| took > failover.bound()) {
            violations.add("I13", failover.to_string());
        }
    }
}

impl Failover {
    fn bound(&self) -> Millis {
        if ["Silent", "Partition"].contains(&self.fault.as_str()) { UNTOLD_MAX } else { TOLD_MAX }
    }
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let took = self.took.map_or("no publish".into(), |took| format!("{took} ms to the next publish"));
        write!(f, "{}: {took}, of at most {} ms (load average {})", self.fault, self.bound(), self.load)
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::verdict;
    use super::*;

    #[test]
    fn a_late_or_missing_publish_after_a_failover_is_a_violation() {
        let cases = [
            ("Kill", Some(3_000), ""),
            ("Kill", Some(3_001), "I13"),
            ("Drain", Some(15_000), "I13"),
            ("Silent", Some(20_000), ""),
            ("Silent", Some(30_000), "I13"),
            ("Partition", None, "I13"),
        ];
        for (fault, took, expected) in cases {
            let failovers = vec![Failover { fault: fault.into(), took, load: "0.5".into() }];
            assert_eq!(
                verdict(judge, &Facts { failovers, ..Facts::default() }),
                expected,
                "{fault} {took:?}"
            );
        }
    }
}
