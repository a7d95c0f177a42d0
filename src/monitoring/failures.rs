//! Keeps the events that failed most recently, each once and as this relay last saw it, for the status page.
//!
//! All collections here have a bounded size. This file does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::time::SystemTime;

use crate::text::cut;

/// At most this many groups are kept.
const GROUPS_MAX: usize = 20;
/// A group remembers at most this many events: those with the highest row ids.
const IDS_MAX: usize = 500;
/// The reason and the event type of a failure are cut to this many characters.
const REASON_MAX: usize = 300;

/// This relay's latest outcome for an event that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastOutcome {
    Failed,
    Dead,
    Expired,
    Unconfirmed,
    Published,
}

/// The events of one type that failed for one reason, and now have the same status.
#[derive(Debug, Clone)]
pub(super) struct FailureGroup {
    /// When one of the group's events last failed.
    pub(super) at: SystemTime,
    /// The events' row ids. The set is never empty.
    pub(super) ids: BTreeSet<i64>,
    /// Whether the group may have more events than `ids` holds.
    pub(super) has_more: bool,
    pub(super) event_type: String,
    /// The outcome that the group's events share.
    pub(super) became: LastOutcome,
    pub(super) reason: String,
}

/// The groups of recent failures, newest first. Events are grouped so that a thousand failures of one kind do not push
/// out another kind.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures {
    groups: VecDeque<FailureGroup>,
}

impl Failures {
    pub(super) fn groups(&self) -> impl Iterator<Item = &FailureGroup> {
        self.groups.iter()
    }

    /// Records a failure of an event, which replaces any earlier failure of the same event.
    pub(super) fn record(&mut self, id: i64, event_type: &str, outcome: LastOutcome, reason: &str) {
        let failed = FailureGroup {
            at: SystemTime::now(),
            ids: BTreeSet::from([id]),
            has_more: false,
            event_type: cut(event_type, REASON_MAX),
            became: outcome,
            reason: cut(reason, REASON_MAX),
        };
        self.insert(id, failed);
    }

    /// Shows a listed event as published, and keeps the time and the reason of its last failure.
    pub(super) fn published(&mut self, id: i64) {
        let Some(group) = self.groups().find(|group| group.ids.contains(&id)) else { return };
        let published = FailureGroup {
            ids: BTreeSet::from([id]),
            event_type: group.event_type.clone(),
            became: LastOutcome::Published,
            reason: group.reason.clone(),
            ..*group
        };
        self.insert(id, published);
    }

    /// Takes the event `id` out of its group, and adds `new`, which has only that event. Equal groups are merged.
    fn insert(&mut self, id: i64, mut new: FailureGroup) {
        let is_same = |group: &FailureGroup| {
            group.became == new.became && group.reason == new.reason && group.event_type == new.event_type
        };
        let same = self.groups.iter().position(is_same);
        if let Some(before) = same.and_then(|index| self.groups.remove(index)) {
            new.at = new.at.max(before.at);
            new.has_more |= before.has_more;
            new.ids = before.ids;
            new.ids.insert(id);
        }
        if new.ids.len() > IDS_MAX {
            new.ids.pop_first();
            new.has_more = true;
        }

        self.groups.retain_mut(|group| {
            group.ids.remove(&id);
            !group.ids.is_empty()
        });

        if self.groups.len() >= GROUPS_MAX && !self.make_room_for(new.became) {
            return;
        }
        let index = self.groups.iter().take_while(|group| group.at > new.at).count();
        self.groups.insert(index, new);
    }

    /// Drops the oldest of the least important groups, and returns whether it dropped one. Published events
    /// are the least important. DEAD events are the most important, because they need an operator.
    fn make_room_for(&mut self, outcome: LastOutcome) -> bool {
        let oldest_published = self.groups.iter().rposition(|group| group.became == LastOutcome::Published);
        let oldest_not_dead = self.groups.iter().rposition(|group| group.became != LastOutcome::Dead);
        let index = match oldest_published {
            Some(index) => index,
            None if outcome == LastOutcome::Published => return false,
            None => oldest_not_dead.unwrap_or(GROUPS_MAX - 1),
        };
        self.groups.remove(index).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(failures: &Failures) -> Vec<(LastOutcome, Vec<i64>)> {
        failures.groups().map(|group| (group.became, group.ids.iter().copied().collect())).collect()
    }

    #[test]
    fn an_event_is_listed_once_with_its_latest_status() {
        let mut failures = Failures::default();
        for (id, reason) in [(1, "full"), (2, "no queue"), (1, "no queue"), (2, "no queue")] {
            failures.record(id, "t", LastOutcome::Failed, reason);
        }
        assert_eq!(listed(&failures), [(LastOutcome::Failed, vec![1, 2])]);
        failures.record(1, "t", LastOutcome::Dead, "no queue");
        failures.published(2);
        failures.published(3);
        assert_eq!(listed(&failures), [(LastOutcome::Dead, vec![1]), (LastOutcome::Published, vec![2])]);
    }

    #[test]
    fn a_full_failure_list_drops_published_events_before_failing_ones() {
        let mut failures = Failures::default();
        for id in 0..20 {
            failures.record(id, "t", LastOutcome::Failed, &format!("full {id}"));
        }
        failures.published(19);
        failures.record(20, "t", LastOutcome::Failed, "no queue");
        assert_eq!(failures.groups().filter(|it| it.became == LastOutcome::Failed).count(), GROUPS_MAX);
    }

    #[test]
    fn the_list_of_failures_is_bounded() {
        let mut failures = Failures::default();
        for id in 0..100 {
            failures.record(id, "t", LastOutcome::Dead, &format!("NO_ROUTE {id} {}", "é".repeat(1000)));
        }
        assert!(failures.groups().all(|it| it.reason.chars().count() == REASON_MAX + "...".len()));
        // Equal failures form one group, so they push out only one older group.
        for id in 1000..2000 {
            failures.record(id, "t", LastOutcome::Expired, "max_age passed");
        }
        let kept = Vec::from_iter(failures.groups().map(|it| (it.ids.last(), it.ids.len(), it.has_more)));
        assert_eq!(kept[..2], [(Some(&1999), IDS_MAX, true), (Some(&99), 1, false)]);
        assert_eq!(kept.len(), GROUPS_MAX);
        // Groups of DEAD events stay, however many different failures follow.
        for id in 300..400 {
            failures.record(id, "t", LastOutcome::Failed, &format!("full {id}"));
        }
        let dead = failures.groups().filter(|it| it.became == LastOutcome::Dead).count();
        assert_eq!((dead, failures.groups().count()), (GROUPS_MAX - 1, GROUPS_MAX));
    }
}
