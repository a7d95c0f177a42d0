//! For which events the lack of an inbox row proves something. Pure. Times are seconds since 1970 on the outbox's clock.
//!
//! An event that is wrongly called missing gets replayed and handled twice, so doubt means "not known".

/// Claims are settled side by side. An event may be marked PUBLISHED up to this long before one that left earlier.
const SETTLE_SECONDS: f64 = 60.0;

/// A purge that leaves no record is taken to spare the rows of the last day.
pub(super) const KEPT_SECONDS: f64 = 24.0 * 3600.0;

/// A PUBLISHED row's times.
#[derive(Debug, Clone, Copy)]
pub(super) struct Publication {
    pub(super) id: i64,
    pub(super) created: f64,
    pub(super) published: f64,
}

/// How far back a consumer's inbox reaches.
#[derive(Debug)]
pub(super) struct Horizon {
    /// When its oldest row was written.
    pub(super) oldest: f64,
    /// The row id of that row's event, and when it was published. The consumer's queue existed by then, however long
    /// the event waited in it.
    pub(super) first: Option<(i64, f64)>,
    /// Rows from before this time were purged.
    pub(super) purged: Option<f64>,
    /// No unrecorded purge is assumed to have taken rows from after this time.
    pub(super) kept_since: f64,
}

impl Publication {
    /// A consumer may handle an event shortly before it is marked PUBLISHED.
    fn earliest_receipt(&self) -> f64 {
        self.created.max(self.published - SETTLE_SECONDS).min(self.published)
    }
}

impl Horizon {
    /// Whether the inbox would have a row for this event, had it been handled.
    pub(super) fn covers(&self, event: &Publication) -> bool {
        self.reaches(event) && event.earliest_receipt() >= self.oldest.min(self.kept_since)
    }

    /// Whether the event was either never handled, or lost its row to an unrecorded purge. The two look alike.
    pub(super) fn doubts(&self, event: &Publication) -> bool {
        self.reaches(event) && event.earliest_receipt() < self.oldest
    }

    /// Whether the event came after the consumer's beginning, and after each recorded purge.
    fn reaches(&self, event: &Publication) -> bool {
        let follows_first = self.first.is_some_and(|(id, published)| {
            event.published > published || (event.id > id && event.published > published - SETTLE_SECONDS)
        });
        // A consumer may handle an event before it is marked PUBLISHED, but not before it is created.
        let follows_purge = self.purged.is_none_or(|purged| event.created.min(event.published) >= purged);
        (follows_first || event.published >= self.oldest) && follows_purge
    }

    /// From about when on events are covered.
    pub(super) fn since(&self) -> f64 {
        let first =
            self.first.map_or(self.oldest, |(_, published)| published.max(self.kept_since).min(self.oldest));
        self.purged.map_or(first, |purged| purged.max(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unrecorded_purge_may_have_cut_through_a_claim() {
        let horizon = Horizon { oldest: 1000.0, first: Some((10, 1001.0)), purged: None, kept_since: 5000.0 };
        for (created, published, expected) in
            [(999.0, 1001.0, false), (1000.0, 1001.0, true), (0.0, 1060.0, true)]
        {
            let event = Publication { id: 11, created, published };
            assert_eq!((horizon.covers(&event), horizon.doubts(&event)), (expected, !expected), "{event:?}");
        }
    }

    #[test]
    fn the_inbox_speaks_only_for_what_came_after_its_beginning() {
        let first = Some((10, 500.0));
        for (first, purged, (id, created, published), expected) in [
            (None, None, (11, 0.0, 999.0), false),
            (None, None, (11, 0.0, 1000.0), true),
            (first, None, (11, 0.0, 500.0), true),
            (first, None, (9, 0.0, 500.0), false),
            (first, None, (9, 0.0, 501.0), true),
            (first, None, (11, 0.0, 499.0), true),
            // The first one was scheduled: higher ids left long before it.
            (first, None, (11, 0.0, 100.0), false),
            (first, Some(900.0), (11, 899.0, 1001.0), false),
            (first, Some(900.0), (11, 900.0, 901.0), true),
        ] {
            let (horizon, event) = (
                Horizon { oldest: 1000.0, first, purged, kept_since: 0.0 },
                Publication { id, created, published },
            );
            assert_eq!(horizon.covers(&event), expected, "{horizon:?} {event:?}");
        }
    }
}
