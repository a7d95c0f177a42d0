//! Finds the due time for which a source's condition `pending` waits, as in `send_at <= now()`. This file does no I/O.
//!
//! An idle poll looks only at the rows that pass the test found here. So a test is recognized only in forms that every
//! pending row must pass.

use super::tokens::{Token, joined, split, tokens, unwrapped};

/// These readings of the clock stay the same during a statement, so an index can be searched for them.
const CLOCKS: [&str; 5] =
    ["now()", "current_timestamp", "localtimestamp", "transaction_timestamp()", "statement_timestamp()"];

pub(super) struct DueTest {
    /// The SQL of the due time, such as `send_at`.
    pub(super) time: String,
    /// The SQL that compares the due time with the clock.
    comparison: String,
    /// This is true if a row without a due time passes too.
    allows_null: bool,
}

impl DueTest {
    /// Of several tests, one that allows no null is preferred, because the others are usually for a lease or a retry.
    pub(super) fn of(pending: &str) -> Option<Self> {
        let pending = tokens(pending);
        required_conditions(&pending)
            .into_iter()
            .filter_map(Self::of_condition)
            .min_by_key(|it| it.allows_null)
    }

    /// Returns the values for the placeholders of the statement `has_due`.
    pub(super) fn placeholders(&self) -> [(&'static str, &str); 3] {
        let allows_null = if self.allows_null { "true" } else { "false" };
        [("due_time", &self.time), ("due_comparison", &self.comparison), ("due_allows_null", allows_null)]
    }

    fn of_condition(condition: &[Token<'_>]) -> Option<Self> {
        let alternatives = split(condition, "or").into_iter().map(unwrapped);
        let (null_tests, others): (Vec<_>, Vec<_>) =
            alternatives.partition(|it| tested_for_null(it).is_some());
        let [comparison] = others.as_slice() else { return None };
        let time = compared_with_clock(comparison)?;
        let is_of_time =
            |test: &&[Token<'_>]| tested_for_null(test).map(joined) == Some(joined(without_zone(time)));
        null_tests.iter().all(is_of_time).then(|| Self {
            time: joined(time),
            comparison: joined(comparison),
            allows_null: !null_tests.is_empty(),
        })
    }
}

/// Splits `pending` at each AND, also within parentheses, into the conditions that every pending row meets.
fn required_conditions<'a>(pending: &'a [Token<'a>]) -> Vec<&'a [Token<'a>]> {
    let (mut unsplit, mut conditions) = (vec![pending], Vec::new());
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
    let clock = String::from_iter(without_zone(unwrapped(clock)).iter().map(|it| it.text)).to_lowercase();
    // These words bind less tightly than the comparison, so they would not be a part of the time.
    let is_one_value = !["select", "or", "and", "not", "is"].iter().any(|word| has(time, word));
    (is_one_value && CLOCKS.contains(&clock.as_str())).then_some(time)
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
        for (pending, time, allows_null) in [
            ("due <= now()", "due", false),
            ("not sent and (due<CURRENT_TIMESTAMP) -- or later\n", "due", false),
            ("now() >= coalesce(due, written) and tries < 5", "coalesce(due, written)", false),
            ("due <= (now() at time zone 'utc')", "due", false),
            ("(not sent and due <= now()) and tries < 5", "due", false),
            ("(lease is null or lease < now()) and due <= now()", "due", false),
            ("due <= now() or due is null", "due", true),
            ("not sent and (due is null or due at time zone 'UTC' <= now())", "due at time zone 'UTC'", true),
        ] {
            let test = DueTest::of(pending).unwrap();
            assert_eq!((test.time.as_str(), test.allows_null), (time, allows_null), "{pending}");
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
            assert!(DueTest::of(pending).is_none(), "{pending}");
        }
    }
}
