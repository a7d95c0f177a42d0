//! Explains the flags that are easily misread, for a command that has found no event. This file does no I/O.

use crate::outbox::{Filter, Status, When};

pub(super) const EXACT_KEY: &str = "--key takes the exact key, without wildcards";

/// Other tools read these characters as a pattern or a list.
const PATTERN_SIGNS: [char; 4] = ['#', '%', '?', ','];

/// Returns how the filter's flags match, where their values suggest that the user expects something else.
pub(super) fn hints(filter: &Filter) -> Vec<&'static str> {
    let is_pattern = |text: &str| text.contains('*') || text.contains(PATTERN_SIGNS);
    let mut hints = Vec::new();
    if filter.event_types.iter().any(|pattern| pattern.to_string().contains(PATTERN_SIGNS)) {
        hints.push("--type takes one event type or pattern, and * is the only wildcard");
    }
    if filter.ordering_key.as_deref().is_some_and(is_pattern) {
        hints.push(EXACT_KEY);
    }
    if filter.error.as_deref().is_some_and(is_pattern) {
        hints.push("--error takes text to find in the last error, without wildcards");
    }
    let has_period = filter.published_since.is_some() || filter.published_until.is_some();
    if has_period && !filter.statuses.contains(&Status::Published) {
        hints.push(
            "--since and --until go by the time of publication; for other events, \
             use --newer-than or --older-than",
        );
    }
    hints
}

/// Returns the hints for a replay that has matched no event.
pub(super) fn hints_for_replay(filter: &Filter) -> Vec<&'static str> {
    let mut hints = Vec::new();
    if filter.ordering_key.is_some() {
        hints.push(EXACT_KEY);
    }
    if [filter.published_since, filter.published_until].iter().any(|time| matches!(time, Some(When::At(_)))) {
        hints.push("a time that ends with Z is in UTC; for a local time, write its offset, such as +01:00");
    }
    hints
}
