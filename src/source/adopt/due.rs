//! Makes `pending` wait for a row's due time, such as `send_at`, and proposes `created_at`, which depends on that time.
//! This file does no I/O.
//!
//! The source's key `available_at` is not proposed. With it, a row would be moved before it is due, and the application
//! could no longer cancel or postpone the event by changing its row.

use super::column::{FUTURE, SourceColumn, joined};
use super::epoch;
use super::line::{Line, SourceKey};
use super::progress::{EVERY_ROW, Filter, and, filter};
use super::roles::{AVAILABLE, CREATED, Roles};

/// A time with one of these words anywhere in its name may be a due time.
const POSSIBLY_DUE: &str = "next due after until retry schedul delay defer execut fire wake";

/// Returns `pending` with the tests for the rows' due times, and the line for `created_at`.
pub(super) fn pending_and_created_at(pending: Line, roles: &Roles<'_>) -> (Line, Option<Line>) {
    let times = possible_due_times(&pending, roles);
    let others: Vec<_> = roles.rest.iter().copied().filter(|column| may_be_due_time(column)).collect();
    let doubtful: Vec<_> = times
        .iter()
        .map(|time| time.value())
        .chain(others.iter().filter_map(|column| as_time(column)))
        .collect();

    let mut pending = offering_to_wait(pending, &times);
    for column in others {
        pending = offering_to_wait_for_other_type(pending, column);
    }
    if let Some(due) = roles.available {
        pending = waiting_for(pending, due);
    }
    (pending, created_at(roles, &doubtful))
}

/// Returns the columns that may be due times. The rows cannot rule that out, because the table may hold no timer at the
/// moment.
fn possible_due_times<'a>(pending: &Line, roles: &Roles<'a>) -> Vec<&'a SourceColumn> {
    // A table that keeps no sent rows has little other use for a time, whatever its name.
    let keeps_no_rows = pending.candidates.iter().any(|sql| sql == EVERY_ROW);
    let may_be_due = |time: &&SourceColumn| {
        let has_fitting_name = (keeps_no_rows || time.mentions(POSSIBLY_DUE)) && !time.mentions("last");
        let is_ignored_by_poller = time.done_values().contains(&Some(FUTURE));
        matches!(filter(time), Some(Filter::Time)) && has_fitting_name && !is_ignored_by_poller
    };
    roles.rest.iter().copied().filter(may_be_due).collect()
}

/// Returns whether a column that is no timestamp may be a due time all the same.
fn may_be_due_time(column: &SourceColumn) -> bool {
    if column.is("number date text") && column.is_named(AVAILABLE) {
        return true;
    }
    // Without a value, only the end of its name tells a time such as `retry_at` from a count such as `retry_count`.
    let is_blank_time = column.is("number")
        && column.all_values().iter().all(Option::is_none)
        && ["at", "time"].iter().any(|end| column.letters().ends_with(end));
    (as_time(column).is_some() || is_blank_time) && column.mentions(POSSIBLY_DUE) && !column.mentions("last")
}

/// Leaves `pending` open if there are such `times`, and offers first the candidates that wait for them.
fn offering_to_wait(pending: Line, times: &[&SourceColumn]) -> Line {
    if times.is_empty() {
        return pending;
    }

    let why = may_wait_for(&joined(times, |time| time.name.clone(), " or "));
    let with_tests = |sql: &String| {
        let mut extended = sql.clone();
        for time in times {
            if !sql.contains(&time.is_unset()) {
                extended = and(&extended, &time.is_null_or_past());
            }
        }
        extended
    };
    let at_once: Vec<_> = pending.choices().cloned().collect();
    Line::open(pending.key, why, at_once.iter().map(with_tests)).remarking(pending.remarks).offering(at_once)
}

/// Leaves `pending` open for a possible due time that is no timestamp.
fn offering_to_wait_for_other_type(pending: Line, column: &SourceColumn) -> Line {
    let name = &column.name;
    let at_once: Vec<_> = pending.choices().cloned().collect();
    let mut waiting = Vec::new();
    if let Some(time) = as_time(column) {
        waiting.extend(at_once.iter().map(|sql| and(sql, &format!("({name} is null or {time} <= now())"))));
    }
    Line::open(pending.key, may_wait_for(name), waiting).remarking(pending.remarks).offering(at_once)
}

/// Returns the SQL that reads such a column as a time, or `None` if its format is not known.
fn as_time(column: &SourceColumn) -> Option<String> {
    match column.kind.as_str() {
        "date" => Some(column.name.clone()),
        "number" => epoch::as_time(column),
        _ => None,
    }
}

fn may_wait_for(names: &str) -> String {
    format!("the poller may wait until the time in {names}; without that test, a row is sent at once")
}

/// Adds the test of the `due` time to the SQL of `pending`, and to each of its candidates.
fn waiting_for(pending: Line, due: &SourceColumn) -> Line {
    let name = &due.name;
    let has_come = format!("{} <= now()", due.value());
    let null_too = due.is_null_or_past();
    let test = if due.is_not_null { &has_come } else { &null_too };
    let remark =
        format!("a row waits until the time in {name}; if the poller does not wait, leave out: {test}");
    let pending = pending.remarking([remark]);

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

/// Proposes `created_at`. `doubtful` has the SQL for the times that `pending` may or may not wait for.
///
/// A row with a due time counts as created at that time. A reminder would otherwise be as old as its row when it
/// becomes an event, so it would count as late, and `max_age` would expire it at once.
fn created_at(roles: &Roles<'_>, doubtful: &[String]) -> Option<Line> {
    let mut line = match roles.created {
        Some(column) => Line::with_sql(SourceKey::CreatedAt, column.value()),
        None => created_at_of_other_type(roles)?,
    };
    if let Some(due) = roles.available {
        let remark = format!(
            "the age of a scheduled event counts from {}, so that it is not late when it is due",
            due.name
        );
        line = line.map(|created| format!("greatest({created}, {})", due.value())).remarking([remark]);
    }
    if doubtful.is_empty() {
        return Some(line);
    }

    let why =
        "choose greatest() if `pending` waits for a due time, or max_age expires a reminder when it is due";
    let if_waiting = line.choices().map(|sql| format!("greatest({sql}, {})", doubtful.join(", ")));
    Some(
        Line::open(line.key, why.into(), if_waiting)
            .offering(line.choices().cloned())
            .remarking(line.remarks),
    )
}

/// Proposes `created_at` from a number or a text. The line is open unless the column's values show its format.
fn created_at_of_other_type(roles: &Roles<'_>) -> Option<Line> {
    let column = roles.rest.iter().find(|column| column.is("number text") && column.is_named(CREATED))?;
    if let Some(time) = as_time(column) {
        return Some(Line::with_sql(SourceKey::CreatedAt, time));
    }

    let name = &column.name;
    let (format, candidates) = if column.is("text") {
        ("a time in a format such as ISO 8601", vec![format!("{name}::timestamptz")])
    } else {
        ("seconds, milliseconds or microseconds since 1970", epoch::in_each_unit(column).into())
    };
    let why = format!("{name} may hold {format}; without this line, an event is dated when its row is moved");
    Some(Line::open(SourceKey::CreatedAt, why, candidates))
}
