//! Finds the due time for which a source's condition `pending` waits, as in `send_at <= now()`. This file does no I/O.
//!
//! The result only chooses the column of a proposed index. PostgreSQL alone decides which rows are pending.

use super::tokens::{Token, joined, split, tokens, unwrapped};

/// These readings of the clock stay the same during a statement, so an index can be searched for them.
const CLOCKS: [&str; 5] =
    ["now()", "current_timestamp", "localtimestamp", "transaction_timestamp()", "statement_timestamp()"];

/// Returns the SQL of the due time, such as `send_at`. Of several, one that may not be null is preferred, because the
/// others are usually for a lease or a retry.
pub(super) fn due_time(pending: &str) -> Option<String> {
    let pending = tokens(pending);
    let mut conditions = required_conditions(&pending);
    conditions.sort_by_key(|condition| has(condition, "or"));
    conditions.into_iter().find_map(due_time_in).map(joined)
}

/// Returns the `send_at` of `send_at <= now()`, or of `send_at is null or send_at <= now()`.
fn due_time_in<'a>(condition: &'a [Token<'a>]) -> Option<&'a [Token<'a>]> {
    let alternatives = split(condition, "or").into_iter().map(unwrapped);
    let (null_tests, others): (Vec<_>, Vec<_>) =
        alternatives.partition(|test| tested_for_null(test).is_some());
    let [comparison] = others.as_slice() else { return None };
    let time = compared_with_clock(comparison)?;
    let is_of_time =
        |test: &&[Token<'_>]| tested_for_null(test).map(joined) == Some(joined(without_zone(time)));
    null_tests.iter().all(is_of_time).then_some(time)
}

/// Splits `pending` at each AND, also within parentheses, into the conditions that every pending row meets.
fn required_conditions<'a>(pending: &'a [Token<'a>]) -> Vec<&'a [Token<'a>]> {
    let mut unsplit = vec![pending];
    let mut conditions = Vec::new();
    while let Some(condition) = unsplit.pop().map(unwrapped) {
        // The conditions of a subquery are about other rows.
        if has(condition, "select") {
            continue;
        }
        // AND binds more tightly than OR, so beside an OR, a pending row need not meet the operands of an AND.
        if has(condition, "and") && !has(condition, "or") {
            unsplit.extend(split(condition, "and").into_iter().rev());
        } else {
            conditions.push(condition);
        }
    }
    conditions
}

/// Returns whether the SQL has this key word outside parentheses.
fn has(sql: &[Token<'_>], word: &str) -> bool {
    split(sql, word).len() > 1
}

/// Returns the `send_at` of `send_at is null`.
fn tested_for_null<'a>(condition: &'a [Token<'a>]) -> Option<&'a [Token<'a>]> {
    let [value @ .., is, null] = condition else { return None };
    (is.is("is") && null.is("null")).then_some(value)
}

/// Returns the `send_at` of `send_at <= now()` or `now() >= send_at`. The `=` is optional.
fn compared_with_clock<'a>(condition: &'a [Token<'a>]) -> Option<&'a [Token<'a>]> {
    let (time, clock) = match (split(condition, "<").as_slice(), split(condition, ">").as_slice()) {
        (&[time, clock], _) => (time, without_equals(clock)),
        (_, &[clock, time]) => (without_equals(time), clock),
        _ => return None,
    };
    let clock: String = without_zone(unwrapped(clock)).iter().map(|token| token.text).collect();
    let is_clock = CLOCKS.contains(&clock.to_lowercase().as_str());
    // These words bind less tightly than the comparison, so they would not be a part of the time.
    let is_one_value = !["select", "or", "and", "not", "is"].iter().any(|word| has(time, word));
    (is_one_value && is_clock).then_some(time)
}

fn without_equals<'a>(operand: &'a [Token<'a>]) -> &'a [Token<'a>] {
    match operand {
        [equals, rest @ ..] if equals.is("=") => rest,
        _ => operand,
    }
}

fn without_zone<'a>(value: &'a [Token<'a>]) -> &'a [Token<'a>] {
    match value {
        [rest @ .., at, time, zone, _name] if at.is("at") && time.is("time") && zone.is("zone") => rest,
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_due_time_is_found_in_its_usual_forms() {
        for (pending, time) in [
            ("due <= now()", "due"),
            ("not sent and (due<CURRENT_TIMESTAMP) -- or later\n", "due"),
            ("now() >= coalesce(due, written) and tries < 5", "coalesce(due, written)"),
            ("due <= (now() at time zone 'utc')", "due"),
            ("(not sent and due <= now()) and tries < 5", "due"),
            ("(lease is null or lease < now()) and due <= now()", "due"),
            ("due <= now() or due is null", "due"),
            ("not sent and (due is null or due at time zone 'UTC' <= now())", "due at time zone 'UTC'"),
        ] {
            assert_eq!(due_time(pending).as_deref(), Some(time), "{pending}");
        }
    }

    #[test]
    fn a_test_that_a_pending_row_may_fail_is_no_due_test() {
        for pending in [
            "is_new or has_failed and due <= now()",
            "due <= now() and has_failed or is_new",
            "not sent and (is_urgent or due <= now())",
            "locked_by is null or due <= now()",
            "not due is null or due <= now()",
            "not due <= now()",
            "(select count(*) = 0 from holds where holds.id = app.id and due <= now())",
            "now() >= due is not false",
            "due <> now()",
            "due > now()",
        ] {
            assert!(due_time(pending).is_none(), "{pending}");
        }
    }
}
