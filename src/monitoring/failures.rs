//! Keeps the events that failed most recently, each once and with its latest status, for the status page.
//!
//! All collections here have a bounded size. This file does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::time::SystemTime;

use crate::outbox::Status;
use crate::text::cut;

/// At most this many groups are kept.
const GROUPS_MAX: usize = 20;
/// A group remembers at most this many events: those with the highest row ids.
const IDS_MAX: usize = 500;
/// The reason and the event type of a failure are cut to this many characters.
const REASON_MAX: usize = 300;

/// The latest status of an event that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Became {
    Failed,
    Dead,
    Expired,
    Unconfirmed,
    Published,
    Skipped,
    Deleted,
}

impl Became {
    fn is_final(self) -> bool {
        matches!(self, Self::Published | Self::Skipped | Self::Deleted)
    }
}

/// The events of one type that failed for one reason, and now have the same status.
#[derive(Debug, Clone)]
pub(super) struct FailureGroup {
    /// When one of the group's events last failed.
    pub(super) at: SystemTime,
    /// When an event last joined the group.
    changed_at: SystemTime,
    /// The events' row ids. The set is never empty.
    pub(super) ids: BTreeSet<i64>,
    /// Whether the group may have more events than `ids` holds.
    pub(super) has_more: bool,
    pub(super) event_type: String,
    pub(super) became: Became,
    pub(super) reason: String,
}

/// The groups of recent failures, newest first. Events are grouped so that a thousand failures of one kind do not push
/// out another kind.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures(VecDeque<FailureGroup>);

impl Failures {
    pub(super) fn groups(&self) -> impl Iterator<Item = &FailureGroup> {
        self.0.iter()
    }

    /// Records a failure of an event, which replaces any earlier failure of the same event.
    pub(super) fn record(&mut self, id: i64, event_type: &str, became: Became, reason: &str) {
        let (at, ids) = (SystemTime::now(), BTreeSet::from([id]));
        let (event_type, reason) = (cut(event_type, REASON_MAX), cut(reason, REASON_MAX));
        self.insert(
            id,
            FailureGroup { at, changed_at: at, ids, has_more: false, event_type, became, reason },
        );
    }

    /// Changes the status of an event, and keeps the time and the reason of its last failure. Does nothing if the event
    /// is not listed.
    pub(super) fn update(&mut self, id: i64, became: Became) {
        if let Some(group) = self.group_of(id).filter(|group| group.became != became) {
            let (event_type, reason) = (group.event_type.clone(), group.reason.clone());
            let (changed_at, ids) = (SystemTime::now(), BTreeSet::from([id]));
            self.insert(id, FailureGroup { changed_at, ids, event_type, became, reason, ..*group });
        }
    }

    /// Returns the events whose status an operator or another relay may still change.
    pub(super) fn open_ids(&self) -> Vec<i64> {
        self.groups()
            .filter(|group| !group.became.is_final())
            .flat_map(|group| group.ids.iter().copied())
            .collect()
    }

    /// Records the status that the table had for an event at `read_at`. `None` means that the event's row was deleted.
    pub(super) fn update_from_table(&mut self, id: i64, status: Option<Status>, read_at: SystemTime) {
        // Ignore the table's status if the event's group has changed since the read began, because the relay's status
        // is then newer.
        let Some(known) =
            self.group_of(id).filter(|group| group.changed_at <= read_at).map(|group| group.became)
        else {
            return;
        };
        let became = match status {
            // An attempt without a confirm leaves the status in the table as it was.
            Some(Status::Failed) if known == Became::Unconfirmed => return,
            Some(Status::Waiting) => return,
            Some(Status::Failed) => Became::Failed,
            Some(Status::Dead) => Became::Dead,
            Some(Status::Expired) => Became::Expired,
            Some(Status::Published) => Became::Published,
            Some(Status::Skipped) => Became::Skipped,
            None => Became::Deleted,
        };
        self.update(id, became);
    }

    fn group_of(&self, id: i64) -> Option<&FailureGroup> {
        self.groups().find(|group| group.ids.contains(&id))
    }

    /// Takes the event `id` out of its group, and adds `new`, which has only that event. Equal groups are merged.
    fn insert(&mut self, id: i64, mut new: FailureGroup) {
        let is_same = |group: &FailureGroup| {
            group.became == new.became && group.reason == new.reason && group.event_type == new.event_type
        };
        if let Some(before) = self.0.iter().position(is_same).and_then(|place| self.0.remove(place)) {
            new.at = new.at.max(before.at);
            new.has_more |= before.has_more;
            new.ids = before.ids;
            new.ids.insert(id);
        }
        if new.ids.len() > IDS_MAX {
            new.ids.pop_first();
            new.has_more = true;
        }
        self.0.retain_mut(|group| {
            group.ids.remove(&id);
            !group.ids.is_empty()
        });
        if self.0.len() >= GROUPS_MAX && !self.make_room_for(new.became) {
            return;
        }
        let place = self.0.iter().take_while(|group| group.at > new.at).count();
        self.0.insert(place, new);
    }

    /// Drops the oldest of the least important groups, and returns whether it dropped one. Published, skipped and
    /// deleted events are the least important. DEAD events are the most important, because they need an operator.
    fn make_room_for(&mut self, became: Became) -> bool {
        let place = match self.0.iter().rposition(|group| group.became.is_final()) {
            Some(place) => place,
            None if became.is_final() => return false,
            None => self.0.iter().rposition(|group| group.became != Became::Dead).unwrap_or(GROUPS_MAX - 1),
        };
        self.0.remove(place).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(failures: &Failures) -> Vec<(Became, Vec<i64>)> {
        failures.groups().map(|group| (group.became, group.ids.iter().copied().collect())).collect()
    }

    #[test]
    fn an_event_is_listed_once_with_its_latest_status() {
        let mut failures = Failures::default();
        for (id, reason) in [(1, "full"), (2, "no queue"), (1, "no queue"), (2, "no queue")] {
            failures.record(id, "t", Became::Failed, reason);
        }
        assert_eq!(listed(&failures), [(Became::Failed, vec![1, 2])]);
        failures.record(1, "t", Became::Dead, "no queue");
        failures.update(2, Became::Published);
        failures.update(3, Became::Published);
        assert_eq!(listed(&failures), [(Became::Dead, vec![1]), (Became::Published, vec![2])]);
        assert_eq!(failures.open_ids(), [1]);
    }

    #[test]
    fn a_status_read_from_the_table_is_applied_unless_the_relay_has_a_newer_one() {
        let mut failures = Failures::default();
        failures.record(1, "t", Became::Dead, "no queue");
        failures.update_from_table(1, Some(Status::Failed), SystemTime::UNIX_EPOCH);
        assert_eq!(listed(&failures), [(Became::Dead, vec![1])]);
        failures.update_from_table(1, Some(Status::Skipped), SystemTime::now());
        assert_eq!(listed(&failures), [(Became::Skipped, vec![1])]);
    }

    #[test]
    fn a_full_failure_list_drops_published_events_before_failing_ones() {
        let mut failures = Failures::default();
        for id in 0..20 {
            failures.record(id, "t", Became::Failed, &format!("full {id}"));
        }
        failures.update(19, Became::Published);
        failures.record(20, "t", Became::Failed, "no queue");
        assert_eq!(failures.open_ids().len(), GROUPS_MAX);
    }

    #[test]
    fn the_list_of_failures_is_bounded() {
        let mut failures = Failures::default();
        for id in 0..100 {
            failures.record(id, "t", Became::Dead, &format!("NO_ROUTE {id} {}", "é".repeat(1000)));
        }
        assert!(failures.groups().all(|it| it.reason.chars().count() == REASON_MAX + "...".len()));
        // Equal failures form one group, so they push out only one older group.
        for id in 1000..2000 {
            failures.record(id, "t", Became::Expired, "max_age passed");
        }
        let kept = Vec::from_iter(failures.groups().map(|it| (it.ids.last(), it.ids.len(), it.has_more)));
        assert_eq!(kept[..2], [(Some(&1999), IDS_MAX, true), (Some(&99), 1, false)]);
        assert_eq!(kept.len(), GROUPS_MAX);
        // Groups of DEAD events stay, however many different failures follow.
        for id in 300..400 {
            failures.record(id, "t", Became::Failed, &format!("full {id}"));
        }
        let dead = failures.groups().filter(|it| it.became == Became::Dead).count();
        assert_eq!((dead, failures.groups().count()), (GROUPS_MAX - 1, GROUPS_MAX));
    }
}
