//! I17: soon after a fault, the events that were written until its end are published.

use crate::ledger::{Fate, Fault, Millis};
use crate::setting::TROUBLED;

use super::{Event, Facts, Violations};

/// This limit covers the relays' timeouts and back-offs, and a slow machine.
pub const GONE_WITHIN: Millis = 20_000;

/// The ledger's name for a timeout on a broker that is far away, and stays so until the backlog is gone.
pub const TIMEOUT_FAR: &str = "BrokerTimeoutFar";

/// Returns the limit after a fault of this kind. After a timeout, a relay may open channels and probe destinations before
/// it sends at full speed, and each such step takes a round trip.
pub fn gone_within(kind: &str) -> Millis {
    if kind == TIMEOUT_FAR { 2 * GONE_WITHIN } else { GONE_WITHIN }
}

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for fault in &facts.faults {
        let lasted = lasted(facts, fault);
        if lasted > gone_within(&fault.kind) {
            let Fault { kind, healed, .. } = fault;
            let progress = progress(facts, fault);
            violations.add(
                "I17",
                format!("{lasted} ms after {kind} ended at {healed}, its backlog was not gone; {progress}"),
            );
        }
    }
}

/// Describes how the key of a backlog's last event was sent. Many events with short pauses point to a slow machine, and a
/// long pause points to the relays.
fn progress(facts: &Facts, fault: &Fault) -> String {
    let last = backlog(facts, fault).max_by_key(|event| published_at(event));
    let key = last.and_then(|event| event.attempt.key.as_ref());
    let of_key = backlog(facts, fault).filter(|event| event.attempt.key.as_ref() == key);
    let mut times = vec![fault.healed];
    times.extend(of_key.filter_map(published_at).filter(|at| *at > fault.healed));
    times.sort_unstable();
    let pause = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
    format!("the last key, {key:?}, had {} events left, and paused for at most {pause} ms", times.len() - 1)
}

fn backlog<'f>(facts: &'f Facts, fault: &Fault) -> impl Iterator<Item = &'f Event> {
    facts.events.values().filter(|event| event.attempt.at <= fault.healed && is_free(event))
}

/// How long the backlog lasted after the end of a fault. Only the time until another fault is under way counts.
pub fn lasted(facts: &Facts, fault: &Fault) -> Millis {
    // I1 and I4 judge the events that were never published.
    let gone = backlog(facts, fault).filter_map(published_at).max().unwrap_or(0);
    let later_faults = facts.faults.iter().filter(|other| other.healed > fault.healed);
    let disturbed = later_faults.map(|other| other.start).min().unwrap_or(Millis::MAX);
    gone.min(disturbed).saturating_sub(fault.healed)
}

/// Whether the event needs nothing but the relays: no operator, and no exchange that comes and goes.
pub fn is_free(event: &Event) -> bool {
    event.attempt.fate == Fate::Kept
        && !event.attempt.key.as_ref().is_some_and(|key| key.starts_with(TROUBLED))
}

fn published_at(event: &Event) -> Option<Millis> {
    event
        .changes
        .iter()
        .find(|change| change.new_status.as_deref() == Some("PUBLISHED"))
        .map(|change| change.at)
}

#[cfg(test)]
mod tests {
    use super::super::samples::{event, verdict};
    use super::*;

    /// An event that was written at 1000 is published at 30,000.
    fn late(fate: Fate, faults: &[(Millis, Millis)]) -> String {
        let mut event = event("a", fate).published();
        event.changes[1].at = 30_000;
        let fault = |&(start, healed)| Fault { kind: "BrokerKill".into(), relay: None, start, healed };
        let facts = Facts {
            events: [("a".into(), event)].into(),
            faults: faults.iter().map(fault).collect(),
            ..Facts::default()
        };
        verdict(judge, &facts)
    }

    #[test]
    fn a_backlog_that_remains_long_after_its_fault_is_a_violation() {
        assert_eq!(late(Fate::Kept, &[(900, 2000)]), "I17");
        assert_eq!(late(Fate::Kept, &[(900, 2000), (25_000, 26_000)]), "I17");
        assert_eq!(late(Fate::Kept, &[(900, 11_000)]), "");
    }

    #[test]
    fn a_backlog_is_no_violation_if_another_fault_delays_it_or_its_events_are_unrelated() {
        assert_eq!(late(Fate::Kept, &[(900, 2000), (15_000, 16_000)]), "");
        assert_eq!(late(Fate::Kept, &[(900, 2000), (1500, 25_000)]), "");
        assert_eq!(late(Fate::Kept, &[(100, 200)]), "");
        assert_eq!(late(Fate::Brittle, &[(900, 2000)]), "");
    }

    #[test]
    fn a_backlog_has_twice_the_time_after_a_timeout_on_a_slow_broker_but_may_not_trickle() {
        let fault = |kind: &str, start, healed| Fault { kind: kind.into(), relay: None, start, healed };
        for (every, expected) in [(400, ""), (500, "I17")] {
            let trickle = (0..100).map(|n| {
                let mut event = event(&n.to_string(), Fate::Kept).published();
                event.changes[1].at = 5_000 + n * every;
                (n.to_string(), event)
            });
            let faults = vec![fault(TIMEOUT_FAR, 2_000, 5_000), fault("Migration", 46_000, 48_000)];
            let facts = Facts { events: trickle.collect(), faults, ..Facts::default() };
            assert_eq!(verdict(judge, &facts), expected, "an event every {every} ms");
        }
    }
}
