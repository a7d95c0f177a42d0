//! Sorts the values of a status column into candidates for `pending` and for `done`. This file does no I/O.
//!
//! If the poller has no backlog, no row shows the status of a pending row. So candidates also come from the column's
//! definition in the catalog. A status that old rows have is never offered for `pending`, because the relay would then
//! send the table's history again.

use std::collections::{BTreeMap, BTreeSet};

use super::column::{SourceColumn, is_among, letters};
use super::roles::{DONE, GIVEN_UP};

// These words extend two lists of `roles.rs` for status values: `SUCCEEDED` extends `DONE`, and `STOPPED` extends
// `GIVEN_UP`.
const SUCCEEDED: &str = "success succeeded complete finished confirmed acked";
const STOPPED: &str = "error hold held";

/// At most this many statuses are named from the rows, because a column such as `state` may hold free text.
const SEEN_MAX: usize = 30;

type Value<'a> = Option<&'a str>;

/// The status values that are offered for `pending` and for `done`. Each list has the likeliest value first, and may
/// repeat values.
pub(super) struct Candidates<'a> {
    pub(super) pending: Vec<Value<'a>>,
    pub(super) done: Vec<Value<'a>>,
}

pub(super) fn candidates(status: &SourceColumn) -> Candidates<'_> {
    let mut values: Vec<_> = declared(status).chain(oldest_first(status).rev()).collect();
    values.retain(|value| !value.is_some_and(is_time) && !means_stopped(*value));

    let old = old_values(status);
    let mut done: Vec<_> = values.iter().copied().filter(|value| means_sent(*value)).collect();
    if done.is_empty() {
        done.extend(old.iter().filter(|value| value.is_some() && values.contains(value)));
    }
    // A value that every row has is not offered for `pending`, even if it is the default, because the poller may never
    // change this column.
    let only = only_value(status);
    values.retain(|value| !means_sent(*value) && !old.contains(value) && Some(*value) != only);
    Candidates { pending: values, done }
}

/// Returns a remark that names every status in the column's definition and rows, or `None` if none can be printed.
///
/// A candidate selects one status, and a name does not show whether the rows with another status must be sent too.
/// `FAILED` can mean that the poller has given up, or that the application's own publish failed and the poller must
/// send the row.
pub(super) fn remark_on_values(status: &SourceColumn) -> Option<String> {
    let seen = status.all_values().into_iter().filter(|value| !value.is_some_and(is_time)).take(SEEN_MAX);
    let values: BTreeSet<_> = declared(status).chain(seen).collect();
    let mut constants: Vec<_> = values.iter().flatten().filter_map(|value| status.constant(value)).collect();
    if constants.is_empty() {
        return None;
    }
    if values.contains(&None) {
        constants.push("null".into());
    }
    let name = &status.name;
    let constants = constants.join(", ");
    Some(format!(
        "the table shows that {name} can be {constants}; a row is never sent if `pending` leaves out its \
         value, so include each value that your poller selects, such as one for a failed publish: \
         {name} in (...)"
    ))
}

/// Returns the SQL condition that a row has a status which none of the present rows has. Returns `None` if their
/// statuses cannot all be named.
pub(super) fn is_new_value(status: &SourceColumn) -> Option<String> {
    let name = &status.name;
    let values = status.all_values();
    let constants: Vec<_> =
        values.iter().flatten().map(|value| status.constant(value)).collect::<Option<_>>()?;
    if !(1..SEEN_MAX).contains(&constants.len()) {
        return None;
    }

    let or_null = if status.is_not_null || values.contains(&None) {
        String::new()
    } else {
        format!(" or {name} is null")
    };
    Some(format!("{name} not in ({}){or_null}", constants.join(", ")))
}

fn declared(status: &SourceColumn) -> impl Iterator<Item = Value<'_>> {
    status.default_value.iter().chain(&status.declared_values).map(|value| Some(value.as_str()))
}

/// Returns the column's value if all rows have the same one.
pub(super) fn only_value(status: &SourceColumn) -> Option<Value<'_>> {
    let values = status.all_values();
    if values.len() == 1 { values.first().copied() } else { None }
}

pub(super) fn means_sent(value: Value<'_>) -> bool {
    is_one_of(value, [DONE, SUCCEEDED])
}

pub(super) fn means_stopped(value: Value<'_>) -> bool {
    is_one_of(value, [GIVEN_UP, STOPPED])
}

fn is_one_of(value: Value<'_>, lists: [&str; 2]) -> bool {
    value.is_some_and(|value| lists.iter().any(|list| is_among(&letters(value), list)))
}

/// Returns the status values that sent rows probably have. The first is the oldest row's status. That row may be one
/// that the poller gave up on, so the most frequent status is returned too, unless some row has an obvious status such
/// as `SENT`.
fn old_values(status: &SourceColumn) -> Vec<Value<'_>> {
    let may_be_sent = |value: &Value<'_>| !is_initial(status, *value) && !means_stopped(*value);
    let mut old = Vec::new();
    old.extend(oldest_first(status).find(may_be_sent));
    if !status.all_values().into_iter().any(means_sent) {
        let mut counts = BTreeMap::<_, usize>::new();
        for value in &status.seen.pending {
            *counts.entry(value.as_deref()).or_default() += 1;
        }
        // Of equally frequent values, `max_by_key` returns the last one, which here is the oldest.
        let most_frequent =
            oldest_first(status).filter(may_be_sent).rev().max_by_key(|value| counts.get(value).copied());
        old.extend(most_frequent);
    }
    old
}

/// Returns whether a newly inserted row would have this value: the column's default, or null or 0 in a column such as
/// `published`.
fn is_initial(status: &SourceColumn, value: Value<'_>) -> bool {
    let is_default = value.is_some() && value == status.default_value.as_deref();
    is_default || status.is_named(DONE) && matches!(value, None | Some("0"))
}

/// Returns the column's values, beginning with the oldest row's. They come from counting the whole table, or from the
/// sample if the count failed.
fn oldest_first(status: &SourceColumn) -> impl DoubleEndedIterator<Item = Value<'_>> {
    let values = if status.seen.counted.is_empty() { &status.seen.pending } else { &status.seen.counted };
    values.iter().map(Option::as_deref)
}

/// Returns whether the value is a time that is kept as text or as a number.
fn is_time(value: &str) -> bool {
    value.chars().take_while(char::is_ascii_digit).count() >= 4
}
