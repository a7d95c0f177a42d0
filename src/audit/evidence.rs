//! Infers from a consumer's handled events since when events reach the consumer. Unless an operator's flags say which
//! events those are, it infers that too. This file does no I/O. Times are seconds since 1970 on the clock of the
//! outbox's database.
//!
//! An event that is wrongly reported as missing would be replayed to a consumer that should not get it. So a doubtful
//! event counts as "not known" or "other". If only a guess keeps it from counting as missing, it is also undecided.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::flags::Flags;
use crate::message::Address;

/// Claims commit concurrently, so an event may be marked PUBLISHED up to this many seconds before an event that was
/// sent earlier.
pub(super) const SETTLE_SECONDS: f64 = 60.0;

/// The inbox may have been purged without a record in `event_inbox_purged`. The audit assumes that such a purge keeps
/// the rows of the last day.
pub(super) const KEPT_SECONDS: f64 = 24.0 * 3600.0;

/// An inbox row may seem this much older than its event, if a writer's clock or time zone is wrong.
const CLOCK_ERROR_SECONDS: f64 = 24.0 * 3600.0;

/// The audit remembers at most this many combinations of event type and destination.
pub(super) const DESTINATIONS_MAX: usize = 100_000;

/// Where and when a row was published.
#[derive(Debug, Default)]
pub(super) struct Publication {
    pub(super) id: i64,
    pub(super) event_type: String,
    pub(super) destination: Address,
    /// Whether the event's type alone decides its exchange and routing key.
    pub(super) is_routed_by_type: bool,
    /// Whether the event's row names another exchange than its route does.
    pub(super) has_own_exchange: bool,
    /// Whether the event's route names one queue, as `RouteTable::only_queue` judges it. The queue is then the
    /// routing key of `destination`.
    pub(super) goes_to_one_queue: bool,
    pub(super) created: f64,
    /// When the event was last due. A back-off or a retry overwrites the time for which it was scheduled.
    pub(super) due: f64,
    /// When the event was published. This is infinite if the row has no valid time or no event id.
    pub(super) published: f64,
}

/// Says whether a consumer should have got an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Yes,
    No,
    /// Only the bindings of the consumer's queue could tell.
    Maybe,
    /// The event went to a single queue, which is not the consumer's if another consumer has handled the event.
    UnlessAnotherHasIt,
}

/// The event type and the destination under which the audit groups events.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Group {
    event_type: String,
    destination: Address,
}

/// The earliest event in a group of handled events. The consumer's queue must have been bound when this event was
/// published, however long the event then waited in the queue.
#[derive(Debug, Clone, Copy)]
struct First {
    id: i64,
    published: f64,
    received: f64,
}

/// The facts from which the audit decides whether a consumer should have received an event. They come from the
/// operator's filters and from the consumer's inbox.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    consumer: String,
    /// With flags, nothing is inferred from the types and destinations of the handled events.
    pub(super) flags: Option<Flags>,
    /// The audit assumes that no unrecorded purge deleted inbox rows newer than this time. This is `None` if the
    /// operator has set the start with `--since`.
    kept_since: Option<f64>,
    /// When the oldest of the inbox's rows that were read was written.
    pub(super) oldest: f64,
    /// Inbox rows from before this time were purged.
    pub(super) purged: Option<f64>,
    first: Option<First>,
    first_of: HashMap<Group, First>,
    destinations: HashSet<Address>,
}

impl Group {
    /// The type is removed from the routing key, so that `eu.order.paid` and `eu.order.refunded` count as the same
    /// destination.
    fn of(Publication { event_type, destination, .. }: &Publication) -> Self {
        let routing_key = destination.routing_key.replace(event_type, "\0");
        Self { event_type: event_type.clone(), destination: Address { routing_key, ..destination.clone() } }
    }
}

impl First {
    fn precedes(&self, event: &Publication) -> bool {
        event.published > self.published
            || (event.id > self.id && event.published > self.published - SETTLE_SECONDS)
    }

    fn earlier(self, other: Self) -> Self {
        let (old, new) = if (self.published, self.id) < (other.published, other.id) {
            (self, other)
        } else {
            (other, self)
        };
        // A replayed event goes straight to the queue, so it does not prove that the queue was bound when the event was
        // first published.
        let is_replayed =
            old.id < new.id && old.received > new.received && old.published < new.published - SETTLE_SECONDS;
        if is_replayed { new } else { Self { received: old.received.min(new.received), ..old } }
    }
}

impl Evidence {
    pub(super) fn new(consumer: &str, flags: Option<Flags>, kept_since: Option<f64>) -> Self {
        Self { consumer: consumer.into(), flags, kept_since, oldest: f64::INFINITY, ..Self::default() }
    }

    /// Records a handled event. Returns false once there are more than [`DESTINATIONS_MAX`] combinations of type and
    /// destination.
    pub(super) fn add(&mut self, event: &Publication, received: f64) -> bool {
        // `retry` can publish an event again after it was received, so the earlier of the two times is used.
        let new = First { id: event.id, published: event.published.min(received), received };
        self.first = Some(self.first.map_or(new, |first| first.earlier(new)));
        if self.flags.is_none() {
            self.destinations.insert(event.destination.clone());
            self.first_of
                .entry(Group::of(event))
                .and_modify(|first| *first = first.earlier(new))
                .or_insert(new);
        }
        self.first_of.len() <= DESTINATIONS_MAX
    }

    /// Returns the event types that the consumer has handled, or `None` if none of its handled events is still in the
    /// outbox.
    pub(super) fn handled_types(&self) -> Option<BTreeSet<String>> {
        self.first.is_some().then(|| self.first_of.keys().map(|group| group.event_type.clone()).collect())
    }

    /// Says whether the consumer should have got an event that the audit has selected.
    pub(super) fn expects(&self, event: &Publication) -> Expected {
        if let Some(flags) = &self.flags {
            return flags.expects(event);
        }
        let is_for_another_queue = event.goes_to_one_queue
            && event.destination.routing_key != self.consumer
            && !self.destinations.contains(&event.destination);
        if is_for_another_queue {
            Expected::No
        } else if self.first_of.contains_key(&Group::of(event)) {
            Expected::Yes
        } else {
            Expected::Maybe
        }
    }

    /// Returns whether an unhandled event would be missing if the consumer's queue was bound for it. The inbox cannot
    /// show that: a type or a routing key whose events were all lost looks like one that is meant for others.
    pub(super) fn is_missing_if_bound(&self, event: &Publication) -> bool {
        self.follows_purge(event) && (self.kept_since.is_none() || self.follows_start(event))
    }

    /// Returns whether the event was published after the consumer's first event, or after its first inbox row.
    fn follows_start(&self, event: &Publication) -> bool {
        self.first.is_some_and(|first| first.precedes(event)) || event.published >= self.oldest
    }

    fn follows_purge(&self, event: &Publication) -> bool {
        // A consumer may handle an event before it is marked PUBLISHED, but not before it is due.
        self.purged.is_none_or(|purged| event.due.min(event.published) >= purged)
    }

    /// Returns whether the event was written before the inbox's cutoff. If it was due after the cutoff, it is probably
    /// a reminder, but it may also have been handled before the cutoff, and been retried since.
    pub(super) fn predates_purge(&self, event: &Publication) -> bool {
        self.purged.is_some_and(|purged| event.created < purged)
    }

    /// Returns whether a handled event of the same type and destination was published before this event, or together
    /// with it.
    pub(super) fn proves(&self, event: &Publication) -> bool {
        let follows_first = self.first.is_some_and(|first| first.precedes(event));
        let own = self.first_of.get(&Group::of(event));
        own.is_some_and(|own| own.precedes(event) || (follows_first && event.published == own.published))
    }

    fn was_bound(&self, event: &Publication) -> bool {
        if self.flags.is_some() {
            return self.follows_start(event);
        }
        let follows_first = self.first.is_some_and(|first| first.precedes(event));
        // Suppose that the consumer missed a series of events, and retention has deleted all earlier ones from the
        // outbox. The first events that were handled after the gap then count as proof that the queue was bound.
        let ends_gap = match (self.first, self.first_of.get(&Group::of(event))) {
            (Some(first), Some(own)) => own.published <= first.published + SETTLE_SECONDS,
            _ => false,
        };
        self.proves(event) || (ends_gap && !follows_first && event.published >= self.oldest)
    }

    /// Returns whether the event was published after the consumer's queue was bound, and after every recorded purge of
    /// the inbox.
    fn reaches(&self, event: &Publication) -> bool {
        self.follows_purge(event) && (self.kept_since.is_none() || self.was_bound(event))
    }

    /// Returns whether the inbox would still have a row for this event if the consumer had handled it.
    pub(super) fn covers(&self, event: &Publication) -> bool {
        self.reaches(event)
            && self.kept_since.is_none_or(|since| earliest_arrival(event) >= self.oldest.min(since))
    }

    /// Returns whether the event may predate the inbox's oldest row. The audit then cannot tell whether the event was
    /// never handled, or an unrecorded purge deleted its inbox row.
    pub(super) fn may_predate_inbox(&self, event: &Publication) -> bool {
        self.reaches(event) && earliest_arrival(event) < self.oldest
    }

    /// Returns the approximate time from which the inbox shows whether an event was handled.
    pub(super) fn since(&self) -> f64 {
        let first = match self.first {
            Some(first) => first.published.max(self.kept_since.unwrap_or(f64::MIN)),
            None => self.oldest,
        };
        first.min(self.oldest).max(self.purged.unwrap_or(f64::MIN))
    }
}

/// Returns whether an inbox row that was written `seconds` before an event must stand for an earlier event with the
/// same id. The consumer has then dropped the later event as a duplicate.
pub(super) fn is_of_earlier_event(seconds: f64) -> bool {
    seconds > CLOCK_ERROR_SECONDS
}

impl Publication {
    /// Returns whether the inbox row that was written at `received` stands for an earlier event with this one's id.
    pub(super) fn reuses_id(&self, received: f64) -> bool {
        let written = self.created.min(self.published);
        written.is_finite() && is_of_earlier_event(written - received)
    }
}

/// Returns the earliest time at which the consumer can have handled the event, which may be shortly before the event
/// was marked PUBLISHED.
fn earliest_arrival(event: &Publication) -> f64 {
    event.created.max(event.published - SETTLE_SECONDS).min(event.published)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::Audit;

    fn event(id: i64, created: f64, published: f64) -> Publication {
        Publication { id, created, due: created, published, ..Publication::default() }
    }

    /// Returns evidence with one handled event: row 10, published at `published` and received at time 1000.
    fn evidence(published: f64, kept_since: f64) -> Evidence {
        let mut evidence = Evidence { oldest: 1000.0, ..Evidence::new("billing", None, Some(kept_since)) };
        evidence.add(&event(10, 0.0, published), 1000.0);
        evidence
    }

    #[test]
    fn the_inbox_does_not_cover_an_event_that_may_be_older_than_its_oldest_row() {
        let evidence = evidence(1001.0, 5000.0);
        for (created, published, expected) in
            [(999.0, 1001.0, false), (1000.0, 1001.0, true), (0.0, 1060.0, true)]
        {
            let event = event(11, created, published);
            assert_eq!(
                (evidence.covers(&event), evidence.may_predate_inbox(&event)),
                (expected, !expected),
                "{event:?}"
            );
        }
    }

    #[test]
    fn the_inbox_covers_only_events_after_the_first_handled_event_and_the_last_purge() {
        for (purged, event, expected) in [
            (None, event(11, 0.0, 500.0), true),
            (None, event(9, 0.0, 500.0), false),
            (None, event(9, 0.0, 501.0), true),
            (None, event(11, 0.0, 499.0), true),
            // Row 11 was published long before row 10, as happens if row 10 was scheduled. Its higher id proves
            // nothing.
            (None, event(11, 0.0, 100.0), false),
            (Some(900.0), event(11, 899.0, 1001.0), false),
            (Some(900.0), event(11, 900.0, 901.0), true),
            (Some(900.0), Publication { due: 900.0, ..event(11, 0.0, 1001.0) }, true),
            (Some(900.0), Publication { due: 899.0, ..event(11, 0.0, 1001.0) }, false),
        ] {
            assert_eq!(Evidence { purged, ..evidence(500.0, 0.0) }.covers(&event), expected, "{event:?}");
        }
    }

    #[test]
    fn the_first_of_two_handled_events_is_the_one_published_first_unless_it_was_replayed() {
        let first = |(id, published, received)| First { id, published, received };
        for (case, old, new, expected) in [
            ("handled in order", (1, 100.0, 110.0), (2, 200.0, 210.0), (1, 110.0)),
            ("handled together", (1, 100.0, 210.0), (2, 200.0, 210.0), (1, 210.0)),
            ("replayed", (1, 100.0, 900.0), (2, 200.0, 210.0), (2, 210.0)),
            ("overtaken within a minute", (1, 140.0, 900.0), (2, 200.0, 210.0), (1, 210.0)),
            ("the other was scheduled", (2, 100.0, 900.0), (1, 200.0, 210.0), (2, 210.0)),
        ] {
            for earlier in [first(old).earlier(first(new)), first(new).earlier(first(old))] {
                assert_eq!((earlier.id, earlier.received), expected, "{case}");
            }
        }
    }

    /// Returns an event that was published as soon as it was created.
    fn typed(event_type: &str, id: i64, published: f64) -> Publication {
        Publication { event_type: event_type.into(), ..event(id, published, published) }
    }

    /// Returns evidence without a handled event. The flag is `--routing-key '#'`, which matches every event.
    fn filtered(has_flags: bool) -> Evidence {
        let audit =
            Audit { routing_keys: Vec::from_iter(has_flags.then(|| "#".into())), ..Audit::new("billing") };
        Evidence { oldest: 300.0, ..Evidence::new("billing", Flags::of(&audit), Some(0.0)) }
    }

    #[test]
    fn without_flags_only_the_handled_types_and_destinations_are_expected() {
        use Expected::{Maybe, No, Yes};
        let sent_to = |exchange: &str, event_type| Publication {
            destination: Address { exchange: exchange.into(), routing_key: format!("eu.{event_type}") },
            ..typed(event_type, 1, 500.0)
        };
        let events = [
            sent_to("shop", "paid"),
            sent_to("shop", "refunded"),
            sent_to("other", "paid"),
            Publication { goes_to_one_queue: true, ..sent_to("", "made") },
        ];
        let mut evidence = filtered(false);
        assert_eq!(evidence.handled_types(), None);
        assert!(evidence.add(&events[0], 500.0));
        assert_eq!(evidence.handled_types(), Some(BTreeSet::from(["paid".into()])));
        assert_eq!(events.each_ref().map(|event| evidence.expects(event)), [Yes, Maybe, Maybe, No]);
    }

    #[test]
    fn an_event_of_a_new_type_may_be_missing_if_the_inbox_reaches_back_to_it() {
        let with_handled = |mut evidence: Evidence| {
            evidence.add(&typed("a", 10, 500.0), 500.0);
            evidence
        };
        let plain = || with_handled(filtered(false));
        let at = |published| typed("b", 5, published);
        for (case, evidence, event, expected) in [
            ("before a purge", Evidence { purged: Some(700.0), ..plain() }, at(600.0), false),
            ("after the oldest inbox row", plain(), at(400.0), true),
            ("before the oldest inbox row", plain(), at(200.0), false),
            ("after the first handled event", Evidence { oldest: 700.0, ..plain() }, at(600.0), true),
            ("the operator has named the start", Evidence { kept_since: None, ..plain() }, at(200.0), true),
        ] {
            assert_eq!(evidence.is_missing_if_bound(&event), expected, "{case}");
        }
    }

    #[test]
    fn the_binding_of_each_type_needs_its_own_proof_unless_the_operator_has_given_a_filter() {
        let with_handled = |mut evidence: Evidence| {
            for (event_type, id, published) in
                [("first", 10, 500.0), ("soon", 12, 550.0), ("late", 20, 800.0)]
            {
                evidence.add(&typed(event_type, id, published), published);
            }
            evidence
        };
        let all = [filtered(false), filtered(true)].map(with_handled);
        for (event, without_filter, with_filter) in [
            (typed("late", 21, 810.0), true, true),
            (typed("late", 19, 800.0), true, true),
            (typed("late", 15, 600.0), false, true),
            (typed("never", 30, 900.0), false, true),
            (typed("soon", 11, 520.0), false, true),
            // The next three events were published before the first handled event (at 500), but after the inbox's
            // oldest row was written (at 300).
            (typed("first", 5, 400.0), true, true),
            (typed("soon", 5, 400.0), true, true),
            (typed("late", 5, 400.0), false, true),
            // This event was published before the inbox's oldest row was written.
            (typed("first", 5, 200.0), false, false),
        ] {
            let bound = all.each_ref().map(|evidence| evidence.was_bound(&event));
            assert_eq!(bound, [without_filter, with_filter], "{event:?}");
        }
    }
}
