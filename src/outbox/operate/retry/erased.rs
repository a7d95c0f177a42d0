//! Finds out which events have had their secret payload erased, so that no command advises to retry them. This file
//! only reads.

use std::collections::BTreeSet;

use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::operate::filter::{Filter, Reference};
use crate::outbox::operate::walk::{FilterCursor, Selection};
use crate::outbox::sql::parts;

/// Returns those of the `rows` whose payload has been erased.
pub(crate) fn erased_among(
    outbox: &mut Outbox,
    rows: impl IntoIterator<Item = i64>,
) -> Result<BTreeSet<i64>> {
    let events = Vec::from_iter(rows.into_iter().map(Reference::Row));
    let mut erased = BTreeSet::new();
    // A filter without events would select the whole table.
    if events.is_empty() {
        return Ok(erased);
    }

    let selection = Selection {
        what: "looking for erased events",
        filter: Filter { events, ..Filter::default() },
        finds_erased: true,
        applies: Some(parts::ERASED_IN_PAGE),
        ..Selection::default()
    };
    // The filter has no age, so the search needs no time.
    let mut cursor = FilterCursor::open(outbox, selection, 0.0)?;
    while let Some(rows) = cursor.next(outbox)? {
        erased.extend(rows);
    }
    Ok(erased)
}
