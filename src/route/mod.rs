//! Defines routes, which give each event its exchange and routing key. An event takes the first route whose pattern
//! matches its type.
//!
//! This module does no I/O. Patterns and templates are validated when they are parsed.

mod mistakes;
pub(crate) mod placeholders;
mod table;
pub(crate) mod topic;

pub(crate) use mistakes::{COMPARED_MAX, Mistake, has_foreign_wildcard, mistakes};
pub use table::Declare;
pub(crate) use table::{Route, RouteTable};

use std::fmt;

/// The content type of a JSON payload, unless the event or its route sets another.
pub(crate) const CONTENT_TYPE: &str = "application/json";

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
pub(crate) struct Template(String);

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// The text has an unknown placeholder, or a brace that belongs to no placeholder.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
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
    /// The error is the name of a placeholder that has no value.
    pub(crate) fn fill(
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
            let rendered = Template::parse(template).unwrap().fill("order.paid", key, None);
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
