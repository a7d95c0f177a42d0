//! Defines the two headers that say that an event is secret, and that its payload has been erased. `sql/secret.sql` has
//! the same rules. This file does no I/O.
//!
//! Unlike the other reserved headers, these count in any letter case and with `_` for `-`. Frameworks rewrite the names
//! of headers in these ways, and a mark that is overlooked would leave a secret in the table.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use crate::event::Headers;

/// The header that marks an event as secret, whatever its value. It is not sent to the consumer.
pub(crate) const SECRET: &str = "x-outboxd-secret";

/// The header that takes the place of [`SECRET`] when the payload is erased. An event that has it is never sent.
pub(crate) const ERASED: &str = "x-outboxd-erased";

/// Returns whether a header's `name` is a spelling of `mark`, which is [`SECRET`] or [`ERASED`].
pub(crate) fn is_mark(name: &str, mark: &str) -> bool {
    name.len() == mark.len() && name.replace('_', "-").eq_ignore_ascii_case(mark)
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
