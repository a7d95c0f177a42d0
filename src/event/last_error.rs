//! Builds and interprets the texts in the column `last_error`. This file does no I/O.
//!
//! Operators read the column, but it is also a row's only record of how earlier attempts ended. The fixed phrases in
//! this file, called marks, are therefore a stored format, which older relays write and read too. A mark comes first in
//! the text, because a short column truncates the end. Only SQL reads the marks of a skip and of a cancel, so
//! those are in `sql/values.sql`.
//!
//! The code that finds a failure describes it, so `message`, `publisher` and the broker write most of the phrases that
//! [`reason`] and [`cause`] look for. The tests of those modules read their texts back, and fail if a phrase is
//! reworded.

use std::time::Duration;

use crate::event::Reason;

/// The prefix of `last_error` after an attempt without a confirm. The number of such attempts in a row follows it.
pub(crate) const UNCONFIRMED: &str = "unconfirmed x";

/// The prefix of `last_error` after an operator has retried the event.
pub(crate) const RETRIED: &str = "retried by hand";

/// The prefix of `last_error` after an operator has retried an event that was sent before.
pub(crate) const RESENT: &str = "re-sent by hand";

/// All prefixes which mean that a queue may already have the message. SQL statements take this list to recognise such
/// rows.
pub(crate) const IN_DOUBT_MARKS: [&str; 4] = [UNCONFIRMED, RESENT, NACKED, IN_DOUBT];

/// The prefix of `last_error` after a nack. One queue rejected the message, but other queues may have accepted it.
const NACKED: &str = "nacked by the broker";

/// The prefix of `last_error` if the event has failed or expired, but a queue may have the message from an earlier
/// attempt.
const IN_DOUBT: &str = "possibly delivered; ";

/// The prefix of `last_error` if a value of the row is damaged or cannot be converted.
pub(crate) const UNREADABLE: &str = "its row cannot be read";

/// The words by which a stored text shows a confirm that took too long, if they follow a colon.
const TIMED_OUT: &str = "no confirm ";

/// The end of the stored text for [`MissingConfirm::WorkersStuck`]. Early releases have stored these words
/// without [`TIMED_OUT`].
const STUCK: &str = "its workers are stuck";

/// The words by which a stored text shows that the broker had a memory or disk alarm.
pub(crate) const ALARM: &str = "the broker blocks publishers";

/// The reason why a sent message has no confirm. The text of each variant is stored in `last_error`, and decides how
/// the event is sent the next time: see [`timed_out`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MissingConfirm {
    /// This message's own confirm did not arrive in time.
    Overdue,
    /// The relay reset the connection, because some message had no confirm within `publish_timeout`.
    Timeout(Duration),
    /// The relay reset the connection, because it confirmed no message while a probe waited.
    NothingConfirmed,
    /// The relay reset the connection, because a channel took seconds for each nack.
    SlowNacks,
    /// The relay reset the connection, because its channel workers had stopped reporting.
    WorkersStuck,
    /// The connection ended for the given reason.
    ConnectionLost(String),
    /// The connection ended for the given reason while the broker had an alarm. The broker does not read from such a
    /// connection, so no message is to blame if a proxy ends it.
    LostDuringAlarm(String),
    /// The connection ended with the given error while the relay asked whether the message's exchange exists.
    ExchangeLookupFailed(String),
    /// The broker closed the message's channel.
    ChannelClosed,
    /// The relay stopped waiting because of an alarm of the broker, which the given error describes.
    Alarm(String),
    /// The relay stopped waiting because of a stop, a time limit or a migration, or a claim stopped waiting for a
    /// probe.
    HadToGoOn,
}

impl MissingConfirm {
    /// Returns a description of why the confirm is missing.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Overdue => "no confirm from its destination".into(),
            Self::NothingConfirmed => "no confirm for any message within publish_timeout".into(),
            Self::Timeout(limit) => format!("no confirm within publish_timeout {limit:?}"),
            Self::SlowNacks => "no confirm on a channel that nacks slowly".into(),
            Self::WorkersStuck => format!("no confirm while {STUCK}"),
            Self::ExchangeLookupFailed(error) => format!("asking for its exchange: {error}"),
            Self::ChannelClosed => "its channel was closed before its confirm".into(),
            Self::HadToGoOn => "no confirm before the relay had to go on".into(),
            Self::LostDuringAlarm(why) => format!("{why} ({ALARM})"),
            Self::ConnectionLost(why) | Self::Alarm(why) => why.clone(),
        }
    }

    /// Returns the text to pass to [`unconfirmed`]: the cause, with the prefix `connection lost` if the connection was
    /// lost or reset.
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Timeout(_)
            | Self::NothingConfirmed
            | Self::SlowNacks
            | Self::WorkersStuck
            | Self::ConnectionLost(_)
            | Self::LostDuringAlarm(_) => {
                format!("connection lost: {}", self.cause())
            }
            _ => self.cause(),
        }
    }

    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::ConnectionLost(_)
            | Self::LostDuringAlarm(_)
            | Self::ExchangeLookupFailed(_)
            | Self::ChannelClosed => Reason::Connection,
            _ => Reason::NoConfirm,
        }
    }

    /// Returns whether a confirm took too long. [`timed_out`] reads the same from the stored text.
    pub(crate) fn is_timeout(&self) -> bool {
        self.reason() == Reason::NoConfirm && !self.is_alarm()
    }

    /// Returns whether an alarm of the broker held the confirm back. [`met_alarm`] reads the same from the stored text.
    pub(crate) fn is_alarm(&self) -> bool {
        matches!(self, Self::Alarm(_) | Self::LostDuringAlarm(_))
    }
}

/// Substrings of stored texts, each with the [`Reason`] that it indicates. The first entry that matches decides.
pub(crate) const MARKS: [(&str, Reason); 18] = [
    ("payload_max is ", Reason::TooLarge),
    ("message size ", Reason::TooLarge),
    ("NO_ROUTE", Reason::Unroutable),
    (NACKED, Reason::Nacked),
    ("(404)", Reason::NoExchange),
    ("(403)", Reason::Denied),
    ("its route", Reason::Route),
    ("no confirm", Reason::NoConfirm),
    (STUCK, Reason::NoConfirm),
    ("connection lost", Reason::Connection),
    ("connection was lost", Reason::Connection),
    ("its channel was closed", Reason::Connection),
    ("asking for its exchange", Reason::Connection),
    (UNREADABLE, Reason::Invalid),
    ("payload is null", Reason::Invalid),
    ("header", Reason::Invalid),
    ("is empty", Reason::Invalid),
    ("bytes long", Reason::Invalid),
];

/// The words that precede a routing key in a stored text.
const BEFORE_ROUTING_KEY: [&str; 3] = ["there is no queue", "for routing key", "access to topic"];

/// The words that follow the size of a message in a stored text.
const AFTER_SIZE: [&str; 3] = ["payload_max is ", "is larger than ", "frame_max is "];

/// Returns the `last_error` for an event that has had `in_a_row` consecutive attempts without a confirm.
pub(crate) fn unconfirmed(in_a_row: u32, why: &str) -> String {
    format!("{UNCONFIRMED}{in_a_row}: {why}; it may have been delivered and is sent again")
}

/// Returns the `last_error` for a confirmed event whose update to PUBLISHED the table has rejected.
pub(crate) fn unwritten(why: &str) -> String {
    format!("{UNCONFIRMED}1: the broker has it, but the table does not take that: {why}")
}

/// Returns the `last_error` for an event that the broker has nacked.
pub(crate) fn nacked() -> String {
    format!(
        "{NACKED}: a queue is full or not available; see its length limit and its state; \
         other queues may have a copy"
    )
}

/// A column whose blank value can divert a message from its route.
#[derive(Clone, Copy)]
pub(crate) enum BlankColumn {
    Exchange,
    RoutingKey,
    OrderingKey,
    EventType,
    EventId,
}

impl BlankColumn {
    /// Returns the column's name in the table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Exchange => "exchange",
            Self::RoutingKey => "routing_key",
            Self::OrderingKey => "ordering_key",
            Self::EventType => "event_type",
            Self::EventId => "event_id",
        }
    }
}

/// Returns the `last_error` for a returned message that a blank column has diverted from its route. The text replaces
/// the advice at the end of `returned`, because the fault is probably in that column, and not in the route.
pub(crate) fn diverted(returned: &str, column: BlankColumn) -> String {
    let cause = returned.rsplit_once("; ").map_or(returned, |(cause, _advice)| cause);
    let name = column.name();
    match column {
        BlankColumn::Exchange => format!(
            "{cause}; the event's {name} is blank, so unroutable = \"accept\" does not apply: \
             correct that column, or provide a queue"
        ),
        _ => format!(
            "{cause}; the event's {name} is blank, so unroutable = \"accept\" does not apply: \
             correct that column, or provide a queue; for a fanout or headers exchange, \
             set routing_key = \"\" in the route"
        ),
    }
}

/// Returns the text for an event whose `limit`, a column or a setting, has passed.
pub(crate) fn expired(limit: &str) -> String {
    format!("{limit} passed before it was published")
}

/// Returns `why` with the prefix which says that a queue may already have the message.
pub(crate) fn in_doubt(why: &str) -> String {
    format!("{IN_DOUBT}{}", why.trim_start_matches(IN_DOUBT))
}

/// Returns the new `last_error` that replaces `before`. If `before` says that a queue may already have the message, the
/// new text says so too.
pub(crate) fn keeping_in_doubt_mark(before: Option<&str>, why: String) -> String {
    if may_be_duplicate(before) && !may_be_duplicate(Some(&why)) { in_doubt(&why) } else { why }
}

/// Returns the text in a form that the column can store: without NUL, and truncated to `max` bytes at a character
/// boundary.
pub(crate) fn fitted(text: &str, max: usize) -> String {
    let mut text = text.replace('\0', "");
    let border = (0..=max.min(text.len())).rfind(|at| text.is_char_boundary(*at));
    text.truncate(border.unwrap_or(0));
    text
}

/// Returns whether sending the event again may create a duplicate.
pub(crate) fn may_be_duplicate(last_error: Option<&str>) -> bool {
    // Search the whole text for these two marks, because `retry` puts its own mark before the old text.
    let is_in_doubt = |text: &str| text.contains(NACKED) || text.contains(IN_DOUBT);
    unconfirmed_in_a_row(last_error) > 0 || was_sent_again(last_error) || last_error.is_some_and(is_in_doubt)
}

/// Returns whether `last_error` says that an operator has retried the event.
pub(crate) fn was_retried(last_error: Option<&str>) -> bool {
    was_sent_again(last_error) || last_error.is_some_and(|text| text.starts_with(RETRIED))
}

/// Returns whether `last_error` says that an operator has retried an event that was sent before.
pub(crate) fn was_sent_again(last_error: Option<&str>) -> bool {
    last_error.is_some_and(|text| text.starts_with(RESENT))
}

/// Returns the number of consecutive attempts that ended without a confirm.
pub(crate) fn unconfirmed_in_a_row(last_error: Option<&str>) -> u32 {
    last_error
        .and_then(|text| text.strip_prefix(UNCONFIRMED))
        .and_then(|rest| rest.split(':').next())
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

/// Returns whether the last attempt ended because a confirm took too long.
pub(crate) fn timed_out(last_error: Option<&str>) -> bool {
    let is_timeout =
        |text: &str| text.split(": ").any(|part| part.starts_with(TIMED_OUT)) || text.contains(STUCK);
    unconfirmed_in_a_row(last_error) > 0 && last_error.is_some_and(is_timeout)
}

/// Returns whether an alarm of the broker held back the confirm of the last attempt.
pub(crate) fn met_alarm(last_error: Option<&str>) -> bool {
    last_error.is_some_and(|text| text.contains(ALARM))
}

/// Derives the [`Reason`] from a stored text. Use this only if the attempt's own `Reason` is no longer available.
pub(crate) fn reason(text: &str) -> Reason {
    MARKS.iter().find(|(mark, _)| text.contains(mark)).map_or(Reason::Other, |(_, reason)| *reason)
}

/// Returns the reason whose name, as the metrics spell it, equals an operator's search text in any letter case.
pub(crate) fn reason_named(wanted: &str) -> Option<Reason> {
    Reason::ALL.into_iter().find(|reason| reason.as_str().eq_ignore_ascii_case(wanted))
}

/// Returns whether an operator's search text matches a stored text. The query `sql::operate::PAGE` applies the same
/// rules.
///
/// If the search text is the name of a reason, the substring search is case-sensitive. Otherwise `route` would match
/// every `NO_ROUTE`.
pub(crate) fn matches(text: &str, wanted: &str) -> bool {
    match reason_named(wanted) {
        Some(named) => reason(text) == named || text.contains(wanted) || text.contains(named.as_str()),
        None => text.to_ascii_lowercase().contains(&wanted.to_ascii_lowercase()),
    }
}

/// Returns the part of a stored text that events with the same cause share. It leaves out our marks, the advice after a
/// semicolon, and the values that differ from event to event: a routing key, a size, a number of attempts.
pub(crate) fn cause(text: &str) -> &str {
    let mut cause = text.trim_start_matches(IN_DOUBT);
    if unconfirmed_in_a_row(Some(cause)) > 0 {
        cause = cause.split_once(": ").map_or(cause, |(_, why)| why);
    }
    if let Some(start) = AFTER_SIZE.iter().find_map(|words| cause.find(words)) {
        cause = cause.get(start..).unwrap_or(cause);
    }

    let key_starts = BEFORE_ROUTING_KEY.iter().filter_map(|words| Some(cause.find(words)? + words.len()));
    let end = key_starts.chain(cause.find("; ")).min();
    end.and_then(|end| cause.get(..end)).unwrap_or(cause).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_for_last_error_is_stripped_of_nul_bytes_and_cut_at_a_character_boundary() {
        let cases =
            [("a\0b", 2, "ab"), ("aé", 2, "a"), ("aé", 3, "aé"), ("é", 0, ""), ("a", usize::MAX, "a")];
        for (text, max, expected) in cases {
            assert_eq!(fitted(text, max), expected);
        }
    }

    #[test]
    fn the_words_that_the_manual_gives_for_a_reason_are_recognised_as_that_reason() {
        let page = include_str!("../../docs/troubleshooting.md");
        let place = |reason: Reason| page.find(&format!("| `{}` | ", reason.as_str()));
        // A timeout is stored as "connection lost: no confirm ...", which matches two rows of the manual's table. The
        // manual tells its reader to take the first match, so the row of `no_confirm` must come first.
        assert!(place(Reason::NoConfirm) < place(Reason::Connection));

        for expected in Reason::ALL.into_iter().filter(|it| *it != Reason::Other) {
            let row_start = format!("| `{}` | ", expected.as_str());
            let row = page.lines().find_map(|line| line.strip_prefix(&row_start)).expect(&row_start);
            let (phrases, _) = row.split_once(" | ").unwrap();
            for phrase in phrases.split(", or ") {
                assert_eq!(reason(phrase), expected, "{phrase}");
            }
        }
    }

    #[test]
    fn the_cause_of_an_error_omits_routing_keys_sizes_and_attempt_counts() {
        let unbound = "NO_ROUTE (312): no queue is bound to exchange \"shop\" for routing key";
        for (text, expected) in [
            (format!("{unbound} \"order.7\"; bind one"), unbound),
            (in_doubt("NO_ROUTE (312): there is no queue \"a; b\""), "NO_ROUTE (312): there is no queue"),
            ("payload has 12 bytes, payload_max is 10".into(), "payload_max is 10"),
            (unconfirmed(3, "connection lost: reset"), "connection lost: reset"),
            (nacked(), "nacked by the broker: a queue is full or not available"),
            ("set by hand".into(), "set by hand"),
        ] {
            assert_eq!(cause(&text), expected);
        }
    }

    #[test]
    fn a_search_matches_a_substring_in_any_letter_case_or_the_name_of_a_reason() {
        for (text, wanted, expected) in [
            ("NO_ROUTE (312)", "no_route", true),
            ("NO_ROUTE (312)", "Unroutable", true),
            ("NO_ROUTE (312)", "route", false),
            ("its row cannot be read: the stored value is damaged", "invalid", true),
            ("invalid expiration (406)", "invalid", true),
            ("invalid expiration (406)", "Invalid", true),
        ] {
            assert_eq!(matches(text, wanted), expected, "{wanted} in {text}");
        }
    }

    #[test]
    fn a_truncated_last_error_still_marks_a_possible_duplicate() {
        for text in [nacked(), in_doubt("NO_ROUTE"), unconfirmed(12, "reset"), unwritten("no")] {
            assert!(may_be_duplicate(Some(&fitted(&text, 20))), "{text}");
        }
    }

    #[test]
    fn the_cause_of_a_missing_confirm_can_be_read_back_from_last_error() {
        let second = Duration::from_secs(1);
        for (missing_confirm, is_timeout) in [
            (MissingConfirm::Overdue, true),
            (MissingConfirm::Timeout(second), true),
            (MissingConfirm::NothingConfirmed, true),
            (MissingConfirm::SlowNacks, true),
            (MissingConfirm::WorkersStuck, true),
            (MissingConfirm::HadToGoOn, true),
            (MissingConfirm::Alarm(format!("{ALARM} (low on memory)")), false),
            (MissingConfirm::LostDuringAlarm("reset".into()), false),
            (MissingConfirm::ConnectionLost("reset".into()), false),
            (MissingConfirm::ExchangeLookupFailed("reset".into()), false),
            (MissingConfirm::ChannelClosed, false),
        ] {
            let text = unconfirmed(2, &missing_confirm.text());
            let stored = Some(text.as_str());
            assert_eq!(timed_out(stored), is_timeout, "{text}");
            assert_eq!(missing_confirm.is_timeout(), is_timeout, "{text}");
            assert_eq!(missing_confirm.is_alarm(), met_alarm(stored), "{text}");
            assert_eq!(unconfirmed_in_a_row(stored), 2, "{text}");
            // The text of an alarm names no reason, and `Reason::of` takes that for a missing confirm.
            if !matches!(missing_confirm, MissingConfirm::Alarm(_)) {
                assert_eq!(reason(&text), missing_confirm.reason(), "{text}");
            }
            assert!(may_be_duplicate(stored), "{text}");
        }
    }

    #[test]
    fn timeout_texts_written_by_older_relays_are_recognised_as_timeouts() {
        for text in [
            "unconfirmed x1: connection lost: its workers are stuck",
            "unconfirmed x2: no confirm within 30s, on a separate channel",
        ] {
            assert!(timed_out(Some(text)), "{text}");
        }
        assert!(!timed_out(Some("NO_ROUTE (312): there is no queue \"a: no confirm b\"")));
    }

    #[test]
    fn the_text_for_a_nack_has_the_prefix_that_older_relays_write() {
        assert!(nacked().starts_with("nacked by the broker: a queue is full or not available"));
    }
}
