//! Finds an exchange or a routing key that a shell, an env file or a Compose file has mangled on its way into a flag or
//! a variable. AMQP allows any text in both, so the events could reach only a catch-all queue, and count as published.
//!
//! A user who means such a value can write it in the configuration file. `route/mistakes.rs` refuses the values that
//! are wrong there too.

use crate::config::read::Input;
use crate::config::settings::given::effective;
use crate::config::{Given, Origin, Problem};
use crate::text::{NOT_EXPANDED, holds_variable};

const IF_MEANT: &str = "if you mean this value, write it in the configuration file";

/// Returns an error for each of the two settings that has a comment or an unexpanded variable, or is empty by mistake.
pub(super) fn find(input: &Input) -> Vec<Problem> {
    let mut problems = Vec::new();
    for comment in input.commented_values() {
        problems
            .push(Problem::new(comment.text, format!("{}; {IF_MEANT}", comment.remedy.unwrap_or_default())));
    }

    // An empty exchange is the default, and so does harm only where it hides the file's.
    let has_exchange = input.given.iter().any(|given| given.name == "exchange" && !given.value.is_empty());
    for (setting, may_be_empty) in [("exchange", !has_exchange), ("routing_key", false)] {
        let Some(Given { name, value, origin: Origin::Flag | Origin::Environment, .. }) =
            effective(&input.given, setting)
        else {
            continue;
        };
        if value.is_empty() && !may_be_empty {
            problems.push(Problem::new(name, format!("is empty; give it a value or remove it; {IF_MEANT}")));
        } else if holds_variable_within(value) && !holds_variable(value) {
            problems.push(Problem::new(name, format!("{NOT_EXPANDED}; {IF_MEANT}")));
        }
    }
    problems
}

/// Returns whether a value has Kubernetes' `$(NAME)`, or `$NAME` as one of its words. [`holds_variable`] leaves these
/// out, because it also judges passwords. A Java class such as `Order$Paid` is no variable.
fn holds_variable_within(value: &str) -> bool {
    value.split('$').skip(1).any(|rest| {
        let name = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        rest.starts_with('(') || holds_variable(&format!("${name}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_or_a_variable_anywhere_in_the_value_is_refused_but_not_any_dollar_or_hash() {
        for (value, expected) in [
            ("# comment", Some("comment")),
            ("$(KEY)", Some(NOT_EXPANDED)),
            ("shop.$(env).paid", Some(NOT_EXPANDED)),
            ("shop.$ENV.paid", Some(NOT_EXPANDED)),
            ("$ENV_2-paid", Some(NOT_EXPANDED)),
            ("#", None),
            ("#general", None),
            ("shop.Order$Paid", None),
            ("price.US$.$5", None),
        ] {
            for name in ["OUTBOXD_ROUTING_KEY", "OUTBOXD_EXCHANGE"] {
                let mut input = Input::default();
                input.given.push(Given::new(name, value, Origin::Environment));
                let told = find(&input).first().map(ToString::to_string);
                assert_eq!(told.is_some(), expected.is_some(), "{name}={value}: {told:?}");
                assert!(told.unwrap_or_default().contains(expected.unwrap_or_default()), "{name}={value}");
            }
        }
    }
}
