//! Defines the two headers that say that an event is secret, and that its payload has been erased. `sql/secret.sql` has
//! the same rules. This file does no I/O.
//!
//! Unlike the other reserved headers, these count in any letter case and with `_` for `-`. Frameworks rewrite the names
//! of headers in these ways, and a mark that is overlooked would leave a secret in the table.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use crate::event::Headers;

/// The header that marks an event as secret. It is not sent to the consumer. The append function and the erasing remove
/// it if its value is false or null, and until then it counts.
pub(crate) const SECRET: &str = "x-outboxd-secret";

/// The header that takes the place of [`SECRET`] when the payload is erased. An event that has it is never sent.
pub(crate) const ERASED: &str = "x-outboxd-erased";

/// Returns whether a header's `name` is a spelling of `mark`, which is [`SECRET`] or [`ERASED`].
pub(crate) fn is_mark(name: &str, mark: &str) -> bool {
    name.len() == mark.len() && name.replace('_', "-").eq_ignore_ascii_case(mark)
}

/// Returns whether a header's `name` was probably meant as [`SECRET`], and is not. `sql/schema/0025_append.sql` has the
/// same rule.
pub(crate) fn is_misspelt_secret(name: &str) -> bool {
    let letters = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_lowercase(), "");
    let has_both_words = letters.split_once("outbox").is_some_and(|(_, rest)| rest.contains("secr"));
    // These are the two words with letters swapped, doubled or left out.
    let is_jumbled =
        letters.strip_prefix('x').unwrap_or(&letters).split_once('s').is_some_and(|(first, second)| {
            let is_made_of = |word: &str, of: &str| word.chars().all(|letter| of.contains(letter));
            first.strip_prefix("out").is_some_and(|rest| !rest.is_empty() && is_made_of(rest, "boxd"))
                && second.len() >= 4
                && is_made_of(second, "ecrkt")
        });
    (has_both_words || is_jumbled) && !is_mark(name, SECRET)
}

/// Returns whether the stored headers have `mark`. Headers that were too large to be fetched have none.
pub(crate) fn has_mark(headers: &Headers, mark: &str) -> bool {
    let Headers::Json(text) = headers else { return false };
    // Most events have no mark, and this test saves parsing their headers.
    if !text.as_bytes().windows("outboxd".len()).any(|word| word.eq_ignore_ascii_case(b"outboxd")) {
        return false;
    }
    serde_json::from_str::<BTreeMap<String, IgnoredAny>>(text)
        .is_ok_and(|headers| headers.keys().any(|name| is_mark(name, mark)))
}
