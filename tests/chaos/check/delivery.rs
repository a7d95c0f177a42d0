//! I1, I2, I4 and I5: the right events arrive, no others do, and the table's statuses agree with that.

use crate::ledger::{Fate, Outcome, Receipt, Silence};
use crate::setting::TROUBLED;

use super::{Change, Event, Facts, Violations};

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for receipt in &facts.strangers {
        violations.add("I2", format!("nobody has attempted {receipt:?}"));
    }
    for event in facts.events.values() {
        if event.committed() == (event.outcome == Outcome::RolledBack) && event.outcome != Outcome::Unknown {
            violations.add("I1", format!("the table knows better than its writer: {}", told(event)));
        }
        arrived_as_it_was(event, violations);
        if event.committed() {
            arrived(event, violations);
            ended(event, violations);
            told_truly(event, violations);
            for silence in &facts.silences {
                unpublished_during(silence, event, violations);
            }
        }
    }
}

/// I1: an event that must arrive did arrive. A lost event that is marked PUBLISHED also breaks I5.
fn arrived(event: &Event, violations: &mut Violations) {
    if is_kept(event) && event.receipts.is_empty() {
        violations.add("I1", format!("lost: {}", told(event)));
        if event.was("PUBLISHED") {
            violations.add("I5", format!("PUBLISHED, and never arrived: {}", told(event)));
        }
    }
}

/// Whether the event must arrive. One that an operator skipped need not.
pub fn is_kept(event: &Event) -> bool {
    matches!(event.attempt.fate, Fate::Kept | Fate::Brittle) && !is_given_up(event)
}

/// Whether the operator skipped the event as planned: it skips the first event of any `TROUBLED` key.
fn is_given_up(event: &Event) -> bool {
    event.status() == "SKIPPED" && event.attempt.key.as_ref().is_some_and(|key| key.starts_with(TROUBLED))
}

/// I2: only committed and sendable events arrive, and they arrive unchanged.
fn arrived_as_it_was(event: &Event, violations: &mut Violations) {
    let attempt = &event.attempt;
    for (_, receipt) in &event.receipts {
        let expected = Receipt {
            queue: attempt.queue.clone(),
            event_id: attempt.event_id.clone(),
            event_type: attempt.event_type.clone(),
            exchange: attempt.exchange.clone(),
            routing_key: attempt.routing_key.clone(),
            sha256: attempt.sha256.clone(),
            key: attempt.key.clone(),
            n: attempt.n,
            ..receipt.clone()
        };
        if !event.committed() {
            violations.add("I2", format!("arrived, and was never committed: {}", told(event)));
        } else if !matches!(attempt.fate, Fate::Kept | Fate::Brittle | Fate::Volatile | Fate::Brief) {
            violations.add("I2", format!("must not arrive: {}", told(event)));
        } else if expected != *receipt {
            violations.add("I2", format!("arrived as another one: {receipt:?} of {}", told(event)));
        }
    }
}

/// I4: the event's final status fits its fate.
fn ended(event: &Event, violations: &mut Violations) {
    let status = event.status();
    let fits = match event.attempt.fate {
        Fate::Kept | Fate::Brittle | Fate::Volatile | Fate::Nobody => {
            status == "PUBLISHED" || is_given_up(event)
        }
        Fate::Brief | Fate::Over => ["PUBLISHED", "EXPIRED"].contains(&status),
        Fate::Refused => ["FAILED", "DEAD", "SKIPPED"].contains(&status),
        Fate::Unsendable => ["DEAD", "SKIPPED"].contains(&status),
        Fate::GivenUp => status == "SKIPPED",
    };
    if !fits {
        violations.add("I4", format!("{status} in the end: {}", told(event)));
    }
}

/// I5: an undeliverable event is never PUBLISHED, and each FAILED, DEAD or EXPIRED row has a reason.
pub fn told_truly(event: &Event, violations: &mut Violations) {
    let fate = event.attempt.fate;
    if event.was("PUBLISHED") && matches!(fate, Fate::Refused | Fate::Unsendable | Fate::Over | Fate::GivenUp)
    {
        violations.add("I5", format!("PUBLISHED, and no queue took it: {}", told(event)));
    }
    for change in &event.changes {
        let is_told = change.last_error.as_ref().is_some_and(|text| !text.is_empty());
        if matches!(change.new_status.as_deref(), Some("FAILED" | "DEAD" | "EXPIRED")) && !is_told {
            violations.add("I5", format!("{:?} without a reason: {}", change.new_status, told(event)));
        }
    }
}

/// I5: an event that is written for a silent queue has no confirm until the silence ends. This also shows that the fault
/// did silence the queue.
fn unpublished_during(silence: &Silence, event: &Event, violations: &mut Violations) {
    let is_early =
        |change: &Change| change.new_status.as_deref() == Some("PUBLISHED") && change.at < silence.to;
    if event.is_written_into(silence) && event.changes.iter().any(is_early) {
        violations.add("I5", format!("PUBLISHED while its queue was silent: {}", told(event)));
    }
}

/// Describes an event with all its changes and arrivals, for the report of a violation.
pub fn told(event: &Event) -> String {
    let attempt = &event.attempt;
    let changes: Vec<String> = event
        .changes
        .iter()
        .map(|it| {
            format!(
                "{} {} {} {} by {}{}",
                it.at,
                it.operation,
                it.new_status.as_deref().unwrap_or("-"),
                it.new_count,
                it.who,
                it.last_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default()
            )
        })
        .collect();
    let receipts: Vec<String> = event
        .receipts
        .iter()
        .map(|(_, it)| format!("{}{}", it.at, if it.redelivered { " again" } else { "" }))
        .collect();
    format!(
        "{} {:?} {} version {} n {} key {:?} row {} {:?} at {}; changes [{}]; arrivals [{}]",
        attempt.event_id,
        attempt.fate,
        attempt.event_type,
        attempt.version,
        attempt.n,
        attempt.key,
        event.id(),
        event.outcome,
        attempt.at,
        changes.join("; "),
        receipts.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::super::samples::{broken, event, verdict};
    use super::*;

    #[test]
    fn correct_deliveries_and_statuses_are_no_violation() {
        let cases = [
            event("a", Fate::Kept).published().arrived(1),
            event("a", Fate::Kept).published().arrived(1).arrived(2),
            event("a", Fate::Kept).rolled_back(),
            event("a", Fate::Kept).unknown().not_there(),
            event("a", Fate::Kept).unknown().published().arrived(1),
            event("a", Fate::Kept).row(1, "troubled-1").skipped(),
            event("a", Fate::Volatile).published(),
            event("a", Fate::Nobody).published(),
            event("a", Fate::Refused).failed(1),
            event("a", Fate::Refused).failed(1).dead(2),
            event("a", Fate::Unsendable).dead(0),
            event("a", Fate::GivenUp).skipped(),
            event("a", Fate::Over).expired(),
            event("a", Fate::Brief).expired(),
            event("a", Fate::Brief).published(),
        ];
        for case in cases {
            assert_eq!(broken(judge, vec![case]), "");
        }
    }

    #[test]
    fn lost_invented_altered_and_stuck_events_are_violations() {
        let mut other = event("a", Fate::Kept).published().arrived(1);
        other.receipts[0].1.sha256 = "other".into();
        let mut unexplained = event("a", Fate::Refused).failed(1);
        unexplained.changes[1].last_error = None;
        let cases = [
            ("I1 I5", event("a", Fate::Kept).published()),
            ("I1 I4", event("a", Fate::Kept)),
            ("I1 I4", event("a", Fate::Kept).skipped()),
            ("I4", event("a", Fate::Kept).arrived(1)),
            ("I1 I4", event("a", Fate::Kept).dead(3)),
            ("I1 I5", event("a", Fate::Brittle).published()),
            ("I1", event("a", Fate::Kept).not_there()),
            ("I1", event("a", Fate::Volatile).published().writer_said(Outcome::RolledBack)),
            ("I2", event("a", Fate::Kept).rolled_back().arrived(1)),
            ("I2", event("a", Fate::Kept).unknown().not_there().arrived(1)),
            ("I2", event("a", Fate::Refused).failed(1).arrived(1)),
            ("I2", event("a", Fate::Over).expired().arrived(1)),
            ("I2", event("a", Fate::GivenUp).skipped().arrived(1)),
            ("I2", other),
            ("I4", event("a", Fate::Volatile).failed(1)),
            ("I4", event("a", Fate::GivenUp)),
            ("I4 I5", event("a", Fate::Refused).published()),
            ("I5", unexplained),
        ];
        for (expected, case) in cases {
            let story = told(&case);
            assert_eq!(broken(judge, vec![case]), expected, "{story}");
        }
        let mut facts = Facts::default();
        facts.strangers.push(event("a", Fate::Kept).arrived(1).receipts.remove(0).1);
        let mut violations = Violations::default();
        judge(&facts, &mut violations);
        assert_eq!(violations.0.keys().copied().collect::<Vec<_>>(), ["I2"]);
    }

    #[test]
    fn an_event_marked_published_while_its_queue_is_silent_is_a_violation() {
        for (from, to, expected) in [(900, 1200, "I5"), (900, 1050, ""), (1050, 1200, "")] {
            let mut stalled = event("a", Fate::Kept).published();
            stalled.attempt.queue = crate::setting::STALLING.into();
            let facts = Facts {
                events: [("a".into(), stalled.arrived(3))].into(),
                silences: vec![Silence { from, to }],
                ..Facts::default()
            };
            assert_eq!(verdict(judge, &facts), expected, "{from} to {to}");
        }
    }
}
