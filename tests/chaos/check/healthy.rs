//! I18: beside a queue that confirms nothing, the events of other queues arrive promptly.
//!
//! When the silence begins, each relay may wait for one `publish_timeout`. Afterwards the healthy events hardly wait. That
//! part is judged by the median, because a loaded machine delays some events by seconds, and a relay that keeps waiting for
//! the silent queue delays most of them.

use std::collections::BTreeMap;
use std::fmt;

use crate::ledger::{Millis, Silence};
use crate::setting::{RELAYS, STALLING, settings};

use super::backlog::{GONE_WITHIN, is_free};
use super::delivery::told;
use super::order::by_key;
use super::{Event, Facts, Violations};

/// The relays have this long to learn of a silence: one `publish_timeout`, and as much again until each has met the queue.
const ONSET: Millis = 6_000;

/// The limit for the median wait after `ONSET`. It covers a poll interval and a slow machine.
const MEDIAN_MAX: Millis = 1_000;

/// The median of fewer waits than this says too little.
const WAITS_LEAST: usize = 20;

/// The waits of the healthy events during one silence.
#[derive(Debug, Default, PartialEq)]
pub struct Waits {
    /// The longest wait, with the id of its event.
    longest: (Millis, String),
    /// The waits of the events that became due after the onset and found their key free, shortest first.
    afterwards: Vec<Millis>,
}

pub fn judge(facts: &Facts, violations: &mut Violations) {
    let wait_max = RELAYS as Millis * settings(0).publish_timeout.as_millis() as Millis;
    for silence in &facts.silences {
        let waits = waits(facts, silence);
        let (longest, event_id) = &waits.longest;
        if *longest > wait_max || waits.median_afterwards().is_some_and(|median| median > MEDIAN_MAX) {
            let story = told(&facts.events[event_id]);
            violations.add(
                "I18",
                format!("in the silence from {} on, {waits}; the longest: {story}", silence.from),
            );
        }
    }
}

/// Measures how long each healthy event waited for its arrival. Only the time until another fault strikes counts.
pub fn waits(facts: &Facts, silence: &Silence) -> Waits {
    let (until, freed) = (undisturbed_until(facts, silence), freed_by_key(facts));
    let mut waits = Waits::default();
    for (event_id, event) in facts.events.iter().filter(|(_, event)| is_healthy(event)) {
        let freed = freed.get(event_id.as_str()).copied().unwrap_or(0);
        let from = due_at(event).max(freed);
        if !(silence.from..until).contains(&from) {
            continue;
        }
        let arrived = event.receipts.first().map_or(Millis::MAX, |(_, receipt)| receipt.at);
        let wait = arrived.min(until).saturating_sub(from);
        if wait > waits.longest.0 {
            waits.longest = (wait, event_id.clone());
        }
        // An event behind another one of its key is sent right after that one, so its short wait would lower the
        // median.
        if from >= silence.from + ONSET && freed <= due_at(event) {
            waits.afterwards.push(wait);
        }
    }
    waits.afterwards.sort_unstable();
    waits
}

fn is_healthy(event: &Event) -> bool {
    event.committed() && is_free(event) && event.attempt.queue != STALLING
}

/// Returns when the event was both committed and due.
fn due_at(event: &Event) -> Millis {
    let committed = event.changes[0].commit_us as Millis / 1000;
    committed.max(event.attempt.at + event.attempt.due_in)
}

/// Returns, by event id, when all earlier events of the event's key were finished.
fn freed_by_key(facts: &Facts) -> BTreeMap<&str, Millis> {
    let mut freed = BTreeMap::new();
    for events in by_key(facts).into_values() {
        let mut earlier_finished = 0;
        for event in events {
            freed.insert(event.attempt.event_id.as_str(), earlier_finished);
            earlier_finished = earlier_finished.max(finished_at(event));
        }
    }
    freed
}

fn finished_at(event: &Event) -> Millis {
    let end =
        event.changes.iter().find(|it| matches!(it.new_status.as_deref(), Some("PUBLISHED" | "EXPIRED")));
    end.map_or(Millis::MAX, |change| change.at)
}

/// Returns the end of the silence, or the start of a fault of another kind if that is earlier. A fault also counts while
/// its backlog may last.
fn undisturbed_until(facts: &Facts, silence: &Silence) -> Millis {
    let others =
        facts.faults.iter().filter(|it| it.kind != "QueueSilent" && it.healed + GONE_WITHIN > silence.from);
    others.map(|fault| fault.start).fold(silence.to, Millis::min)
}

impl Waits {
    /// Returns the median wait after the onset, if there were enough events.
    pub fn median_afterwards(&self) -> Option<Millis> {
        (self.afterwards.len() >= WAITS_LEAST).then(|| self.afterwards[self.afterwards.len() / 2])
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "healthy events waited at most {} ms", self.longest.0)?;
        if let Some((median, longest)) = self.median_afterwards().zip(self.afterwards.last()) {
            let count = self.afterwards.len();
            write!(f, "; the {count} after the onset {median} ms (median), at most {longest} ms")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{event, verdict};
    use super::*;
    use crate::ledger::{Fate, Fault};

    const FROM: Millis = 100_000;
    const TO: Millis = FROM + 20_000;

    /// Returns row `id`, which is written `after` the silence began, and arrives and is published `wait` later.
    fn waiting(id: i64, after: Millis, wait: Millis) -> Event {
        let mut event = event(&id.to_string(), Fate::Kept).row(id, &id.to_string()).published().arrived(1);
        event.attempt.at = FROM + after;
        event.receipts[0].1.at = FROM + after + wait;
        event.changes[1].at = FROM + after + wait;
        event
    }

    fn thirty(after: Millis, wait: Millis) -> Vec<Event> {
        (0..30).map(|id| waiting(id, after, wait)).collect()
    }

    fn broken(events: Vec<Event>, other_fault: Option<(Millis, Millis)>) -> String {
        let fault = |kind: &str, (start, healed)| Fault { kind: kind.into(), relay: None, start, healed };
        let mut faults = vec![fault("QueueSilent", (FROM - 10, TO + 10))];
        faults.extend(other_fault.map(|times| fault("RelayFreeze", times)));
        let facts = Facts {
            events: events.into_iter().map(|event| (event.attempt.event_id.clone(), event)).collect(),
            silences: vec![Silence { from: FROM, to: TO }],
            faults,
            ..Facts::default()
        };
        verdict(judge, &facts)
    }

    #[test]
    fn a_healthy_event_may_wait_one_timeout_for_each_relay_when_the_silence_begins() {
        assert_eq!(broken(thirty(500, 9_000), None), "");
        assert_eq!(broken(vec![waiting(1, 500, 9_001)], None), "I18");
        let mut never_arrived = waiting(1, 500, 0);
        never_arrived.receipts.clear();
        assert_eq!(broken(vec![never_arrived], None), "I18");
    }

    #[test]
    fn the_median_wait_of_healthy_events_must_be_short_once_the_relays_know_of_the_silence() {
        assert_eq!(broken(thirty(ONSET, 1_000), None), "");
        assert_eq!(broken(thirty(ONSET, 1_001), None), "I18");
        let mut one_is_late = thirty(ONSET, 50);
        one_is_late.push(waiting(30, ONSET, 4_000));
        assert_eq!(broken(one_is_late, None), "");
    }

    #[test]
    fn events_queued_behind_others_of_their_key_do_not_lower_the_median_wait() {
        let mut events = thirty(ONSET, 3_000);
        events.extend((30..100).map(|id| waiting(id, ONSET, 3_000).row(id, "0")));
        assert_eq!(broken(events, None), "I18");
    }

    #[test]
    fn waits_caused_by_another_fault_or_its_backlog_are_no_violation() {
        let late = || vec![waiting(1, 500, 15_000)];
        assert_eq!(broken(late(), Some((FROM + 5_000, FROM + 6_000))), "");
        assert_eq!(broken(late(), Some((FROM - 6_000, FROM - 5_000))), "");
        assert_eq!(broken(late(), Some((FROM + 12_000, FROM + 13_000))), "I18");
        assert_eq!(broken(late(), Some((0, FROM - GONE_WITHIN))), "I18");
    }

    #[test]
    fn events_of_the_silent_queue_and_those_behind_them_may_wait() {
        let silent = || {
            let mut event = waiting(1, 500, 20_000).row(1, "k");
            event.attempt.queue = STALLING.into();
            event
        };
        assert_eq!(broken(vec![silent(), waiting(2, 600, 20_000).row(2, "k")], None), "");
        assert_eq!(broken(vec![silent(), waiting(2, 600, 20_000).row(2, "other")], None), "I18");
    }

    #[test]
    fn the_wait_of_a_scheduled_event_is_measured_from_its_due_time() {
        let mut scheduled = waiting(1, 500, 10_000);
        scheduled.attempt.due_in = 3_000;
        assert_eq!(broken(vec![scheduled], None), "");
    }
}
