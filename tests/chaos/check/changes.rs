//! I7 and I8: outages count as no failure, and only the owner of a claim changes its rows.

use crate::ledger::Fate;

use super::delivery::told;
use super::{Change, Event, Facts, Violations};

/// A `last_error` that begins with this text means back-pressure from the broker, which is not counted as a failure.
const BUSY: &str = "nacked by the broker";

pub fn judge(facts: &Facts, violations: &mut Violations) {
    for event in facts.events.values() {
        for change in &event.changes {
            counted(event, change, violations);
            written(event, change, violations);
        }
    }
}

/// I7: the failure count never rises for an event that the broker accepts whenever both servers are up.
fn counted(event: &Event, change: &Change, violations: &mut Violations) {
    let may_fail = matches!(event.attempt.fate, Fate::Refused | Fate::Brittle | Fate::Volatile);
    if change.new_count > change.old_count && !may_fail {
        violations.add("I7", format!("an outage was counted: {}", told(event)));
    }
}

/// I8: an operator never skips a PUBLISHED or EXPIRED event, a relay never changes a finished or DEAD one, and each
/// refusal raises `fail_count` by exactly one. A relay that wrote after losing its claim would break the last rule,
/// because the row's new owner has already counted.
fn written(event: &Event, change: &Change, violations: &mut Violations) {
    let (old, new) = (change.old_status.as_deref(), change.new_status.as_deref());
    if change.operation != "UPDATE" {
        return;
    }
    if change.who == "operator" {
        if new == Some("SKIPPED") && matches!(old, Some("PUBLISHED" | "EXPIRED")) {
            violations.add("I8", format!("given up although it was over: {}", told(event)));
        }
        return;
    }
    if matches!(old, Some("PUBLISHED" | "DEAD" | "EXPIRED" | "SKIPPED")) {
        violations.add("I8", format!("{} wrote over {old:?}: {}", change.who, told(event)));
    }
    let more = change.new_count - change.old_count;
    let is_busy = change.last_error.as_ref().is_some_and(|text| text.starts_with(BUSY));
    let fits = match new {
        Some("FAILED") if old == Some("FAILED") && is_unconfirmed(change) => more == 0,
        Some("FAILED") => more == i64::from(!is_busy),
        // An unsendable event becomes DEAD at once, without a counted failure.
        Some("DEAD") => more == 1 || event.attempt.fate == Fate::Unsendable,
        _ => more == 0,
    };
    if !fits {
        violations.add("I8", format!("{} counted from what was no longer so: {}", change.who, told(event)));
    }
}

/// Whether the change records an attempt without a confirm, which leaves the status as it is.
pub fn is_unconfirmed(change: &Change) -> bool {
    change.last_error.as_ref().is_some_and(|text| text.starts_with("unconfirmed x"))
}

#[cfg(test)]
mod tests {
    use super::super::samples::{broken, event};
    use super::*;

    #[test]
    fn legitimate_status_and_count_changes_are_no_violation() {
        let mut noted = event("a", Fate::Refused).failed(1).failed(1);
        noted.changes[2].last_error = Some("unconfirmed x1: gone".into());
        let mut busy = event("a", Fate::Refused).failed(5).failed(5);
        busy.changes[1].old_count = 4;
        busy.changes[2].last_error = Some("nacked by the broker: a queue is full".into());
        let cases = [
            event("a", Fate::Kept).published(),
            event("a", Fate::Kept).change("relay-1", "WAITING", 0).published(),
            event("a", Fate::Refused).failed(1).failed(2).dead(3),
            event("a", Fate::Refused).failed(1).dead(2).change("operator", "FAILED", 0).failed(1),
            event("a", Fate::Brittle).failed(1).published(),
            event("a", Fate::Unsendable).dead(0).skipped(),
            event("a", Fate::Over).expired(),
            noted,
            busy,
        ];
        for case in cases {
            let story = told(&case);
            assert_eq!(broken(judge, vec![case]), "", "{story}");
        }
    }

    #[test]
    fn raising_fail_count_for_an_outage_or_overwriting_a_newer_status_is_a_violation() {
        let cases = [
            ("I7", event("a", Fate::Kept).failed(1)),
            ("I7", event("a", Fate::Nobody).failed(1).published()),
            ("I7 I8", event("a", Fate::Kept).change("relay-0", "WAITING", 1)),
            ("I8", event("a", Fate::Kept).published().change("relay-1", "WAITING", 0)),
            ("I8", event("a", Fate::Refused).dead(1).failed(2)),
            // Two relays had the row, and both counted from zero.
            ("I8", event("a", Fate::Refused).failed(1).failed(1)),
            ("I8", event("a", Fate::Refused).failed(1).failed(2).failed(1)),
            ("I8", event("a", Fate::Refused).failed(1).failed(3)),
        ];
        for (expected, case) in cases {
            let story = told(&case);
            assert_eq!(broken(judge, vec![case]), expected, "{story}");
        }
    }
}
