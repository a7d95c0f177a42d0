//! Finds an exchange or a routing key that a shell, an env file or a Compose file has mangled on its way into a flag or
//! a variable. AMQP allows any text in both, so the events could reach only a catch-all queue, and count as published.
//!
//! The configuration file is taken at its word, so a user who means such a value can write it there.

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
        let Some(Given { name, value, origin: Origin::Flag | Origin::Environment }) =
            effective(&input.given, setting)
        else {
            continue;
        };
        if value.is_empty() && !may_be_empty {
            problems.push(Problem::new(name, format!("is empty; give it a value or remove it; {IF_MEANT}")));
        } else if holds_variable(value) {
            problems.push(Problem::new(name, format!("{NOT_EXPANDED}; {IF_MEANT}")));
        }
    }
    problems
}
