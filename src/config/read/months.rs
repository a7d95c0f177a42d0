//! Warns of a duration such as `5M`, which means months, although it means minutes in Java's `PT5M`.

use crate::config::parse_duration;
use crate::error::finding::Finding;

/// Returns a warning if `value` is a duration with the unit `M`. `label` names its flag, variable or key.
pub(crate) fn warning(label: &str, value: &str) -> Option<Finding> {
    if !value.contains('M') || parse_duration(value).is_none() {
        return None;
    }
    let text = format!("{label} is {value:?}, and a capital M means months");
    Some(Finding::warning("configuration", text, "write m for minutes, or write months in full"))
}
