//! Defines routes, which give each event its exchange and routing key. An event takes the first route whose pattern
//! matches its type.
//!
//! This module does no I/O. Patterns and templates are validated when they are parsed. [`Route`] has no fields for
//! `headers`, `body` and `declare`; pass a route with these keys to a [`Builder`](crate::config::Builder).

mod mistakes;
pub(crate) mod placeholders;
mod table;

pub(crate) use mistakes::mistakes;
pub(crate) use table::{ExchangeType, RouteEntry, RouteTable};

use std::fmt;

/// The content type of a JSON payload, unless the event or its route sets another.
pub const CONTENT_TYPE: &str = "application/json";

/// One `[[route]]` of the configuration.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The pattern that selects the event types of this route.
    pub event_type: Pattern,
    /// The destination of the events that match the pattern.
    pub destination: Destination,
}

/// The exchange and the routing key of a message, and the options for publishing it.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// The name of the exchange. An empty name means the default exchange, which delivers to the queue that the routing
    /// key names.
    pub exchange: String,
    /// The template of the routing key. Its placeholders are filled in for each event.
    pub routing_key: Template,
    /// The message's content type. If it is empty, the message is sent without a content type. Default:
    /// `application/json`, which here applies only to a payload that is JSON.
    pub content_type: String,
    /// The handling of a message that the broker routes to no queue. Default: [`Unroutable::Fail`].
    pub unroutable: Unroutable,
}

/// The handling of an event whose message the broker routes to no queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Unroutable {
    /// The attempt fails. The message is published as `mandatory`, and a return from the broker counts as a failure.
    #[default]
    Fail,
    /// The event counts as published. This suits publish/subscribe, where an exchange may have no subscriber yet. The
    /// message is not published as `mandatory`, unless the event itself names the default exchange, or one of its
    /// fields is blank and sends it elsewhere than the route would.
    Accept,
}

impl Unroutable {
    /// Parses `fail` or `accept`.
    ///
    /// # Errors
    /// The text is neither of the two words. The error lists the accepted words.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "fail" => Ok(Self::Fail),
            "accept" => Ok(Self::Accept),
            _ => Err("expected fail or accept".into()),
        }
    }
}

/// Returns the destination of the first route that matches `event_type`, or `fallback` if no route matches.
#[doc(hidden)]
pub fn find<'a>(routes: &'a [Route], fallback: &'a Destination, event_type: &str) -> &'a Destination {
    routes
        .iter()
        .find(|route| route.event_type.matches(event_type))
        .map_or(fallback, |route| &route.destination)
}

/// A pattern for event types. `*` matches any number of characters, including dots; every other character matches only
/// itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(pub(crate) String);

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The text is empty.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("expected an event type, in which * matches any characters".into());
        }
        Ok(Self(text.into()))
    }

    /// Returns whether the pattern matches the whole of `event_type`. The comparison is case-sensitive.
    pub fn matches(&self, event_type: &str) -> bool {
        let mut parts = self.0.split('*');
        let head = parts.next().unwrap_or_default();
        let Some(mut rest) = event_type.strip_prefix(head) else { return false };
        let Some(tail) = parts.next_back() else { return rest.is_empty() };
        for part in parts {
            let Some((_, after)) = rest.split_once(part) else { return false };
            rest = after;
        }
        rest.ends_with(tail)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A routing key with the placeholders `{event_type}`, `{ordering_key}` and `{event_id}`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Template(String);

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// The text has an unknown placeholder, or a brace that belongs to no placeholder.
    pub fn parse(text: &str) -> Result<Self, String> {
        let fixed = placeholders::sample(text, &["event_type", "ordering_key", "event_id"], |_| "")?;
        match (fixed.contains('{'), fixed.contains('}')) {
            (true, true) => Err("braces are allowed only around the name of a placeholder".into()),
            (true, false) => Err("a { has no closing }".into()),
            (false, true) => Err("a } has no opening {".into()),
            (false, false) => Ok(Self(text.into())),
        }
    }

    /// Returns the routing key, with the placeholders replaced by these values.
    ///
    /// # Errors
    /// The error is the name of a placeholder that has no value. This function takes no event id, so a template with
    /// `{event_id}` always fails.
    pub fn fill(&self, event_type: &str, ordering_key: Option<&str>) -> Result<String, &'static str> {
        self.fill_all(event_type, ordering_key, None)
    }

    pub(crate) fn fill_all(
        &self,
        event_type: &str,
        ordering_key: Option<&str>,
        event_id: Option<&str>,
    ) -> Result<String, &'static str> {
        let value = |name| match name {
            "event_type" => Ok(event_type.into()),
            "event_id" => event_id.map(Into::into).ok_or("event_id"),
            _ => ordering_key.map(Into::into).ok_or("ordering_key"),
        };
        Ok(placeholders::expand(&self.0, value)?.concat())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the template has the placeholder with this name.
    pub(crate) fn uses(&self, name: &str) -> bool {
        self.0.contains(&format!("{{{name}}}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_must_match_the_whole_event_type() {
        let cases = [
            ("order.created", "order.created", true),
            ("order.created", "order.created.v2", false),
            ("order.created", "Order.created", false),
            ("order.*", "order.created", true),
            ("order.*", "order.", true),
            ("order.*", "order", false),
            ("*.created", "order.line.created", true),
            ("*.created", "created", false),
            ("a*b*c", "abc", true),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "acb", false),
            ("a*b*c", "abcb", false),
            ("ab*ba", "aba", false),
            ("*", "", true),
            ("*", "anything", true),
            ("**", "x", true),
            ("é*", "été", true),
        ];
        for (pattern, event_type, expected) in cases {
            let pattern = Pattern::parse(pattern).unwrap();
            assert_eq!(pattern.matches(event_type), expected, "{pattern} on {event_type}");
        }
        assert!(Pattern::parse("").is_err());
    }

    #[test]
    fn the_first_matching_route_wins() {
        let to = |exchange: &str| Destination {
            exchange: exchange.into(),
            routing_key: Template::parse("{event_type}").unwrap(),
            content_type: CONTENT_TYPE.into(),
            unroutable: Unroutable::Fail,
        };
        let route = |pattern: &str, exchange: &str| Route {
            event_type: Pattern::parse(pattern).unwrap(),
            destination: to(exchange),
        };
        let routes =
            [route("order.created", "first"), route("order.*", "second"), route("order.created", "never")];
        let fallback = to("fallback");
        for (event_type, exchange) in
            [("order.created", "first"), ("order.paid", "second"), ("user.created", "fallback")]
        {
            assert_eq!(find(&routes, &fallback, event_type).exchange, exchange);
        }
    }

    #[test]
    fn a_template_is_filled_from_the_event_and_fails_if_a_value_is_missing() {
        let cases = [
            ("{event_type}", Some("k"), Ok("order.paid")),
            ("orders.{ordering_key}.{event_type}", Some("k"), Ok("orders.k.order.paid")),
            ("fixed", None, Ok("fixed")),
            ("", None, Ok("")),
            ("{ordering_key}", Some(""), Ok("")),
            ("{ordering_key}", None, Err("ordering_key")),
        ];
        for (template, key, expected) in cases {
            let rendered = Template::parse(template).unwrap().fill("order.paid", key);
            assert_eq!(rendered, expected.map(String::from), "{template}");
        }
    }

    #[test]
    fn a_template_with_a_stray_brace_or_an_unknown_placeholder_is_rejected() {
        for bad in ["{", "}", "{event_type", "a}b", "{key}", "{}", "{{event_type}}", "{a\tb}"] {
            let problem = Template::parse(bad).unwrap_err();
            assert!(!problem.contains(char::is_control), "{problem:?}");
        }
    }
}
