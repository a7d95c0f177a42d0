//! Decides whether an event is meant for a consumer: from the consumer's queues, or else from the types and routing
//! keys that an operator has named. Nothing is inferred from the events that the consumer has handled. This file does
//! no I/O.

use std::time::Duration;

use super::Audit;
use super::evidence::Publication;
use crate::config::Settings;
use crate::config::queue::{Queue, WAIT_MAX};
use crate::route::Pattern;

/// Says whether a consumer should have got an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    /// The event is expected if the consumer had begun when it was published.
    Yes,
    /// The event follows its binding's `since`, so it is expected even if the consumer had not begun yet.
    BySince,
    No,
    /// Only the bindings of the consumer's queue could tell.
    Maybe,
    /// The event went to a single queue, which is not the consumer's if another consumer has handled the event.
    UnlessAnotherHasIt,
}

#[derive(Debug, Default)]
pub(super) struct Expectation {
    /// If the configuration has queues of the consumer, the flags below only narrow the audit.
    queues: Vec<Queue>,
    /// Without `queues`, a queue is the consumer's if it has the consumer's name, or exactly one of the routing keys.
    own_queues: Vec<String>,
    has_types: bool,
    routing_keys: Vec<Pattern>,
}

impl Expectation {
    /// Returns `None` if the consumer has no queue, and the audit names neither types nor routing keys.
    pub(super) fn of(audit: &Audit, settings: &Settings) -> Option<Self> {
        let pattern = |key: &String| Pattern::parse(&words(key).replace(&words("#"), "*")).ok();
        let expectation = Self {
            queues: settings.queues_of(&audit.consumer).cloned().collect(),
            own_queues: [std::slice::from_ref(&audit.consumer), &audit.routing_keys].concat(),
            has_types: !audit.filter.event_types.is_empty(),
            routing_keys: audit.routing_keys.iter().filter_map(pattern).collect(),
        };
        let has_flags = expectation.has_types || !expectation.routing_keys.is_empty();
        (has_flags || expectation.has_queues()).then_some(expectation)
    }

    pub(super) fn of_queue(queue: &Queue) -> Self {
        Self { queues: vec![queue.clone()], ..Self::default() }
    }

    pub(super) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Returns whether the event has one of the routing keys, if any are named. The database compares the types.
    pub(super) fn selects(&self, event: &Publication) -> bool {
        let routing_key = words(&event.destination.routing_key);
        self.routing_keys.is_empty() || self.routing_keys.iter().any(|pattern| pattern.matches(&routing_key))
    }

    /// Says whether the consumer should have got a selected event.
    pub(super) fn expects(&self, event: &Publication) -> Expected {
        if self.has_queues() { self.by_bindings(event) } else { self.by_flags(event) }
    }

    /// Returns how long the event may stay unhandled in the queues that it has reached, if it has reached any.
    pub(super) fn max_wait(&self, event: &Publication) -> Option<Duration> {
        let reached =
            self.queues.iter().filter(|queue| queue.was_reached(&event.destination, event.published));
        reached.map(|queue| queue.max_wait.unwrap_or(WAIT_MAX)).max()
    }

    fn by_bindings(&self, event: &Publication) -> Expected {
        let mut expected = Expected::No;
        for binding in self.queues.iter().flat_map(|queue| queue.bindings_for(&event.destination)) {
            match binding.since {
                Some(since) if since <= event.published => return Expected::BySince,
                Some(_) => {}
                None => expected = Expected::Yes,
            }
        }
        expected
    }

    fn by_flags(&self, event: &Publication) -> Expected {
        let queue = event.destination.exchange.is_empty().then_some(&event.destination.routing_key);
        let is_named = if self.routing_keys.is_empty() {
            event.is_routed_by_type
        } else {
            // Tenants may have an exchange each and the same routing keys, so a key does not show whose event it is.
            self.has_types || queue.is_some() || !event.has_own_exchange
        };
        match queue {
            // A wide `--type` can also select events that a route sends straight to another consumer's queue.
            _ if is_named && !event.goes_to_one_queue => Expected::Yes,
            Some(queue) if self.own_queues.contains(queue) => Expected::Yes,
            Some(_) => Expected::UnlessAnotherHasIt,
            None => Expected::Maybe,
        }
    }
}

/// Wraps each word of a routing key in marker characters, so that the wildcard `#` matches only whole words.
fn words(routing_key: &str) -> String {
    format!("\u{2}{}\u{3}", routing_key.replace('.', "\u{3}\u{2}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::queue::Binding;
    use crate::message::Address;

    fn flags(event_type: Option<&str>, routing_key: Option<&str>) -> Option<Expectation> {
        let mut audit = Audit::new("billing");
        audit.filter.event_types.extend(event_type.map(|text| Pattern::parse(text).unwrap()));
        audit.routing_keys.extend(routing_key.map(String::from));
        Expectation::of(&audit, &Settings::defaults())
    }

    fn sent_to(exchange: &str, routing_key: &str) -> Publication {
        let destination = Address { exchange: exchange.into(), routing_key: routing_key.into() };
        Publication { destination, ..Publication::default() }
    }

    #[test]
    fn an_event_is_expected_only_if_the_flags_decide_its_destination() {
        use Expected::{Maybe, UnlessAnotherHasIt, Yes};
        let by_type = |event| Publication { is_routed_by_type: true, ..event };
        let to_one_queue = |queue| Publication { goes_to_one_queue: true, ..by_type(sent_to("", queue)) };
        let by_row = |exchange, key| Publication { has_own_exchange: true, ..sent_to(exchange, key) };
        let all = [flags(Some("*"), None), flags(None, Some("#")), flags(Some("*"), Some("#"))];
        for (case, event, expected) in [
            ("its type decides", by_type(sent_to("orders", "order.paid")), [Yes; 3]),
            ("its key decides", sent_to("orders", "eu.order.paid"), [Maybe, Yes, Yes]),
            ("a route names the consumer's queue", to_one_queue("billing"), [Yes; 3]),
            ("a route names another queue", to_one_queue("mailer"), [UnlessAnotherHasIt; 3]),
            ("its row names another queue", by_row("", "mailer"), [UnlessAnotherHasIt, Yes, Yes]),
            ("its row names an exchange", by_row("acme", "billing"), [Maybe, Maybe, Yes]),
        ] {
            assert_eq!(
                all.each_ref().map(|flags| flags.as_ref().unwrap().expects(&event)),
                expected,
                "{case}"
            );
        }
        assert_eq!(flags(None, Some("mailer")).unwrap().expects(&to_one_queue("mailer")), Yes);
        assert!(flags(None, None).is_none());
    }

    #[test]
    fn a_binding_with_since_decides_from_when_its_events_are_expected() {
        let binding = |routing_key: &str, since| Binding {
            exchange: "orders".into(),
            routing_key: routing_key.into(),
            since,
        };
        let bindings = vec![binding("order.#", None), binding("#.refunded", Some(100.0))];
        let expectation = Expectation::of_queue(&Queue { bindings, ..Queue::default() });
        for (routing_key, published, expected) in [
            ("order.paid", 0.0, Expected::Yes),
            ("user.made", 200.0, Expected::No),
            ("ticket.refunded", 99.0, Expected::No),
            ("ticket.refunded", 100.0, Expected::BySince),
            ("order.refunded", 99.0, Expected::Yes),
            ("order.refunded", 100.0, Expected::BySince),
        ] {
            let event = Publication { published, ..sent_to("orders", routing_key) };
            assert_eq!(expectation.expects(&event), expected, "{routing_key} at {published}");
        }
    }

    #[test]
    fn a_hash_wildcard_in_a_routing_key_matches_only_whole_words() {
        let fits = |pattern| flags(None, Some(pattern)).unwrap().selects(&sent_to("", "eu.order.paid"));
        assert_eq!(["#", "eu.#", "#.paid.#", "eu.*", "*.order.*"].map(fits), [true; 5]);
        assert_eq!(["", "eu", "e.#", "#.aid", "us.#"].map(fits), [false; 5]);
    }
}
