//! What the handled events prove: which events reach a consumer, and since when. Pure. Times are seconds since 1970 on the
//! outbox's clock.
//!
//! An event that is wrongly called missing gets replayed to a consumer that should not have it, so doubt means "not known".

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::route::Pattern;

/// Claims are settled side by side. An event may be marked PUBLISHED up to this long before one that was sent earlier.
const SETTLE_SECONDS: f64 = 60.0;

/// A purge that leaves no record is taken to spare the rows of the last day.
pub(super) const KEPT_SECONDS: f64 = 24.0 * 3600.0;

/// The most combinations of type and destination that are remembered.
pub(super) const DESTINATIONS_MAX: usize = 100_000;

/// A consumer that has handled one type under so many routing keys is probably bound with a wildcard.
const MANY_KEYS: usize = 20;

/// An exchange and a routing key.
type ExchangeAndKey = (String, String);

/// Where and when a row was published.
#[derive(Debug, Default)]
pub(super) struct Publication {
    pub(super) id: i64,
    pub(super) event_type: String,
    pub(super) destination: ExchangeAndKey,
    /// Whether its type alone decides the destination.
    pub(super) is_routed_by_type: bool,
    pub(super) created: f64,
    /// Infinite if the row does not say.
    pub(super) published: f64,
}

/// The earliest of some handled events. The queue was bound by then, however long the event waited in it.
#[derive(Debug, Clone, Copy)]
struct First {
    id: i64,
    published: f64,
    received: f64,
}

/// What is known of a consumer, from the operator and from its inbox.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    types: Vec<Pattern>,
    routing_keys: Vec<Pattern>,
    /// No unrecorded purge is assumed after this time. None if the operator has named a beginning.
    kept_since: Option<f64>,
    /// When the inbox's oldest row was written.
    pub(super) oldest: f64,
    /// Inbox rows from before this time were purged.
    pub(super) purged: Option<f64>,
    first: Option<First>,
    first_of: HashMap<(String, ExchangeAndKey), First>,
    destinations: HashSet<ExchangeAndKey>,
    keys_of_type: HashMap<String, usize>,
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
        // A replay needs no binding, so it proves none.
        let is_replayed =
            old.id < new.id && old.received > new.received && old.published < new.published - SETTLE_SECONDS;
        if is_replayed { new } else { Self { received: old.received.min(new.received), ..old } }
    }
}

impl Evidence {
    pub(super) fn new(types: &[Pattern], routing_keys: &[String], kept_since: Option<f64>) -> Self {
        let pattern = |key: &String| Pattern::parse(&words(key).replace(&words("#"), "*")).ok();
        let (types, routing_keys) = (types.to_vec(), routing_keys.iter().filter_map(pattern).collect());
        Self { types, routing_keys, kept_since, oldest: f64::INFINITY, ..Self::default() }
    }

    /// Adds a handled event. Returns false beyond [`DESTINATIONS_MAX`].
    pub(super) fn add(&mut self, event: &Publication, received: f64) -> bool {
        // A retry moves the time of publication.
        let new = First { id: event.id, published: event.published.min(received), received };
        self.first = Some(self.first.map_or(new, |it| it.earlier(new)));
        let key = self.key(event);
        if self.destinations.len() < DESTINATIONS_MAX {
            self.destinations.insert(key.1.clone());
        }
        if self.is_asked_for(event) {
            if !self.first_of.contains_key(&key) {
                *self.keys_of_type.entry(key.0.clone()).or_default() += 1;
            }
            self.first_of.entry(key).and_modify(|it| *it = it.earlier(new)).or_insert(new);
        }
        self.first_of.len() <= DESTINATIONS_MAX
    }

    /// The type is taken out of the routing key, so that `eu.order.paid` can speak for `eu.order.refunded`.
    fn key(
        &self,
        Publication { event_type, destination: (exchange, key), .. }: &Publication,
    ) -> (String, ExchangeAndKey) {
        let key = if self.routing_keys.is_empty() { key.replace(event_type, "\0") } else { String::new() };
        (event_type.clone(), (exchange.clone(), key))
    }

    /// The types that were handled; none if no handled event is in the outbox.
    pub(super) fn handled_types(&self) -> Option<BTreeSet<String>> {
        self.first.map(|_| self.first_of.keys().map(|it| it.0.clone()).collect())
    }

    pub(super) fn is_asked_for(&self, event: &Publication) -> bool {
        let fits = |all: &[Pattern], text: &str| all.is_empty() || all.iter().any(|it| it.matches(text));
        fits(&self.types, &event.event_type) && fits(&self.routing_keys, &words(&event.destination.1))
    }

    /// Whether an event that was asked for goes to this consumer. What the operator has named needs no proof.
    pub(super) fn is_routed_here(&self, event: &Publication) -> bool {
        let key = self.key(event);
        match (self.types.is_empty(), self.routing_keys.is_empty()) {
            (true, true) => self.first_of.contains_key(&key),
            (true, false) => self.destinations.contains(&key.1),
            (false, true) => event.is_routed_by_type || self.destinations.contains(&key.1),
            (false, false) => true,
        }
    }

    /// Whether its key may only be a new one. Where each order has its own, no handled event speaks for a lost order.
    pub(super) fn may_be_routed_here(&self, event: &Publication) -> bool {
        self.routing_keys.is_empty()
            && self.keys_of_type.get(&event.event_type).is_some_and(|keys| *keys >= MANY_KEYS)
            && self.purged.is_none_or(|purged| event.created >= purged)
            && (self.kept_since.is_none()
                || event.published >= self.oldest
                || self.first.is_some_and(|it| it.precedes(event)))
    }

    /// Whether a handled event of the same type and destination was published before this one, or together with it.
    pub(super) fn proves(&self, event: &Publication) -> bool {
        let follows_first = self.first.is_some_and(|it| it.precedes(event));
        let own = self.first_of.get(&self.key(event));
        own.is_some_and(|own| own.precedes(event) || (follows_first && event.published == own.published))
    }

    fn was_bound(&self, event: &Publication) -> bool {
        let follows_first = self.first.is_some_and(|it| it.precedes(event));
        if !self.types.is_empty() || !self.routing_keys.is_empty() {
            return follows_first || event.published >= self.oldest;
        }
        // If retention took all handled events before a gap, those right after it stand in for them.
        let ends_gap = (self.first.zip(self.first_of.get(&self.key(event))))
            .is_some_and(|(first, own)| own.published <= first.published + SETTLE_SECONDS);
        self.proves(event) || (ends_gap && !follows_first && event.published >= self.oldest)
    }

    /// Whether the event came after the binding, and after each recorded purge.
    fn reaches(&self, event: &Publication) -> bool {
        // A consumer may handle an event before it is marked PUBLISHED, but not before it is created.
        let follows_purge = self.purged.is_none_or(|purged| event.created.min(event.published) >= purged);
        event.published.is_finite() && follows_purge && (self.kept_since.is_none() || self.was_bound(event))
    }

    /// Whether the inbox would have a row for this event, had it been handled.
    pub(super) fn covers(&self, event: &Publication) -> bool {
        self.reaches(event) && self.kept_since.is_none_or(|it| earliest_receipt(event) >= self.oldest.min(it))
    }

    /// Whether the event was either never handled, or lost its row to an unrecorded purge. The two look alike.
    pub(super) fn doubts(&self, event: &Publication) -> bool {
        self.reaches(event) && earliest_receipt(event) < self.oldest
    }

    /// About how far back the inbox reaches.
    pub(super) fn since(&self) -> f64 {
        let first =
            self.first.map_or(self.oldest, |it| it.published.max(self.kept_since.unwrap_or(f64::MIN)));
        first.min(self.oldest).max(self.purged.unwrap_or(f64::MIN))
    }
}

/// A consumer may handle an event shortly before it is marked PUBLISHED.
fn earliest_receipt(event: &Publication) -> f64 {
    event.created.max(event.published - SETTLE_SECONDS).min(event.published)
}

/// Brackets each word of a routing key, so that a wildcard can stand for any number of whole words.
fn words(routing_key: &str) -> String {
    format!("\u{2}{}\u{3}", routing_key.replace('.', "\u{3}\u{2}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: i64, created: f64, published: f64) -> Publication {
        Publication { id, created, published, ..Publication::default() }
    }

    /// Row 10 was published at this time, and received at 1000.
    fn evidence(published: f64, kept_since: f64) -> Evidence {
        let mut evidence = Evidence { oldest: 1000.0, ..Evidence::new(&[], &[], Some(kept_since)) };
        evidence.add(&event(10, 0.0, published), 1000.0);
        evidence
    }

    #[test]
    fn an_unrecorded_purge_may_have_cut_through_a_claim() {
        let evidence = evidence(1001.0, 5000.0);
        for (created, published, expected) in
            [(999.0, 1001.0, false), (1000.0, 1001.0, true), (0.0, 1060.0, true)]
        {
            let event = event(11, created, published);
            assert_eq!(
                (evidence.covers(&event), evidence.doubts(&event)),
                (expected, !expected),
                "{event:?}"
            );
        }
    }

    #[test]
    fn the_inbox_speaks_only_for_what_came_after_its_beginning() {
        for (purged, event, expected) in [
            (None, event(11, 0.0, 500.0), true),
            (None, event(9, 0.0, 500.0), false),
            (None, event(9, 0.0, 501.0), true),
            (None, event(11, 0.0, 499.0), true),
            // The first one was scheduled: higher ids were published long before it.
            (None, event(11, 0.0, 100.0), false),
            (Some(900.0), event(11, 899.0, 1001.0), false),
            (Some(900.0), event(11, 900.0, 901.0), true),
        ] {
            assert_eq!(Evidence { purged, ..evidence(500.0, 0.0) }.covers(&event), expected, "{event:?}");
        }
    }

    #[test]
    fn a_hash_in_a_routing_key_stands_for_whole_words() {
        let event =
            Publication { destination: (String::new(), "eu.order.paid".into()), ..Publication::default() };
        let fits = |pattern: &str| Evidence::new(&[], &[pattern.into()], None).is_asked_for(&event);
        assert_eq!(["#", "eu.#", "#.paid.#", "eu.*", "*.order.*"].map(fits), [true; 5]);
        assert_eq!(["", "eu", "e.#", "#.aid", "us.#"].map(fits), [false; 5]);
    }
}
