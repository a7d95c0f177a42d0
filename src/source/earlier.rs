//! Rewrites a source's condition `pending`, so that it says whether a row was pending at an earlier time. This file
//! does no I/O.
//!
//! A condition such as `send_at <= now()` makes a row pending long after it was written. The row's age then does not
//! say how long it has waited for a relay. A clock that a function of the application reads is not found.

use std::time::Duration;

use super::tokens::{Token, joined, tokens};
use crate::outbox::sql::seconds;

/// The functions that read the clock, and are called with parentheses.
const FUNCTIONS: [&str; 4] = ["now", "transaction_timestamp", "statement_timestamp", "clock_timestamp"];

/// The key words that read the clock. A precision in parentheses may follow.
const KEY_WORDS: [&str; 4] = ["current_timestamp", "localtimestamp", "current_time", "localtime"];

/// Returns `condition` with each reading of the clock set back by `time`.
pub(super) fn earlier(condition: &str, time: Duration) -> String {
    let interval = format!("make_interval(secs => {})", seconds(time));
    let all = tokens(condition);

    let mut sql = String::new();
    let mut copied = 0;
    let mut position = 0;
    while let Some(rest @ [first, ..]) = all.get(position..) {
        let (length, replacement) = match clock_length(rest) {
            Some(length) => {
                let (clock, _) = rest.split_at(length);
                (length, format!("({} - {interval})", joined(clock)))
            }
            None if first.is("current_date") => (1, format!("cast(now() - {interval} as date)")),
            None => {
                position += 1;
                continue;
            }
        };
        sql += &format!("{} {replacement} ", joined(all.get(copied..position).unwrap_or_default()));
        position += length;
        copied = position;
    }
    sql + &joined(all.get(copied..).unwrap_or_default())
}

/// Returns the number of tokens in the reading of the clock with which `tokens` begin, if they begin with one.
fn clock_length(tokens: &[Token<'_>]) -> Option<usize> {
    match tokens {
        [_schema, dot, name, open, close, ..] if dot.is(".") && is_call(name, open, close) => Some(5),
        [name, open, close, ..] if is_call(name, open, close) => Some(3),
        [word, open, _precision, close, ..] if word.is_any(&KEY_WORDS) && open.is("(") && close.is(")") => {
            Some(4)
        }
        [word, ..] if word.is_any(&KEY_WORDS) => Some(1),
        _ => None,
    }
}

fn is_call(name: &Token<'_>, open: &Token<'_>, close: &Token<'_>) -> bool {
    name.is_any(&FUNCTIONS) && open.is("(") && close.is(")")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reading_of_the_clock_is_set_back_and_nothing_else() {
        for (condition, expected) in [
            ("sent_at is null -- now()\n", "sent_at is null"),
            ("note <> 'now()' and \"current_date\" > now", "note <> 'now()' and \"current_date\" > now"),
            ("at<=NOW() and b", "at<= (NOW() - T) and b"),
            ("at < pg_catalog.clock_timestamp()::date", "at < (pg_catalog.clock_timestamp() - T) ::date"),
            (
                "a < current_timestamp(3) or b < localtimestamp",
                "a < (current_timestamp(3) - T) or b < (localtimestamp - T) ",
            ),
            ("day <= current_date", "day <= cast(now() - T as date) "),
        ] {
            let sql = earlier(condition, Duration::from_secs(360));
            assert_eq!(sql.replace("make_interval(secs => 360)", "T"), expected);
        }
    }
}
