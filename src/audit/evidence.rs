//! Judges an event that is not in a consumer's inbox, by the time from which the inbox can show a loss. This file does
//! no I/O. Times are seconds since 1970 on the clock of the outbox's database.
//!
//! An event that is wrongly reported as missing would be replayed to a consumer that should not get it. So a doubtful
//! event is never missing.

use super::expected::{Expectation, Expected};
use crate::message::Address;

/// Claims commit concurrently, so an event may be marked PUBLISHED up to this many seconds before an event that was
/// sent earlier.
pub(super) const SETTLE_SECONDS: f64 = 60.0;

/// The inbox may have been purged without a record in `event_inbox_purged`. The audit assumes that such a purge keeps
/// the rows of the last day.
pub(super) const KEPT_SECONDS: f64 = 24.0 * 3600.0;

/// An inbox row may seem this much older than its event, if a writer's clock or time zone is wrong.
const CLOCK_ERROR_SECONDS: f64 = 24.0 * 3600.0;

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

/// The reason why an event is not in the inbox, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unhandled {
    /// The event was not meant for the consumer, or the inbox could not show a loss anyway.
    ForOthers,
    /// The operator's flags do not show whether the event has reached the consumer's queue.
    DestinationInDoubt,
    /// A recorded purge may have deleted the event's row.
    BeforeCutoff,
    /// The event is older than the consumer's first, so the queue may not have been bound yet.
    BeforeStart,
    /// The event is older than the inbox's oldest row, so a purge without a record may have deleted its row.
    MaybePurged,
    Missing,
}

/// The earliest of the handled events. The consumer's queue must have been bound when this event was
/// published, however long the event then waited in the queue.
#[derive(Debug, Clone, Copy)]
struct First {
    id: i64,
    published: f64,
    received: f64,
}

/// The facts from which the audit decides whether a consumer should have received an event.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) expectation: Expectation,
    /// The audit assumes that no unrecorded purge deleted inbox rows newer than this time. This is `None` if the
    /// operator has set the start with `--since`.
    kept_since: Option<f64>,
    /// When the oldest of the inbox's rows that were read was written.
    pub(super) oldest: f64,
    /// Inbox rows from before this time were purged.
    pub(super) purged: Option<f64>,
    first: Option<First>,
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
    pub(super) fn new(expectation: Expectation, kept_since: Option<f64>) -> Self {
        Self { expectation, kept_since, oldest: f64::INFINITY, ..Self::default() }
    }

    /// Records a handled event.
    pub(super) fn add(&mut self, event: &Publication, received: f64) {
        // `retry` can publish an event again after it was received, so the earlier of the two times is used.
        let new = First { id: event.id, published: event.published.min(received), received };
        self.first = Some(self.first.map_or(new, |first| first.earlier(new)));
    }

    pub(super) fn judge(&self, event: &Publication) -> Unhandled {
        let expected = self.expectation.expects(event);
        let has_begun =
            expected == Expected::BySince || self.kept_since.is_none() || self.follows_start(event);
        let may_be_purged =
            self.kept_since.is_some_and(|since| earliest_arrival(event) < self.oldest.min(since));
        match expected {
            Expected::Maybe | Expected::UnlessAnotherHasIt if has_begun && self.follows_purge(event) => {
                Unhandled::DestinationInDoubt
            }
            Expected::Maybe | Expected::UnlessAnotherHasIt | Expected::No => Unhandled::ForOthers,
            _ if !self.follows_purge(event) => Unhandled::BeforeCutoff,
            _ if !has_begun => Unhandled::BeforeStart,
            _ if may_be_purged => Unhandled::MaybePurged,
            _ => Unhandled::Missing,
        }
    }

    /// Returns whether the event was published after the consumer's first event, or after its first inbox row.
    fn follows_start(&self, event: &Publication) -> bool {
        self.first.is_some_and(|first| first.precedes(event)) || event.published >= self.oldest
    }

    /// Returns the time at which the consumer began, or `None` if the consumer has handled no event.
    pub(super) fn start(&self) -> Option<f64> {
        Some(self.first.map_or(self.oldest, |first| first.published.min(self.oldest)))
            .filter(|time| time.is_finite())
    }

    fn follows_purge(&self, event: &Publication) -> bool {
        // A consumer may handle an event before it is marked PUBLISHED, but not before it is due.
        self.purged.is_none_or(|purged| event.due.min(event.published) >= purged)
    }

    /// Returns whether a missing event may have been handled all the same. It is older than the inbox's oldest row, or
    /// was written before the cutoff. Such an event is probably a reminder, but it may also have been handled and
    /// retried.
    pub(super) fn may_have_had_row(&self, event: &Publication) -> bool {
        earliest_arrival(event) < self.oldest || self.purged.is_some_and(|purged| event.created < purged)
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

    fn event(id: i64, created: f64, published: f64) -> Publication {
        Publication {
            id,
            created,
            due: created,
            published,
            is_routed_by_type: true,
            ..Publication::default()
        }
    }

    /// Returns evidence with one handled event: row 10, published at `published` and received at time 1000.
    fn evidence(published: f64, kept_since: f64) -> Evidence {
        let mut evidence =
            Evidence { oldest: 1000.0, ..Evidence::new(Expectation::default(), Some(kept_since)) };
        evidence.add(&event(10, 0.0, published), 1000.0);
        evidence
    }

    #[test]
    fn an_event_that_may_be_older_than_the_oldest_inbox_row_may_have_been_purged() {
        use Unhandled::{MaybePurged, Missing};
        for (created, published, expected) in
            [(999.0, 1001.0, MaybePurged), (1000.0, 1001.0, Missing), (0.0, 1060.0, Missing)]
        {
            assert_eq!(evidence(1001.0, 5000.0).judge(&event(11, created, published)), expected, "{created}");
        }
    }

    #[test]
    fn only_an_event_after_the_first_handled_event_and_the_last_purge_is_missing() {
        use Unhandled::{BeforeCutoff, BeforeStart, DestinationInDoubt, ForOthers, Missing};
        let in_doubt = |event| Publication {
            is_routed_by_type: false,
            destination: Address { exchange: "orders".into(), routing_key: String::new() },
            ..event
        };
        for (purged, event, expected) in [
            (None, event(11, 0.0, 500.0), Missing),
            (None, event(9, 0.0, 500.0), BeforeStart),
            (None, event(9, 0.0, 501.0), Missing),
            (None, event(11, 0.0, 499.0), Missing),
            // Row 11 was published long before row 10, as happens if row 10 was scheduled. Its higher id proves
            // nothing.
            (None, event(11, 0.0, 100.0), BeforeStart),
            (Some(900.0), event(11, 899.0, 1001.0), BeforeCutoff),
            (Some(900.0), event(11, 900.0, 901.0), Missing),
            (Some(900.0), Publication { due: 900.0, ..event(11, 0.0, 1001.0) }, Missing),
            (Some(900.0), Publication { due: 899.0, ..event(11, 0.0, 1001.0) }, BeforeCutoff),
            (None, in_doubt(event(11, 0.0, 500.0)), DestinationInDoubt),
            (None, in_doubt(event(9, 0.0, 500.0)), ForOthers),
            (Some(900.0), in_doubt(event(11, 0.0, 1001.0)), ForOthers),
        ] {
            assert_eq!(Evidence { purged, ..evidence(500.0, 0.0) }.judge(&event), expected, "{event:?}");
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
}
