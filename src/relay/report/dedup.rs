//! What the log says of failures that repeat: the first one at once and in full, the others as a number a minute.
//!
//! Pure: who calls it knows the time and writes the lines.

use std::time::{Duration, Instant};

use log::Level;

use super::line::Line;
use crate::config::TableName;
use crate::{shell, text};

/// How long repetitions are counted before the log says how many they were.
pub(crate) const WINDOW: Duration = Duration::from_secs(60);

/// Most different failures that are told apart at a time. Of those beyond, each sort is counted as a whole.
const GROUPS_MAX: usize = 32;

/// Most characters in which two reasons are compared.
const REASON_MAX: usize = 500;

/// What failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// An event became FAILED.
    Failed,
    /// An event became DEAD.
    Dead,
    /// An event became EXPIRED.
    Expired,
    /// The broker's connection ended in mid-drain.
    ConnectionLost,
    /// There was no session for a second claim.
    NoSecondSession,
    /// The table refuses a confirm.
    ConfirmRejected,
    /// The table refuses another outcome.
    OutcomeRejected,
    /// The table refuses several rows together.
    RowsRejected,
}

/// One failure, as far as two are the same.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoggedFailure<'a> {
    pub(crate) kind: FailureKind,
    /// The event's type, where it is an event's.
    pub(crate) event_type: Option<&'a str>,
    pub(crate) reason: &'a str,
    /// The event's row, where it is an event's.
    pub(crate) row: Option<i64>,
}

/// The failures of the last minute.
#[derive(Debug, Default)]
pub(crate) struct LogDedup {
    groups: Vec<RepeatGroup>,
    /// For the command that shows the events.
    pub(super) table: Option<TableName>,
}

#[derive(Debug)]
struct RepeatGroup {
    kind: FailureKind,
    /// None is whatever found no fold of its own.
    key: Option<(Option<String>, String)>,
    since: Instant,
    /// The row that was told of in full, if it was one.
    logged_row: Option<i64>,
    /// Since the last line.
    count: u64,
    rows: Option<(i64, i64)>,
}

impl LogDedup {
    /// Takes one in; whether it is the first of its kind, which is to be told in full.
    pub(crate) fn add(&mut self, failure: LoggedFailure<'_>, now: Instant) -> bool {
        let mut key = Some((failure.event_type.map(Into::into), text::cut(failure.reason, REASON_MAX)));
        self.groups.retain(|group| group.count > 0 || group.since + WINDOW > now);
        let is_known = self.groups.iter().any(|group| group.kind == failure.kind && group.key == key);
        if !is_known && self.groups.iter().filter(|group| group.key.is_some()).count() >= GROUPS_MAX {
            key = None;
        }
        if let Some(group) =
            self.groups.iter_mut().find(|group| group.kind == failure.kind && group.key == key)
        {
            group.add(failure.row);
            return false;
        }
        self.groups.push(RepeatGroup {
            kind: failure.kind,
            key,
            since: now,
            logged_row: failure.row,
            count: 0,
            rows: None,
        });
        true
    }

    /// What has been counted for a whole window, or with `all` whatever was.
    pub(crate) fn lines(&mut self, now: Instant, flush: bool) -> Vec<Line> {
        let due =
            self.groups.iter_mut().filter(|group| group.count > 0 && (flush || group.since + WINDOW <= now));
        due.map(|group| group.line(now, self.table.as_ref())).collect()
    }
}

impl RepeatGroup {
    fn add(&mut self, row: Option<i64>) {
        // A confirm in hand is tried over and over: that is no second one.
        if self.kind == FailureKind::ConfirmRejected && row.is_some() && row == self.logged_row {
            return;
        }
        self.count += 1;
        if let Some(row) = row {
            let (first, last) = self.rows.unwrap_or((row, row));
            self.rows = Some((first.min(row), last.max(row)));
        }
    }

    fn line(&mut self, now: Instant, table: Option<&TableName>) -> Line {
        let (event_type, reason) = match &self.key {
            Some((event_type, reason)) => (event_type.as_deref(), reason.as_str()),
            None => (None, "various, each of them rarer"),
        };
        let (first, last) = self.rows.unzip();
        let line = Line::new(self.kind.level(), self.kind.message_for_repeats())
            .with("type", event_type)
            .with("reason", reason)
            .with("count", self.count)
            .with("first_id", first)
            .with("last_id", last)
            .with("see", self.kind.command().map(|it| shell::command(it, table)));
        self.count = 0;
        self.rows = None;
        self.since = now;
        line
    }
}

impl FailureKind {
    pub(crate) fn level(self) -> Level {
        match self {
            Self::Failed | Self::Expired | Self::ConnectionLost | Self::NoSecondSession => Level::Warn,
            Self::Dead | Self::ConfirmRejected | Self::OutcomeRejected | Self::RowsRejected => Level::Error,
        }
    }

    /// Of the first, which is told in full.
    pub(crate) fn message_for_first(self) -> &'static str {
        match self {
            Self::Failed => "event refused",
            Self::Dead => "event is DEAD",
            Self::Expired => "event EXPIRED",
            Self::ConnectionLost => "the broker's connection was lost; opening another",
            Self::NoSecondSession => "going on with one claim at a time",
            Self::ConfirmRejected => "a confirm cannot be written; it is tried again while this process runs",
            Self::OutcomeRejected => "an outcome cannot be written; it is decided again after a back-off",
            Self::RowsRejected => {
                "one of several rows cannot be written, and there was no time to find which; all are tried again"
            }
        }
    }

    /// Of those that are only counted.
    fn message_for_repeats(self) -> &'static str {
        match self {
            Self::Failed => "events refused",
            Self::Dead => "events are DEAD",
            Self::Expired => "events EXPIRED",
            Self::ConnectionLost => "the broker's connection was lost again",
            Self::NoSecondSession => "went on with one claim at a time again",
            Self::ConfirmRejected => "confirms cannot be written",
            Self::OutcomeRejected => "outcomes cannot be written",
            Self::RowsRejected => "some of several rows cannot be written",
        }
    }

    /// What shows them.
    fn command(self) -> Option<&'static str> {
        match self {
            Self::Failed => Some("list --status failed,dead"),
            Self::Dead => Some("list --status dead"),
            Self::Expired => Some("list --status expired"),
            Self::ConnectionLost
            | Self::NoSecondSession
            | Self::ConfirmRejected
            | Self::OutcomeRejected
            | Self::RowsRejected => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_event<'a>(event_type: &'a str, reason: &'a str, row: i64) -> LoggedFailure<'a> {
        LoggedFailure { kind: FailureKind::Failed, event_type: Some(event_type), reason, row: Some(row) }
    }

    fn shown(lines: &[Line]) -> Vec<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_first_failure_is_logged_at_once_and_repeats_are_counted_in_one_line_a_minute() {
        let (mut dedup, start) = (LogDedup::default(), Instant::now());
        assert!(dedup.add(failed_event("t", "312 NO_ROUTE", 7), start));
        assert_eq!(dedup.lines(start, true), [], "it is told already");
        for row in [9, 8, 12] {
            assert!(!dedup.add(failed_event("t", "312 NO_ROUTE", row), start + WINDOW / 2));
        }
        assert_eq!(shown(&dedup.lines(start + WINDOW / 2, false)), Vec::<String>::new());
        let expected = "events refused type=t reason=\"312 NO_ROUTE\" count=3 first_id=8 last_id=12 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(shown(&dedup.lines(start + WINDOW, false)), [expected]);
        assert_eq!(shown(&dedup.lines(start + WINDOW, true)), Vec::<String>::new(), "counted once");
        // It goes on: told when the next minute is over.
        assert!(!dedup.add(failed_event("t", "312 NO_ROUTE", 20), start + WINDOW + WINDOW / 2));
        let line = shown(&dedup.lines(start + WINDOW * 2, false));
        assert!(line[0].contains(" count=1 first_id=20 last_id=20 "), "{line:?}");
        // A minute without any, and it is news again.
        assert!(!dedup.add(failed_event("t", "312 NO_ROUTE", 21), start + WINDOW * 2 + WINDOW / 2));
        dedup.lines(start + WINDOW * 3, false);
        assert!(dedup.add(failed_event("t", "312 NO_ROUTE", 22), start + WINDOW * 4));
    }

    #[test]
    fn failures_of_another_type_reason_or_kind_are_counted_separately() {
        let (mut dedup, now) = (LogDedup::default(), Instant::now());
        for failure in [
            failed_event("t", "a", 1),
            failed_event("t", "b", 2),
            failed_event("u", "a", 3),
            LoggedFailure { kind: FailureKind::Dead, ..failed_event("t", "a", 4) },
            LoggedFailure { kind: FailureKind::ConnectionLost, event_type: None, reason: "a", row: None },
        ] {
            assert!(dedup.add(failure, now), "{failure:?}");
            assert!(!dedup.add(failure, now), "{failure:?}");
        }
        let lines = shown(&dedup.lines(now, true));
        assert_eq!(lines.len(), 5);
        assert_eq!(lines[4], "the broker's connection was lost again reason=a count=1");
        // Reasons that differ only far behind are the same.
        let long = "é".repeat(REASON_MAX + 1);
        assert!(dedup.add(failed_event("t", &long, 5), now));
        assert!(!dedup.add(failed_event("t", &(long + "x"), 6), now));
    }

    #[test]
    fn no_number_of_reasons_fills_the_memory_or_the_log() {
        let (mut dedup, start) = (LogDedup::default(), Instant::now());
        let logged = (0..10_000).filter(|n| dedup.add(failed_event("t", &format!("reason {n}"), *n), start));
        // One more, the first of those that are counted together.
        assert_eq!(logged.count(), GROUPS_MAX + 1);
        assert_eq!(dedup.groups.len(), GROUPS_MAX + 1);
        let lines = shown(&dedup.lines(start + WINDOW, false));
        let expected = "events refused reason=\"various, each of them rarer\" count=9967 first_id=33 last_id=9999 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(lines, [expected]);
        // Once they are over they make room.
        assert!(dedup.add(failed_event("t", "another", 1), start + WINDOW * 2));
        assert_eq!(dedup.groups.len(), 1);
    }
}
