//! Makes `pending` wait for a row's due time, such as `send_at`. This file does no I/O.
//!
//! The source's key `available_at` is not proposed. With it, a row would be moved before it is due, and the application
//! could no longer cancel or postpone the event by changing its row.

use super::column::{FUTURE, SourceColumn, joined};
use super::line::{Line, SourceKey};
use super::progress::{EVERY_ROW, Filter, and, filter};
use super::roles::Roles;

/// A time with one of these words anywhere in its name may be a due time.
const POSSIBLY_DUE: &str = "next due after until retry schedul delay defer execut fire wake";

/// Leaves `pending` open if a column may be a due time, and offers first the candidates that wait for it. The rows
/// cannot rule that out, because the table may hold no timer at the moment.
pub(super) fn offering_to_wait(pending: Line, roles: &Roles<'_>) -> Line {
    // A table that keeps no sent rows has little other use for a time, whatever its name.
    let keeps_no_rows = pending.candidates.iter().any(|sql| sql == EVERY_ROW);
    let may_be_due = |time: &&SourceColumn| {
        let has_fitting_name = (keeps_no_rows || time.mentions(POSSIBLY_DUE)) && !time.mentions("last");
        let is_ignored_by_poller = time.done_values().contains(&Some(FUTURE));
        matches!(filter(time), Some(Filter::Time)) && has_fitting_name && !is_ignored_by_poller
    };
    let times: Vec<_> = roles.rest.iter().copied().filter(may_be_due).collect();
    if times.is_empty() {
        return pending;
    }

    let names = joined(&times, |time| time.name.clone(), " or ");
    let why =
        format!("the poller may wait until the time in {names}; without that test, a row is sent at once");
    let with_tests = |sql: &String| {
        let mut extended = sql.clone();
        for time in &times {
            if !sql.contains(&time.is_unset()) {
                extended = and(&extended, &time.is_null_or_past());
            }
        }
        extended
    };
    let at_once: Vec<_> = pending.sql.into_iter().chain(pending.candidates).collect();
    Line::open(pending.key, why, at_once.iter().map(with_tests))
        .remarking(times.iter().filter_map(|time| time.zone_warning()))
        .remarking(pending.remarks)
        .offering(at_once)
}

/// Adds the test of the `due` time to the SQL of `pending`, and to each of its candidates.
pub(super) fn waiting_for(pending: Line, due: &SourceColumn) -> Line {
    let name = &due.name;
    let has_come = format!("{} <= now()", due.value());
    let null_too = due.is_null_or_past();
    let test = if due.is_not_null { &has_come } else { &null_too };
    let remark =
        format!("a row waits until the time in {name}; if the poller does not wait, leave out: {test}");
    let pending = pending.remarking([remark]).remarking(due.zone_warning());

    // The poller evidently sends rows without a due time if it has marked such a row.
    if due.is_not_null || due.done_values().contains(&None) {
        return pending.map(|sql| and(sql, test));
    }
    match &pending.sql {
        Some(sql) if due.pending_values().contains(&None) && !due.done_values().is_empty() => {
            let why = format!("{name} is null only in unsent rows, and the poller may leave such rows alone");
            let candidates = [and(sql, &has_come), and(sql, &null_too)];
            Line { sql: None, ..pending }.remarking([why]).offering(candidates)
        }
        _ => {
            let remark = format!(
                "a row whose {name} is null is sent at once; if the poller leaves it, test only {has_come}"
            );
            pending.remarking([remark]).map(|sql| and(sql, test))
        }
    }
}

/// Proposes `created_at` for a table with a `due` time. A reminder would otherwise be as old as its row when it becomes
/// an event, so it would count as late, and `max_age` would expire it at once.
pub(super) fn created_or_due(created: &SourceColumn, due: &SourceColumn) -> Line {
    let remark = format!(
        "the age of a scheduled event counts from {}, so that it is not late when it is due",
        due.name
    );
    Line::with_sql(SourceKey::CreatedAt, format!("greatest({}, {})", created.value(), due.value()))
        .remarking([remark])
}
