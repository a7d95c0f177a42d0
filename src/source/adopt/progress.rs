//! Proposes `pending` and `done`. This file does no I/O.
//!
//! A mark is a flag or a time that the application's poller sets on a row that it has sent, such as `published_at`.
//!
//! A wrong `pending` sends old rows again or misses new ones, and a wrong `done` destroys data. So both are filled in
//! only from marks whose meaning is certain, and only if the rows give no sign that the poller tests another column
//! too.

use std::collections::BTreeSet;

use super::column::{Coverage, FUTURE, MARKS, SourceColumn, TIMES, WORDS, ZERO, joined};
use super::line::{Line, SourceKey};
use super::roles::{CREATED, DONE, GIVEN_UP, Roles, is_state};
use super::{epoch, status};

// These words match anywhere in a column's name.
pub(super) const ATTEMPTS: &str =
    "retry retries attempt tries trycount fail error deliverycount sendcount timessent requeue";
const LIMIT: &str = "max limit";
const ERROR: &str = "error exception fail";
const QUEUE: &str = "queue transport channel destination broker";
const UPDATED: &str = "update modif change";
const TYPE: &str = "type kind operation action";

/// Names of columns that probably say which queue or consumer a row is meant for. Unlike the words in [`QUEUE`], these
/// must match the column's whole name: `target` matches, but `target_id` does not.
const RECEIVER: &str = "target bus consumer consumergroup subscriber listener listenerid handler";

/// The condition `pending` for a table that keeps no sent rows.
pub(super) const EVERY_ROW: &str = "true";

/// The value of `done` for such a table.
pub(super) const DELETE: &str = "delete";

/// A reason to suspect that the poller selects its rows by more than an unset mark such as `published_at`.
struct Caveat {
    why: String,
    /// The conditions that are offered for `pending` because of this caveat. Each is complete by itself.
    candidates: Vec<String>,
}

pub(super) fn pending_and_done(roles: &Roles<'_>, coverage: &Coverage) -> [Line; 2] {
    let marks = roles.marks();
    if marks.is_empty() {
        return without_marks(roles);
    }
    if disagree(marks) {
        return left_to_the_poller(marks);
    }

    let unset = all_unset(marks);
    let set = joined(marks, SourceColumn::set, ", ");
    let mut caveats = Vec::new();
    caveats.extend(caveat_about_marks(marks));
    caveats.extend(roles.rest.iter().filter_map(|column| caveat_about_column(column, roles, &unset)));
    caveats.extend(caveat_about_coverage(roles, coverage));

    // An empty table may be new, or its poller may delete each row that it has sent.
    let has_pending_rows = marks.iter().any(|mark| !mark.seen.pending.is_empty());
    let has_marked_rows = marks.iter().any(|mark| !mark.seen.done.is_empty());
    let done = if has_marked_rows || (has_pending_rows && caveats.is_empty()) {
        Line::with_sql(SourceKey::Done, set)
    } else {
        let why = "no row is marked as sent, so the poller may be deleting rows instead of marking them";
        Line::open(SourceKey::Done, why.into(), [set, DELETE.into()])
    };

    let remarks = remarks_on_prefilled(marks);
    if caveats.is_empty() {
        return [
            Line::with_sql(SourceKey::Pending, unset).remarking(remarks).remarking(remark_on_filters(roles)),
            done,
        ];
    }
    let pending = Line { key: SourceKey::Pending, sql: None, remarks, candidates: Vec::new() };
    [with_caveats(pending, caveats).offering([unset]), done]
}

/// Leaves `pending` and `done` without candidates, for a table whose `columns` disagree. Two such tables can have the
/// same rows and different pollers, so any candidate would be wrong for one of them.
fn left_to_the_poller(columns: &[&SourceColumn]) -> [Line; 2] {
    let names = joined(columns, |column| column.name.clone(), " and ");
    let why = format!("the columns {names} disagree on whether some rows were sent");
    [
        Line::open(SourceKey::Pending, format!("{why}; copy the WHERE condition of your poller's query"), []),
        Line::open(SourceKey::Done, format!("{why}; copy the SET clause of your poller's UPDATE"), []),
    ]
}

fn with_caveats(mut pending: Line, caveats: Vec<Caveat>) -> Line {
    for Caveat { why, candidates } in caveats {
        pending = pending.remarking([why]).offering(candidates);
    }
    pending
}

fn remark_on_filters(roles: &Roles<'_>) -> Option<String> {
    filter_names(roles)
        .map(|names| format!("if the poller also filters on {names}, add that condition to `pending`"))
}

/// Returns whether the proposed `done`, or any candidate for it, keeps the row instead of deleting it. Without a
/// candidate, the table has marks, and so keeps its rows.
pub(super) fn may_keep_rows(done: &Line) -> bool {
    let has_no_candidate = done.sql.is_none() && done.candidates.is_empty();
    has_no_candidate || done.choices().any(|sql| sql != DELETE)
}

fn all_unset(marks: &[&SourceColumn]) -> String {
    joined(marks, unset, " and ")
}

/// Returns the SQL condition that a mark such as `published_at` is not set. If the sample has times such as the year 1
/// in that column, those count as not set too.
fn unset(mark: &SourceColumn) -> String {
    if mark.has_zero_time() { mark.is_unset_or_zero() } else { mark.is_unset() }
}

/// Returns false for null, and for the other values that programs write to mean "none".
fn is_set(column: &SourceColumn, value: Option<&str>) -> bool {
    let nothing = if column.is(TIMES) { &[ZERO][..] } else { &["", "0", "false", "null", "{}", "[]"] };
    value.is_some_and(|value| !nothing.contains(&value))
}

fn is_ever_set(column: &SourceColumn, values: &BTreeSet<Option<&str>>) -> bool {
    values.iter().any(|value| is_set(column, *value))
}

/// Returns whether the table has rows, and the column is set in all of them.
fn is_always_set(column: &SourceColumn) -> bool {
    let values = column.all_values();
    !values.is_empty() && values.iter().all(|value| is_set(column, *value))
}

/// Returns whether the application may write this time at the insert, as an ORM does with the time of the last change.
/// The rows look the same if the poller has simply kept up.
fn may_be_prefilled(mark: &SourceColumn) -> bool {
    mark.is(TIMES) && is_always_set(mark)
}

/// Returns whether the mark's default sets it in a new row, and no row shows that the application overrides the
/// default.
fn is_set_by_default(mark: &SourceColumn) -> bool {
    mark.starts_set && mark.all_values().iter().all(|value| is_set(mark, *value))
}

/// Returns the candidate for `done` that sets a status and all marks.
fn setting_status(status: &SourceColumn, value: Option<&str>, marks: &[&SourceColumn]) -> Option<String> {
    let mut assignments = vec![status.equals(value)?];
    assignments.extend(marks.iter().map(|mark| mark.set()));
    Some(assignments.join(", "))
}

fn remarks_on_prefilled(marks: &[&SourceColumn]) -> Vec<String> {
    let remark = |time: &&SourceColumn| {
        format!(
            "every row has {} set, so either the poller has kept up, or the column is filled at the \
             insert; in the second case, {} selects no row, and nothing reports that",
            time.name,
            time.is_unset()
        )
    };
    marks.iter().filter(|mark| may_be_prefilled(mark)).map(remark).collect()
}

/// Returns whether the rows show that a poller records in them what it has sent. A column's name is not enough, because
/// nothing may ever set that column.
pub(super) fn is_mark_in_use(roles: &Roles<'_>) -> bool {
    let mut states = states_that_may_mark(roles);
    // A time that every row has counts only if no other column could be the mark.
    if !states.iter().all(|state| may_be_prefilled(state)) {
        states.retain(|state| !may_be_prefilled(state));
    }
    states.into_iter().any(|state| {
        let values = state.all_values();
        let has_left_default = values.iter().any(|value| *value != state.default_value.as_deref());
        if state.is(MARKS) {
            is_state(state) && is_ever_set(state, &values) && !is_set_by_default(state)
        } else if values.iter().copied().any(status::means_sent) {
            has_left_default
        } else {
            // Without a default, a value that all rows have may be the one that the application inserts.
            is_state(state) && (values.len() > 1 || state.default_value.is_some() && has_left_default)
        }
    })
}

/// Returns for each row of `Seen::pending` whether the mark is set in it.
fn set_in_rows(mark: &SourceColumn) -> Vec<bool> {
    mark.seen.pending.iter().map(|value| is_set(mark, value.as_deref())).collect()
}

/// Returns whether a row has one mark set, and another unset. A column that is already set by its default is
/// ignored, because it does not show what the poller has done.
fn disagree(marks: &[&SourceColumn]) -> bool {
    let unset_at_first = marks.iter().filter(|mark| !is_set_by_default(mark));
    let distinct: BTreeSet<_> = unset_at_first.map(|mark| set_in_rows(mark)).collect();
    distinct.len() > 1
}

/// Returns whether a mark is set in only some of the rows that have one status, or is unset in a sent row.
fn disagrees_with_a_mark(status: &SourceColumn, marks: &[&SourceColumn]) -> bool {
    let values = status::candidates(status);
    // If no status means "sent", the poller does not update this column.
    let Some(first_done) = values.done.first() else { return false };
    let has_left_default = status.default_value.is_some() && status.default_value.as_deref() != *first_done;
    for mark in marks {
        let statuses = status.seen.pending.iter().map(Option::as_deref);
        let rows: BTreeSet<_> = statuses.zip(set_in_rows(mark)).collect();
        let is_mixed =
            |value: &Option<&str>| rows.contains(&(*value, true)) && rows.contains(&(*value, false));
        if values.done.iter().chain(&values.pending).any(is_mixed) {
            return true;
        }
        if values.done.iter().any(|value| status::means_sent(*value) && rows.contains(&(*value, false))) {
            return true;
        }
        // A status such as 2 may also mean "failed", so it counts only if no row at all has the mark.
        let is_never_marked = rows.iter().all(|(_, is_marked)| !is_marked);
        let has_status_changed = rows.len() > 1 || has_left_default;
        if is_never_marked && has_status_changed && rows.contains(&(*first_done, false)) {
            return true;
        }
    }
    false
}

fn caveat_about_marks(marks: &[&SourceColumn]) -> Option<Caveat> {
    let flag = marks.iter().find(|mark| mark.is("bool"));
    let prefilled = marks.iter().find(|mark| may_be_prefilled(mark));
    if let (Some(flag), Some(time)) = (flag, prefilled) {
        let why = format!("no row shows whether the poller tests {} or {}", flag.name, time.name);
        return Some(Caveat { why, candidates: vec![unset(flag)] });
    }
    let mark = marks.iter().find(|mark| mark.has_zero_time())?;
    let why = format!("{} holds a time such as the year 1, which may mean \"not sent\"", mark.name);
    Some(Caveat { why, candidates: Vec::new() })
}

/// The kinds of columns that a poller's query may test in addition to a mark such as `published_at`.
pub(super) enum Filter {
    Attempts,
    Error,
    Queue,
    Flag,
    Time,
}

pub(super) fn filter(column: &SourceColumn) -> Option<Filter> {
    let is_status = |value| status::means_sent(value) || status::means_stopped(value);
    let has_statuses = column.is("text") && column.all_values().into_iter().any(is_status);
    if column.is("bool") {
        Some(Filter::Flag)
    } else if column.is(TIMES) {
        (!column.mentions(UPDATED) && !column.is_named(CREATED)).then_some(Filter::Time)
    } else if column.is("number") && column.mentions(ATTEMPTS) {
        (!column.mentions(LIMIT)).then_some(Filter::Attempts)
    } else if column.mentions(ERROR) {
        Some(Filter::Error)
    } else if column.is(WORDS) && (column.mentions(QUEUE) || column.is_named(RECEIVER)) {
        Some(Filter::Queue)
    } else {
        let is_flag = (column.is("enum") || has_statuses) && !column.mentions(TYPE);
        (is_flag || column.is("number") && is_named_as_flag(column)).then_some(Filter::Flag)
    }
}

/// Returns whether the column has a name such as `is_held` or `IsHeld`. Schemas that began in MySQL or Oracle store
/// such flags as numbers.
fn is_named_as_flag(column: &SourceColumn) -> bool {
    let name = column.name.trim_start_matches('"');
    let rest = name.strip_prefix("is").or(name.strip_prefix("Is"));
    rest.is_some_and(|rest| rest.starts_with(|c: char| c == '_' || c.is_uppercase()))
}

/// Returns a `Caveat` if the column's values suggest that the poller's query filters on this column. `unsent` is the
/// condition for the rows that have not been sent.
///
/// If the poller has no backlog, the only pending rows are those that it skips on purpose. So a flag also gets a caveat
/// if all pending rows have one value and all sent rows another.
fn caveat_about_column(column: &SourceColumn, roles: &Roles<'_>, unsent: &str) -> Option<Caveat> {
    let name = &column.name;
    let pending = column.pending_values();
    let done = column.done_values();
    let each_value = || column.all_values().into_iter().filter_map(|value| column.equals(value)).collect();
    let is_set_on_pending = is_ever_set(column, &pending);

    let (why, conditions): (String, Vec<String>) = match filter(column)? {
        Filter::Attempts if is_set_on_pending => {
            let why = format!(
                "{name} shows earlier attempts for some pending rows, and the poller may have \
                 given up on them"
            );
            // A time such as `next_attempt_at` has no limit: later rows would exceed any that today's rows suggest.
            let is_time = epoch::as_time(column).is_some();
            (why, if is_time { Vec::new() } else { below_limit(column, roles) })
        }
        Filter::Error if is_set_on_pending => {
            let why = format!("pending rows have {name} set, and the poller may have given up on them");
            let has_empty = column.all_values().contains(&Some(""));
            (why, vec![if has_empty { format!("coalesce({name}, '') = ''") } else { column.is_unset() }])
        }
        Filter::Queue if column.all_values().len() > 1 => {
            (format!("rows differ in {name}, and the poller may send only some of them"), each_value())
        }
        Filter::Flag if pending.len() > 1 || !done.is_empty() && !pending.is_subset(&done) => {
            let mut why = format!("rows differ in {name}, and the poller may filter on that column");
            if column.is(WORDS) {
                if let Some(remark) = status::remark_on_values(column) {
                    why = format!("{why}; {remark}");
                }
            }
            (why, each_value())
        }
        Filter::Time if pending.contains(&Some(FUTURE)) => {
            let why =
                format!("pending rows have a future time in {name}, and the poller may wait until that time");
            (why, vec![column.is_null_or_past()])
        }
        Filter::Time if is_set_on_pending && pending.union(&done).any(|value| !is_set(column, *value)) => (
            format!("only some rows have {name} set, and the poller may filter on that column"),
            vec![unset(column)],
        ),
        _ => return None,
    };
    Some(Caveat { why, candidates: conditions.iter().map(|condition| and(unsent, condition)).collect() })
}

/// Adds a condition to `pending`, which has no OR outside parentheses.
pub(super) fn and(pending: &str, condition: &str) -> String {
    if pending == EVERY_ROW { condition.into() } else { format!("{pending} and {condition}") }
}

/// Returns SQL conditions of the form `attempts < limit`, one for each guess at the poller's retry limit. The guesses
/// are columns such as `max_retries`, and the highest number of attempts in any pending row.
fn below_limit(attempts: &SourceColumn, roles: &Roles<'_>) -> Vec<String> {
    let columns = roles
        .rest
        .iter()
        .filter(|column| column.is("number") && column.mentions(ATTEMPTS) && column.mentions(LIMIT));
    let highest =
        attempts.pending_values().into_iter().flatten().filter_map(|value| value.parse::<i64>().ok()).max();
    let count =
        if attempts.is_not_null { attempts.name.clone() } else { format!("coalesce({}, 0)", attempts.name) };
    let limits = columns.map(|column| column.name.clone()).chain(highest.map(|number| number.to_string()));
    limits.map(|limit| format!("{count} < {limit}")).collect()
}

/// Returns the names of the columns that the poller may test besides the marks.
fn filter_names(roles: &Roles<'_>) -> Option<String> {
    let filters: Vec<_> = roles.rest.iter().copied().filter(|column| filter(column).is_some()).collect();
    (!filters.is_empty()).then(|| joined(&filters, |column| column.name.clone(), ", "))
}

fn caveat_about_coverage(roles: &Roles<'_>, coverage: &Coverage) -> Option<Caveat> {
    let why = match coverage {
        Coverage::Unread(error) => {
            format!("the table's rows could not be read to verify this proposal: {error}")
        }
        Coverage::FirstPendingRows => {
            let names = filter_names(roles)?;
            format!("too many rows are pending to read them all, and the poller may also filter on {names}")
        }
        Coverage::AllPendingRows => return None,
    };
    Some(Caveat { why, candidates: Vec::new() })
}

/// Proposes `pending` and `done` for a table that has no clear mark such as `published_at`. Both are left for the user
/// to choose, because only the poller's code says what a status means, and whether rows may be deleted.
fn without_marks(roles: &Roles<'_>) -> [Line; 2] {
    let why = match roles.states.as_slice() {
        [] => "no column says whether a row was sent".into(),
        states => format!(
            "only the poller's code can tell which values of {} mean that a row was sent",
            joined(states, |state| state.name.clone(), ", ")
        ),
    };
    let states = states_that_may_mark(roles);
    let given_up: Vec<_> =
        roles.states.iter().copied().filter(|state| may_vary(state) && means_given_up(state)).collect();
    // Only a flag with a name such as `sent` gets a candidate. For another flag, either true or false could mean sent.
    let marks: Vec<_> =
        states.iter().copied().filter(|state| state.is(MARKS) && state.is_named(DONE)).collect();
    let statuses: Vec<_> = states.iter().copied().filter(|state| !state.is(MARKS)).collect();
    if disagree(&marks) || statuses.iter().any(|status| disagrees_with_a_mark(status, &marks)) {
        return left_to_the_poller(&[statuses, marks].concat());
    }

    let mut pending = Line::open(SourceKey::Pending, why.clone(), []);
    let mut done = Line::open(SourceKey::Done, why, []);
    let has_marked_rows = marks.iter().any(|mark| is_ever_set(mark, &mark.all_values()));
    let mut has_status_for_done = false;
    for column in &statuses {
        let values = status::candidates(column);
        if values.pending.is_empty() && !values.done.is_empty() {
            let time = marks.iter().find(|mark| may_be_prefilled(mark));
            if let Some(caveat) = time.and_then(|time| caveat_about_new_rows(column, time)) {
                pending = with_caveats(pending, vec![caveat]);
            }
        }
        // If some rows are marked as sent, but none of the status values means "sent", the poller evidently does not
        // update the status. A `pending` that tests the status would then select the sent rows too.
        if !(has_marked_rows && values.done.is_empty()) {
            pending = pending.offering(values.pending.into_iter().filter_map(|value| column.equals(value)));
        }
        pending = pending.remarking(remark_on_only_value(column)).remarking(status::remark_on_values(column));
        has_status_for_done |= !values.done.is_empty();
        let assignments = values.done.into_iter().filter_map(|value| setting_status(column, value, &marks));
        done = done.offering(assignments);
    }
    if !has_status_for_done {
        let unset_at_first = marks.iter().filter(|mark| !is_set_by_default(mark));
        done = done.offering(unset_at_first.map(|mark| mark.set()));
    }

    let pending = if states.is_empty() {
        offering_all_rows(pending, roles, &given_up)
    } else {
        let pending = pending.remarking(remarks_on_prefilled(&marks));
        // The sample mixes sent and pending rows here, so its values say nothing about the poller's other conditions.
        pending.remarking(remark_on_filters(roles)).offering(unmarked_rows(marks, &given_up, &states))
    };
    [pending, done.offering([DELETE.into()])]
}

/// Returns the caveat about a table in which no row shows the status of a pending row, nor whether such a row has its
/// `time` set. The candidate selects none of the present rows, and finds a new one by either column.
fn caveat_about_new_rows(status: &SourceColumn, time: &SourceColumn) -> Option<Caveat> {
    let why = format!(
        "no row shows which {} a new row has; the candidate with `not in` sends any new value, even \
         that of a cancelled row, so name your poller's values instead if you can",
        status.name
    );
    Some(Caveat {
        why,
        candidates: vec![format!("({} or {})", status::is_new_value(status)?, time.is_unset())],
    })
}

/// Returns the columns in which the poller may record that it has sent a row.
fn states_that_may_mark<'a>(roles: &Roles<'a>) -> Vec<&'a SourceColumn> {
    roles.states.iter().copied().filter(|state| may_vary(state) && !means_given_up(state)).collect()
}

/// Returns false for a NOT NULL timestamp column: sent and pending rows both have a value there, so the column does not
/// show which rows were sent. It may still do so if it holds a placeholder such as the year 1, which may mean "not
/// sent".
fn may_vary(state: &SourceColumn) -> bool {
    !state.is(TIMES) || !state.is_not_null || state.has_zero_time()
}

fn means_given_up(state: &SourceColumn) -> bool {
    state.is(MARKS) && state.is_named(GIVEN_UP)
}

fn remark_on_only_value(column: &SourceColumn) -> Option<String> {
    let condition = column.equals(status::only_value(column)?)?;
    Some(format!(
        "the condition {condition} holds in every row; if those rows were already sent, using that \
         condition as `pending` would send them again"
    ))
}

/// Adds the candidates for `pending` in a table that keeps no sent rows. Its poller may still leave rows that are not
/// due, or that it has given up on.
fn offering_all_rows(pending: Line, roles: &Roles<'_>, given_up: &[&SourceColumn]) -> Line {
    let in_use: Vec<_> = given_up.iter().copied().filter(|column| !column.is_always_null()).collect();
    let unsent = if in_use.is_empty() { EVERY_ROW.into() } else { all_unset(&in_use) };
    let caveats: Vec<_> =
        roles.rest.iter().filter_map(|column| caveat_about_column(column, roles, &unsent)).collect();
    let remark = if caveats.is_empty() { remark_on_filters(roles) } else { None };
    with_caveats(pending, caveats).remarking(remark).offering([unsent, EVERY_ROW.into()])
}

/// Returns candidates for `pending`: first the condition that all marks (such as `published_at`) are unset, then one
/// condition for each mark.
fn unmarked_rows<'a>(
    mut marks: Vec<&'a SourceColumn>,
    given_up: &[&'a SourceColumn],
    states: &[&SourceColumn],
) -> Vec<String> {
    // A mark that is set in no row, while another state column is in use, is probably one that the poller never sets.
    let is_in_use = |column: &&SourceColumn| is_ever_set(column, &column.all_values());
    if states.iter().any(is_in_use) {
        marks.retain(is_in_use);
    }
    marks.retain(|mark| !is_set_by_default(mark));
    if marks.is_empty() {
        return Vec::new();
    }
    let together = all_unset(&[&marks, given_up].concat());
    [together].into_iter().chain(marks.into_iter().map(unset)).collect()
}
