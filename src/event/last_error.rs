//! The only reader and writer of what `last_error` means. Pure.
//!
//! The column is a text for operators. It is also all that a row remembers of earlier attempts, so the marks here are
//! stored data: older relays write and read them too. A mark stands at the start, because a short column cuts the end.

use crate::event::Reason;

/// How `last_error` begins after an attempt without a confirm. The number of such attempts in a row follows.
pub const UNCONFIRMED: &str = "unconfirmed x";

/// How `last_error` begins after an operator made the event due again.
pub const RETRIED: &str = "retried by hand";

/// How `last_error` begins after an operator made an event due again that was sent before.
pub const RESENT: &str = "re-sent by hand";

/// How `last_error` begins after an operator gave the event up without a reason.
pub(crate) const SKIPPED: &str = "skipped by hand";

/// Every beginning that means "a queue may have a copy", for statements that must know it.
pub(crate) const DOUBTS: [&str; 4] = [UNCONFIRMED, RESENT, NACKED, IN_DOUBT];

/// How `last_error` begins after a nack. One queue refused the message; other queues may have taken it.
const NACKED: &str = "nacked by the broker";

/// How `last_error` begins when the event was refused or has expired, but a queue may have a copy.
const IN_DOUBT: &str = "possibly delivered; ";

/// Parts of stored texts, and the reason that each stands for. The first match counts.
const MARKS: [(&str, Reason); 17] = [
    ("payload_max is ", Reason::TooLarge),
    ("message size ", Reason::TooLarge),
    ("NO_ROUTE", Reason::Unroutable),
    (NACKED, Reason::Nacked),
    ("(404)", Reason::NoExchange),
    ("(403)", Reason::Denied),
    ("its route", Reason::Route),
    ("no confirm", Reason::NoConfirm),
    ("its workers are stuck", Reason::NoConfirm),
    ("connection lost", Reason::Connection),
    ("connection was lost", Reason::Connection),
    ("its channel was closed", Reason::Connection),
    ("asking for its exchange", Reason::Connection),
    ("payload is null", Reason::Invalid),
    ("header", Reason::Invalid),
    ("is empty", Reason::Invalid),
    ("bytes long", Reason::Invalid),
];

/// The text after `in_a_row` attempts without a confirm.
pub(crate) fn unconfirmed(in_a_row: u32, why: &str) -> String {
    format!("{UNCONFIRMED}{in_a_row}: {why}; it may have been delivered and is sent again")
}

/// The text for a confirmed event that the table refuses to mark PUBLISHED.
pub(crate) fn unwritten(why: &str) -> String {
    format!("{UNCONFIRMED}1: the broker has it, but the table does not take that: {why}")
}

/// The text after a nack.
pub(crate) fn nacked() -> String {
    format!(
        "{NACKED}: a queue is full or not available; see its length limit and its state; \
         other queues may have a copy"
    )
}

/// The text for a refused event of which a queue may have a copy.
pub(crate) fn in_doubt(why: &str) -> String {
    format!("{IN_DOUBT}{}", why.trim_start_matches(IN_DOUBT))
}

/// The text that replaces `before`. If a queue may have a copy, the new text says so too.
pub(crate) fn keeping_doubt(before: Option<&str>, why: String) -> String {
    if may_be_duplicate(before) && !may_be_duplicate(Some(&why)) { in_doubt(&why) } else { why }
}

/// The text as a column can store it: without NUL, and cut to `max` bytes at a character border.
pub(crate) fn fitted(text: &str, max: usize) -> String {
    let mut text = text.replace('\0', "");
    let border = (0..=max.min(text.len())).rfind(|at| text.is_char_boundary(*at));
    text.truncate(border.unwrap_or(0));
    text
}

/// Whether the event's next message may be a duplicate.
pub fn may_be_duplicate(last_error: Option<&str>) -> bool {
    // Not only at the start: `retry` puts its own mark before the old text.
    let is_in_doubt = |text: &str| text.contains(NACKED) || text.contains(IN_DOUBT);
    unconfirmed_in_a_row(last_error) > 0 || was_sent_again(last_error) || last_error.is_some_and(is_in_doubt)
}

/// Whether an operator has made an event due again.
pub fn was_retried(last_error: Option<&str>) -> bool {
    was_sent_again(last_error) || last_error.is_some_and(|text| text.starts_with(RETRIED))
}

/// Whether an operator has made an event due again that was sent before.
pub fn was_sent_again(last_error: Option<&str>) -> bool {
    last_error.is_some_and(|text| text.starts_with(RESENT))
}

/// How many attempts in a row ended without a confirm.
pub fn unconfirmed_in_a_row(last_error: Option<&str>) -> u32 {
    last_error
        .and_then(|text| text.strip_prefix(UNCONFIRMED))
        .and_then(|rest| rest.split(':').next())
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

/// Whether the last attempt ended because its confirm took too long.
pub(crate) fn timed_out(last_error: Option<&str>) -> bool {
    last_error.is_some_and(|text| text.contains(": no confirm "))
}

/// The reason that a stored text stands for. Only for texts whose [`Reason`] is no longer at hand.
pub(crate) fn reason(text: &str) -> Reason {
    MARKS.iter().find(|(mark, _)| text.contains(mark)).map_or(Reason::Other, |(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fitted_text_has_no_nul_and_ends_at_a_character() {
        let cases =
            [("a\0b", 2, "ab"), ("aé", 2, "a"), ("aé", 3, "aé"), ("é", 0, ""), ("a", usize::MAX, "a")];
        for (text, max, expected) in cases {
            assert_eq!(fitted(text, max), expected);
        }
    }

    #[test]
    fn a_short_column_keeps_the_doubt() {
        for text in [nacked(), in_doubt("NO_ROUTE"), unconfirmed(12, "reset"), unwritten("no")] {
            assert!(may_be_duplicate(Some(&fitted(&text, 20))), "{text}");
        }
    }

    #[test]
    fn a_nack_begins_as_older_relays_write_it() {
        assert!(nacked().starts_with("nacked by the broker: a queue is full or not available"));
    }
}
