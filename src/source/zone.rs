//! Finds out whether the operator's SQL depends on the session's time zone. This file does no I/O.

use super::tokens::{Token, tokens};

/// These words of SQL stand for the current date or time.
const CLOCKS: [&str; 8] = [
    "now",
    "'now'",
    "current_timestamp",
    "current_date",
    "localtimestamp",
    "clock_timestamp",
    "statement_timestamp",
    "transaction_timestamp",
];

/// Returns whether an expression uses one of the columns without naming a time zone. Its result may have a zone all the
/// same, as that of `coalesce(send_at, now())` has, but the server has then supplied the session's.
pub(super) fn converts_column(expression: &str, columns: &[String]) -> bool {
    let expression = tokens(expression);
    reads_value(&expression, columns) && !names_zone(&expression)
}

/// Returns whether the condition uses the current time.
pub(super) fn reads_clock(condition: &str) -> bool {
    tokens(condition).iter().any(|token| token.is_any(&CLOCKS))
}

/// Returns whether the condition compares one of the columns with the current time, without naming a time zone. Only
/// the condition's words are examined, so a comparison inside one of the application's functions is not found.
pub(super) fn compares_with_clock(condition: &str, columns: &[String]) -> bool {
    comparisons(&tokens(condition)).any(|comparison| {
        let reads_clock = comparison.iter().any(|token| token.is_any(&CLOCKS));
        reads_clock && reads_value(comparison, columns) && !names_zone(comparison)
    })
}

/// Splits a condition at each AND and OR, also within parentheses, but not at the AND of a BETWEEN.
fn comparisons<'a>(condition: &'a [Token<'a>]) -> impl Iterator<Item = &'a [Token<'a>]> {
    let mut is_in_between = false;
    condition.split(move |token| {
        if token.is("between") || (is_in_between && token.is("and")) {
            is_in_between = !is_in_between;
            return false;
        }
        token.is_any(&["and", "or"])
    })
}

/// Returns whether one of the columns is used for more than a test such as IS NULL, which no time zone changes.
fn reads_value(comparison: &[Token<'_>], columns: &[String]) -> bool {
    comparison.iter().enumerate().any(|(index, token)| {
        let is_only_tested = comparison.get(index + 1).is_some_and(|next| next.is("is"));
        !is_only_tested && token.name().is_some_and(|name| columns.contains(&name))
    })
}

/// Returns whether the comparison has AT TIME ZONE, or calls the equivalent function `timezone`.
fn names_zone(comparison: &[Token<'_>]) -> bool {
    let mut pairs = comparison.iter().zip(comparison.iter().skip(1));
    pairs.any(|(word, next)| (word.is("at") && next.is("time")) || (word.is("timezone") && next.is("(")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_depends_on_the_zone_only_if_it_compares_a_zoneless_column_with_the_clock() {
        let columns = ["created_at", "sent_at", "DueAt"].map(String::from);
        for (condition, expected) in [
            ("sent_at is null and created_at < now() - interval '1 minute'", true),
            ("NOW() - outbox.Created_At > interval '1 minute'", true),
            (r#"not sent and ("DueAt" is null or current_timestamp >= "DueAt")"#, true),
            ("created_at between '2020-01-01' and localtimestamp", true),
            ("created_at::timestamp with time zone < clock_timestamp()", true),
            (r#"created_at at time zone 'UTC' < now() and "DueAt" < now()"#, true),
            ("sent_at is null", false),
            ("sent_at < created_at and zoned_at < now()", false),
            ("(sent_at is null or sent_at < '1971-01-01') and zoned_at < now()", false),
            ("case when sent_at is null then zoned_at < now() end", false),
            ("created_at at time zone 'Asia/Seoul' < now()", false),
            ("created_at < (now() at time zone 'UTC') - interval '1 minute'", false),
            ("created_at < timezone('UTC', now())", false),
            ("not sent -- and created_at < now()", false),
        ] {
            assert_eq!(compares_with_clock(condition, &columns), expected, "{condition}");
        }
    }
}
