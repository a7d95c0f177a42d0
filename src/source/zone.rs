//! Finds out whether the operator's SQL depends on the session's time zone. This file does no I/O.

use std::iter::successors;
use std::ops::Range;

use super::tokens::{Token, nesting, tokens};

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

/// A cast to one of these types leaves a text a text.
const TEXT_TYPES: [&str; 3] = ["text", "json", "jsonb"];

/// The columns of a table that can hold a time without a zone.
pub(super) struct Zoneless {
    pub(super) timestamps: Vec<String>,
    pub(super) dates: Vec<String>,
    /// These are texts or JSON. Only a row could show whether a time in them has an offset.
    pub(super) texts: Vec<String>,
}

/// Returns whether an expression uses one of the columns as a time without naming that column's zone. Its result may
/// have a zone all the same, as that of `coalesce(send_at, now())` has, but the server has then supplied the session's.
pub(super) fn converts_column(expression: &str, columns: &Zoneless) -> bool {
    lacks_zone(&tokens(expression), columns)
}

/// Returns whether an expression casts one of the timestamps or dates to `timestamptz`, before it has named a zone.
pub(super) fn casts_to_moment(expression: &str, columns: &Zoneless) -> bool {
    let sql = &tokens(expression);
    uses(sql, &columns.timestamps).chain(uses(sql, &columns.dates)).any(|index| {
        let is_cast_first = is_at(sql, index + 1, &[":", "as"]) || zoned_operand(sql, index).is_none();
        is_cast_first && matches!(first_conversion(sql, index), Some(Conversion::Moment))
    })
}

/// Returns whether an expression uses one of the text columns.
pub(super) fn reads_text(expression: &str, columns: &Zoneless) -> bool {
    uses(&tokens(expression), &columns.texts).next().is_some()
}

/// Returns whether the condition uses the current time.
pub(super) fn reads_clock(condition: &str) -> bool {
    tokens(condition).iter().any(|token| token.is_any(&CLOCKS))
}

/// Returns whether the condition compares one of the columns with the current time, without naming a time zone. Only
/// the condition's words are examined, so a comparison inside one of the application's functions is not found.
pub(super) fn compares_with_clock(condition: &str, columns: &Zoneless) -> bool {
    comparisons(&tokens(condition)).any(|sql| {
        let mut clocks = sql.iter().enumerate().filter(|(_, token)| token.is_any(&CLOCKS));
        clocks.any(|(index, _)| zoned_operand(sql, index).is_none()) && lacks_zone(sql, columns)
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

fn lacks_zone(sql: &[Token<'_>], columns: &Zoneless) -> bool {
    let is_bare_timestamp = |index| zoned_operand(sql, index).is_none();
    let is_bare_date = |index| !zoned_operand(sql, index).is_some_and(makes_timestamp);
    let is_bare_text = |index| match first_conversion(sql, index) {
        Some(Conversion::Moment) => true,
        Some(Conversion::Timestamp) => is_bare_timestamp(index),
        Some(Conversion::Date) => is_bare_date(index),
        Some(Conversion::Other) | None => false,
    };
    uses(sql, &columns.timestamps).any(is_bare_timestamp)
        || uses(sql, &columns.dates).any(is_bare_date)
        || uses(sql, &columns.texts).any(is_bare_text)
}

/// Returns the places at which one of the columns is used for more than a test such as IS NULL, which no time zone
/// changes. A column may have the name of a type or of a word in AT TIME ZONE, so those words are left out.
fn uses<'a>(sql: &'a [Token<'a>], columns: &'a [String]) -> impl Iterator<Item = usize> + 'a {
    sql.iter().enumerate().filter_map(move |(index, token)| {
        let is_no_value = is_before(sql, index, ":") || is_at(sql, index + 1, &["is", "time", "zone"]);
        (!is_no_value && token.name().is_some_and(|name| columns.contains(&name))).then_some(index)
    })
}

/// Returns the part around the token at `index` to which AT TIME ZONE or the function `timezone` is applied.
fn zoned_operand<'a>(sql: &'a [Token<'a>], index: usize) -> Option<&'a [Token<'a>]> {
    operands(sql, index).find_map(|Range { start, mut end }| {
        while is_at(sql, end, &[":", "timestamp", "without", "time", "zone"]) {
            let has_precision = is_at(sql, end, &["timestamp"]) && is_at(sql, end + 1, &["("]);
            end += if has_precision { 4 } else { 1 };
        }
        let is_zoned =
            is_before(sql, start, "timezone") || (is_at(sql, end, &["at"]) && is_at(sql, end + 1, &["time"]));
        sql.get(start..end).filter(|_| is_zoned)
    })
}

/// Returns whether an operand turns its date into a timestamp, by a cast or by adding more than a number of days. AT
/// TIME ZONE would read a bare date in the session's zone, and then shift it.
fn makes_timestamp(operand: &[Token<'_>]) -> bool {
    operand.iter().zip(operand.iter().skip(1)).any(|(token, next)| {
        let is_number = next.text.starts_with(|c: char| c.is_ascii_digit());
        next.is("timestamp") || (token.is_any(&["+", "-"]) && !is_number)
    })
}

/// The type into which an expression turns a text.
enum Conversion {
    /// A `timestamptz`, for which the server supplies the session's zone if the text has no offset.
    Moment,
    Timestamp,
    Date,
    Other,
}

/// Returns the first conversion of the text at `index`, by a cast or by one of PostgreSQL's functions for times.
fn first_conversion(sql: &[Token<'_>], index: usize) -> Option<Conversion> {
    operands(sql, index).find_map(|Range { start, end }| {
        if is_before(sql, start, "to_timestamp") {
            // Without a format, the function takes a number of seconds, which needs no zone.
            let has_format = has_several_arguments(sql.get(start..end)?);
            return Some(if has_format { Conversion::Moment } else { Conversion::Other });
        }
        if is_before(sql, start, "to_date") {
            return Some(Conversion::Date);
        }

        // CAST names its type inside the group, and `::` after it.
        let last_as = (start..end).rfind(|&place| is_at(sql, place, &["as"]));
        let is_cast = |&place: &usize| is_before(sql, start, "cast") && !is_at(sql, place + 1, &TEXT_TYPES);
        let mut place = last_as.filter(is_cast).unwrap_or(end);
        while is_at(sql, place, &[":", "as"]) || is_at(sql, place, &TEXT_TYPES) {
            place += 1;
        }
        if place == end || !(is_before(sql, place, ":") || is_before(sql, place, "as")) {
            None
        } else if is_at(sql, place, &["timestamptz"]) || is_at(sql, place + 1, &["with"]) {
            Some(Conversion::Moment)
        } else if is_at(sql, place, &["timestamp"]) {
            Some(Conversion::Timestamp)
        } else if is_at(sql, place, &["date"]) {
            Some(Conversion::Date)
        } else {
            Some(Conversion::Other)
        }
    })
}

/// Returns whether a group in parentheses has a comma outside its inner groups.
fn has_several_arguments(group: &[Token<'_>]) -> bool {
    let mut depth = 0;
    group.iter().any(|token| {
        depth += nesting(token);
        depth == 1 && token.is(",")
    })
}

/// Returns the token at `index`, with its arguments if it is a function, and then each group that encloses it. A group
/// may have begun before `sql`, which can be a piece of a condition.
fn operands<'a>(sql: &'a [Token<'a>], index: usize) -> impl Iterator<Item = Range<usize>> + 'a {
    let group_end = move |inside: usize| {
        let mut depth = 0;
        let mut after = sql.iter().skip(inside);
        let distance = after.position(|token| {
            depth += nesting(token);
            depth < 0
        })?;
        Some(inside + distance + 1)
    };
    let group_start = move |inside: usize| {
        let mut depth = 0;
        let mut before = sql.iter().take(inside);
        before.rposition(|token| {
            depth += nesting(token);
            depth > 0
        })
    };
    let end = if is_at(sql, index + 1, &["("]) { group_end(index + 2) } else { Some(index + 1) };
    successors(end.map(|end| index..end), move |inner| {
        Some(group_start(inner.start).unwrap_or(0)..group_end(inner.end)?)
    })
}

fn is_at(sql: &[Token<'_>], index: usize, words: &[&str]) -> bool {
    sql.get(index).is_some_and(|token| token.is_any(words))
}

fn is_before(sql: &[Token<'_>], index: usize, word: &str) -> bool {
    index.checked_sub(1).is_some_and(|before| is_at(sql, before, &[word]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> Zoneless {
        Zoneless {
            timestamps: ["created_at", "sent_at", "DueAt", "at"].map(String::from).into(),
            dates: vec!["day".into()],
            texts: vec!["body".into()],
        }
    }

    #[test]
    fn each_zoneless_column_of_an_expression_needs_its_own_zone() {
        for (expression, expected) in [
            ("least(sent_at, (day::timestamp at time zone 'UTC'))", true),
            ("coalesce(sent_at, zoned at time zone 'UTC')::timestamptz", true),
            ("day at time zone 'UTC'", true),
            ("(day + 1) at time zone 'UTC'", true),
            ("timezone('UTC', day)", true),
            ("body::timestamptz", true),
            ("(body::jsonb ->> 'until')::timestamp with time zone", true),
            ("cast(body as timestamptz)", true),
            ("coalesce(body::timestamp, now())", true),
            ("to_timestamp(body ->> 'until', 'YYYY-MM-DD HH24:MI')", true),
            ("to_date(body, 'DD.MM.YYYY')", true),
            ("cast(body ->> 'until' as timestamptz)", true),
            ("cast(body ->> 'until' as timestamp)", true),
            ("cast(body ->> 'until' as text)::timestamptz", true),
            ("cast(body ->> 'until' as timestamp) at time zone 'UTC'", false),
            ("to_timestamp(cast(body ->> 'until' as bigint))", false),
            ("to_timestamp(case when body = 'a' then coalesce(seconds, 0) end)", false),
            ("to_timestamp(body::int8 / 1000.0)", false),
            ("sent_at::timestamp(3) at time zone 'UTC'", false),
            ("least(at at time zone 'UTC', day::timestamp at time zone 'UTC')", false),
            ("coalesce(sent_at, created_at + interval '1 day') at time zone 'UTC'", false),
            ("case when a then sent_at else created_at end at time zone 'UTC'", false),
            ("(day + time '09:00') at time zone 'UTC'", false),
            ("timezone('UTC', sent_at)", false),
            ("body::timestamp at time zone 'UTC'", false),
            ("to_timestamp((body ->> 'until')::int8)::timestamptz", false),
            ("case when body = 'reminder' then zoned end", false),
        ] {
            assert_eq!(converts_column(expression, &columns()), expected, "{expression}");
        }
    }

    #[test]
    fn a_payload_depends_on_the_zone_only_if_it_casts_a_zoneless_column_to_timestamptz() {
        for (expression, expected) in [
            ("to_char(created_at::timestamptz at time zone 'UTC', 'HH24:MI')", true),
            ("json_build_object('at', cast(day as timestamp with time zone))", true),
            ("timezone('UTC', created_at::timestamptz)", true),
            ("coalesce(sent_at, created_at)::timestamptz", true),
            ("json_build_object('at', created_at, 'now', '2020-01-01'::timestamptz)::text", false),
            ("to_jsonb(created_at::date)", false),
            ("(created_at at time zone 'UTC')::timestamptz", false),
            ("body", false),
        ] {
            assert_eq!(casts_to_moment(expression, &columns()), expected, "{expression}");
        }
    }

    #[test]
    fn a_condition_depends_on_the_zone_only_if_it_compares_a_zoneless_column_with_the_clock() {
        let columns = columns();
        for (condition, expected) in [
            ("sent_at is null and created_at < now() - interval '1 minute'", true),
            ("NOW() - outbox.Created_At > interval '1 minute'", true),
            (r#"not sent and ("DueAt" is null or current_timestamp >= "DueAt")"#, true),
            ("created_at between '2020-01-01' and localtimestamp", true),
            ("created_at::timestamp with time zone < clock_timestamp()", true),
            (r#"created_at at time zone 'UTC' < now() and "DueAt" < now()"#, true),
            ("day at time zone 'UTC' <= now()", true),
            ("(body ->> 'due')::timestamptz <= now()", true),
            ("(body ->> 'due')::timestamp <= now()", true),
            ("body::date <= current_date", true),
            ("(body ->> 'due')::timestamp <= (now() at time zone 'UTC')", false),
            ("day::timestamp at time zone 'UTC' <= now()", false),
            ("day <= (now() at time zone 'UTC')::date", false),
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
