//! Finds routes that cannot do what the user intended. This file does no I/O.
//!
//! AMQP allows any character in these names. But beside a catch-all queue, such a route would keep events from their
//! consumer while they count as published, so the configuration is refused.

use super::placeholders;
use super::table::{Declare, Route};
use crate::text::{NOT_EXPANDED, holds_variable};

/// A mistake in one key of a route.
pub(crate) struct Mistake {
    pub(crate) key: &'static str,
    /// The effect of the key's value, and the remedy.
    pub(crate) why: String,
}

/// A route is compared with at most this many earlier routes, so that reading a huge configuration takes linear time.
pub(crate) const COMPARED_MAX: usize = 1000;

/// Substrings that suggest a regular expression. A lone backslash or `$` is not listed, because PHP and Java class
/// names contain these characters.
const REGEX_MARKS: [&str; 9] = [r"\.", "|", ".+", "]+", "]*", r"\w+", r"\w*", r"\d+", "*$"];

/// The broker's own exchanges that ignore the routing key.
const KEYLESS_EXCHANGES: [&str; 3] = ["amq.fanout", "amq.headers", "amq.match"];

/// Returns the mistakes in a route that stands below the `earlier` ones.
pub(crate) fn mistakes(route: &Route, earlier: &[Route]) -> Vec<Mistake> {
    let found = [
        hidden(route, earlier),
        in_type(route),
        in_exchange(route),
        in_routing_key(route),
        dollar_sign(route),
    ];
    found.into_iter().flatten().collect()
}

/// A pattern that matches another pattern's text also matches every event type that the other pattern matches.
fn hidden(route: &Route, earlier: &[Route]) -> Option<Mistake> {
    let wider =
        earlier.iter().take(COMPARED_MAX).find(|wider| wider.event_type.matches(&route.event_type.0))?;
    let why = format!(
        "is never used, because the earlier route for {} takes all its events; move this route above that one, or \
         remove it",
        wider.event_type
    );
    Some(Mistake { key: "event_type", why })
}

fn in_type(route: &Route) -> Option<Mistake> {
    let pattern = route.event_type.0.as_str();
    let (what, remedy) = if is_list(pattern) {
        ("this whole list in their name", "write a [[route]] for each type, or match several with *")
    } else if is_regex(pattern) {
        ("exactly these characters", "event_type is not a regular expression; its only wildcard is *")
    } else if holds_variable(pattern) {
        ("a literal $", NOT_EXPANDED)
    } else if has_foreign_wildcard(pattern) {
        ("exactly these characters", "in event_type the only wildcard is *, which also matches dots")
    } else {
        return None;
    };
    let why = format!(
        "matches only event types with {what}; {remedy}; if you mean such a character, write * for it"
    );
    Some(Mistake { key: "event_type", why })
}

/// Returns whether a pattern of event types has a wildcard of SQL, a shell, a binding, MQTT or NATS. The last three
/// count only as whole words, because the names of classes contain those characters.
pub(crate) fn has_foreign_wildcard(pattern: &str) -> bool {
    pattern.contains(['%', '?']) || pattern.split(['.', '/', ':']).any(|word| matches!(word, "#" | "+" | ">"))
}

/// Returns whether a pattern seems to be a list of event types. Neither words such as `Order paid` count as a list, nor
/// a .NET type with its assembly, such as `Shop.Orders.Paid, Shop`.
fn is_list(pattern: &str) -> bool {
    let dotted_words = pattern.split_whitespace().filter(|word| word.contains('.')).count();
    if pattern.contains(';') || (dotted_words > 1 && !pattern.contains(',')) {
        return true;
    }

    let mut dots = pattern.split(',').map(|part| part.matches('.').count());
    let (Some(first), Some(second)) = (dots.next(), dots.next()) else { return false };
    let names_assembly =
        pattern.starts_with(char::is_uppercase) && first > 0 && (first > second || pattern.contains(", "));
    !names_assembly
}

fn is_regex(pattern: &str) -> bool {
    // The class name of a Scala object ends with `$` too, but it has a capital letter.
    let is_anchored =
        pattern.starts_with('^') || (pattern.ends_with('$') && !pattern.contains(char::is_uppercase));
    is_anchored || pattern.starts_with(".*") || REGEX_MARKS.iter().any(|mark| pattern.contains(mark))
}

fn in_exchange(route: &Route) -> Option<Mistake> {
    let exchange = &route.exchange;
    let remedy = if holds_variable(exchange) {
        NOT_EXPANDED
    } else if placeholders::expand(exchange, Err).is_err() {
        "placeholders are not replaced in an exchange's name, so write a [[route]] for each exchange"
    } else {
        return None;
    };
    Some(literal("exchange", remedy))
}

fn in_routing_key(route: &Route) -> Option<Mistake> {
    let key = route.routing_key.as_str();
    let is_ignored = matches!(route.declare, Some(Declare::Fanout | Declare::Headers))
        || KEYLESS_EXCHANGES.contains(&route.exchange.as_str());
    let remedy = if holds_variable(key) {
        NOT_EXPANDED
    } else if !is_ignored && key.split('.').any(|word| matches!(word, "*" | "#" | "%" | ">")) {
        "wildcards work only in a queue's binding"
    } else {
        return None;
    };
    Some(literal("routing_key", remedy))
}

fn literal(key: &'static str, remedy: &str) -> Mistake {
    let why = format!(
        "would be sent as it is written; {remedy}; if you mean this text, put it into each event's {key}"
    );
    Mistake { key, why }
}

/// Finds a placeholder that is written like a shell variable, such as `${event_type}`.
fn dollar_sign(route: &Route) -> Option<Mistake> {
    let headers = serde_json::Value::from(route.headers.clone()).to_string();
    let body = route.body.as_deref().unwrap_or_default();
    let texts = [("routing_key", route.routing_key.as_str()), ("headers", &headers), ("body", body)];
    for (key, text) in texts {
        for name in ["event_type", "ordering_key", "event_id"] {
            // A body such as {"$event_id": "{event_id}"} shows that its author knows the placeholder.
            let is_placeholder_too =
                text.replace(&format!("${{{name}}}"), "").contains(&format!("{{{name}}}"));
            if is_placeholder_too {
                continue;
            }

            let spellings = [format!("${{{name}}}"), format!("${name}")];
            if let Some(typed) = spellings.iter().find(|spelling| text.contains(*spelling)) {
                let why = format!(
                    "has {typed}, so a literal $ would be sent; for the placeholder, write {{{name}}}"
                );
                return Some(Mistake { key, why });
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{Pattern, Template};

    #[test]
    fn a_likely_mistake_in_a_route_is_found_but_an_unusual_name_is_none() {
        // The columns are the type, the exchange, the routing key, and a part of the only mistake.
        for (event_type, exchange, key, expected) in [
            ("order.paid, order.created", "x", "k", Some("whole list")),
            ("OrderPaid,OrderCreated", "x", "k", Some("whole list")),
            (r"^order\..*", "x", "k", Some("not a regular expression")),
            ("order.(paid|created)", "x", "k", Some("not a regular expression")),
            (".*", "x", "k", Some("not a regular expression")),
            ("order.#", "x", "k", Some("only wildcard is *")),
            ("order.%", "x", "k", Some("only wildcard is *")),
            ("Order%", "x", "k", Some("only wildcard is *")),
            ("order.v?", "x", "k", Some("only wildcard is *")),
            ("order.>", "x", "k", Some("only wildcard is *")),
            ("order/+/paid", "x", "k", Some("only wildcard is *")),
            ("order/#", "x", "k", Some("only wildcard is *")),
            ("order.paid; order.shipped", "x", "k", Some("whole list")),
            ("order.paid order.shipped", "x", "k", Some("whole list")),
            ("a", "x", "order.>", Some("binding")),
            ("Order paid", "x", "k", None),
            ("Order paid v1.2", "x", "k", None),
            ("Shop.Envelope<Shop.Order>", "x", "k", None),
            ("Shop.Order+Paid", "x", "k", None),
            ("${PREFIX}.*", "x", "k", Some("not expanded")),
            ("a", "{event_type}", "k", Some("not replaced")),
            ("a", "${event_type}", "k", Some("not replaced")),
            ("a", "${EXCHANGE}", "k", Some("not expanded")),
            ("a", "x", "order.*", Some("binding")),
            ("a", "x", "#", Some("binding")),
            ("a", "x", "${event_type}", Some("write {event_type}")),
            ("a", "x", "eu.$ordering_key", Some("write {ordering_key}")),
            ("order.*", "", "{event_type}", None),
            (r"App\Events\OrderPaid", "x", "k", None),
            ("shop.Order$Paid", "x", "$SYS.a#b", None),
            ("shop.Closed$", "x", "k", None),
            ("Shop.Orders.Paid, Shop.Contracts, Version=1.0.0.0", "Shop.Orders:Paid", "k", None),
            ("Shop.OrderPaid, Shop.Contracts", "x", "$event_id.{event_id}", None),
            ("a", "amq.fanout", "#", None),
        ] {
            let route = Route {
                event_type: Pattern::parse(event_type).unwrap(),
                exchange: exchange.into(),
                routing_key: Template::parse(key).unwrap(),
                ..Route::default()
            };
            let found = Vec::from_iter(mistakes(&route, &[]).into_iter().map(|mistake| mistake.why));
            assert_eq!(found.len(), expected.iter().count(), "{event_type} {exchange} {key}: {found:?}");
            assert!(expected.is_none_or(|part| found[0].contains(part)), "{found:?}");
        }
    }

    #[test]
    fn a_route_is_hidden_only_by_an_earlier_route_that_is_at_least_as_wide() {
        let route = |pattern| Route { event_type: Pattern::parse(pattern).unwrap(), ..Route::default() };
        for (earlier, later, expected) in [
            ("order.*", "order.paid", true),
            ("order.paid", "order.*", false),
            ("*", "b.*", true),
            ("a*c", "a*b*c", true),
            ("a*b*c", "a*c", false),
            ("a", "a", true),
        ] {
            assert_eq!(hidden(&route(later), &[route(earlier)]).is_some(), expected, "{earlier}, {later}");
        }
    }
}
