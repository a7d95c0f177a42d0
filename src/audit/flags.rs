//! Decides from the types and routing keys that an operator has named whether an event is meant for a consumer. The
//! consumer's other events play no part in that. This file does no I/O.

use super::Audit;
use super::evidence::{Expected, Publication};
use crate::route::Pattern;

#[derive(Debug)]
pub(super) struct Flags {
    /// A queue is the consumer's if it has the consumer's name, or exactly one of the routing keys.
    own_queues: Vec<String>,
    has_types: bool,
    routing_keys: Vec<Pattern>,
}

impl Flags {
    /// Returns `None` if the audit names neither types nor routing keys.
    pub(super) fn of(audit: &Audit) -> Option<Self> {
        let pattern = |key: &String| Pattern::parse(&words(key).replace(&words("#"), "*")).ok();
        let routing_keys = Vec::from_iter(audit.routing_keys.iter().filter_map(pattern));
        let has_types = !audit.filter.event_types.is_empty();
        let own_queues = [std::slice::from_ref(&audit.consumer), &audit.routing_keys].concat();
        let flags = Self { own_queues, has_types, routing_keys };
        (flags.has_types || !flags.routing_keys.is_empty()).then_some(flags)
    }

    /// Returns whether the event has one of the routing keys, if any are named. The database compares the types.
    pub(super) fn selects(&self, event: &Publication) -> bool {
        let routing_key = words(&event.destination.routing_key);
        self.routing_keys.is_empty() || self.routing_keys.iter().any(|pattern| pattern.matches(&routing_key))
    }

    /// Says whether the consumer should have got a selected event.
    pub(super) fn expects(&self, event: &Publication) -> Expected {
        let queue = event.destination.exchange.is_empty().then_some(&event.destination.routing_key);
        let is_named = if self.routing_keys.is_empty() {
            event.is_routed_by_type
        } else {
            // Tenants with an exchange each share their routing keys, and a replay must not give one another's events.
            self.has_types || queue.is_some() || !event.has_own_exchange
        };
        match queue {
            // A wildcard may take in a route to another consumer's queue by chance.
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
    use crate::message::Address;

    fn flags(event_type: Option<&str>, routing_key: Option<&str>) -> Option<Flags> {
        let mut audit = Audit::new("billing");
        audit.filter.event_types.extend(event_type.map(|text| Pattern::parse(text).unwrap()));
        audit.routing_keys.extend(routing_key.map(String::from));
        Flags::of(&audit)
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
    fn a_hash_wildcard_in_a_routing_key_matches_only_whole_words() {
        let fits = |pattern| flags(None, Some(pattern)).unwrap().selects(&sent_to("", "eu.order.paid"));
        assert_eq!(["#", "eu.#", "#.paid.#", "eu.*", "*.order.*"].map(fits), [true; 5]);
        assert_eq!(["", "eu", "e.#", "#.aid", "us.#"].map(fits), [false; 5]);
    }
}
