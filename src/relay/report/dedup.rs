//! Keeps repeated failures from flooding the log. Failures with the same kind, event type and reason form a group. The
//! first failure of a group is logged at once and in full, and the later ones are logged as one count a minute.
//!
//! This file does no I/O and reads no clock. The caller passes the time and writes the lines.

use std::time::{Duration, Instant};

use log::Level;

use super::line::LogLine;
use crate::config::TableName;
use crate::{shell, text};

/// Repeats of a failure are counted for this long before their count is logged.
pub(crate) const WINDOW: Duration = Duration::from_secs(60);

/// At most this many distinct failures are counted separately, which bounds both memory and log volume. Any further
/// failures share one overflow count for each [`FailureKind`], whatever their reasons are.
const GROUPS_MAX: usize = 32;

/// Two reasons count as equal if they agree in this many leading characters.
const REASON_MAX: usize = 500;

/// The kinds of failure that the log de-duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// An event became FAILED.
    Failed,
    /// An event became DEAD.
    Dead,
    /// An event became EXPIRED.
    Expired,
    /// The broker connection was lost during a drain.
    ConnectionLost,
    /// The relay could not get another database session, which it needs to hold several claims at once.
    NoSecondSession,
    /// The table rejected the update that marks a confirmed event PUBLISHED.
    ConfirmRejected,
    /// The database rejected the update that records an outcome other than PUBLISHED, such as FAILED or DEAD.
    OutcomeRejected,
    /// An update of several rows failed or timed out, and the relay had no time left to try them one by one.
    RowsRejected,
}

/// One failure to log. Failures of equal kind, event type and reason belong to one group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoggedFailure<'a> {
    pub(crate) kind: FailureKind,
    /// The type of the event that failed. This is `None` for a failure of a server or of a write.
    pub(crate) event_type: Option<&'a str>,
    pub(crate) reason: &'a str,
    /// The id of the row that failed, if the failure concerns a single row.
    pub(crate) row: Option<i64>,
}

/// Groups the failures of the last minute, and counts the repeats in each group.
#[derive(Debug, Default)]
pub(crate) struct LogDedup {
    groups: Vec<RepeatGroup>,
    /// The outbox table. A log line names it in the `outboxd list` command that shows the failed events.
    pub(super) table: Option<TableName>,
}

/// A failure that was logged in full, and the count of its repeats.
#[derive(Debug)]
struct RepeatGroup {
    kind: FailureKind,
    /// The event type and the reason that the group's failures share. This is `None` for the catch-all group, which
    /// counts mixed failures once [`GROUPS_MAX`] groups exist.
    key: Option<(Option<String>, String)>,
    /// When the group's last line was logged.
    since: Instant,
    /// The row of the group's first failure, which was logged in full.
    logged_row: Option<i64>,
    /// The number of repeats since the group's last log line.
    count: u64,
    /// The lowest and the highest row id among the counted repeats.
    rows: Option<(i64, i64)>,
}

impl LogDedup {
    /// Records a failure. Returns true if it is the first of its group, in which case the caller logs it in full.
    pub(crate) fn add(&mut self, failure: LoggedFailure<'_>, now: Instant) -> bool {
        let mut key = Some((failure.event_type.map(Into::into), text::cut(failure.reason, REASON_MAX)));
        self.groups.retain(|group| group.count > 0 || group.since + WINDOW > now);
        let is_known = self.groups.iter().any(|group| group.kind == failure.kind && group.key == key);
        if !is_known && self.groups.iter().filter(|group| group.key.is_some()).count() >= GROUPS_MAX {
            key = None;
        }

        let group = self.groups.iter_mut().find(|group| group.kind == failure.kind && group.key == key);
        if let Some(group) = group {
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

    /// Returns a line for each group whose repeats have been counted for a whole [`WINDOW`]. With `flush`, returns a
    /// line for every group that has repeats.
    pub(crate) fn lines(&mut self, now: Instant, flush: bool) -> Vec<LogLine> {
        let mut lines = Vec::new();
        for group in &mut self.groups {
            if group.count > 0 && (flush || group.since + WINDOW <= now) {
                lines.push(group.take_line(now, self.table.as_ref()));
            }
        }
        lines
    }
}

impl RepeatGroup {
    fn add(&mut self, row: Option<i64>) {
        // When a confirmed event cannot be marked PUBLISHED, the relay keeps retrying the update. Do not count those
        // retries as new failures if the log has already named that row.
        if self.kind == FailureKind::ConfirmRejected && row.is_some() && row == self.logged_row {
            return;
        }
        self.count += 1;
        if let Some(row) = row {
            let (first, last) = self.rows.unwrap_or((row, row));
            self.rows = Some((first.min(row), last.max(row)));
        }
    }

    /// Returns the line with the group's count, and starts a new count.
    fn take_line(&mut self, now: Instant, table: Option<&TableName>) -> LogLine {
        let (event_type, reason) = match &self.key {
            Some((event_type, reason)) => (event_type.as_deref(), reason.as_str()),
            None => (None, "various other reasons"),
        };
        let (first, last) = self.rows.unzip();
        let line = LogLine::new(self.kind.level(), self.kind.message_for_repeats())
            .with("type", event_type)
            .with("reason", reason)
            .with("count", self.count)
            .with("first_id", first)
            .with("last_id", last)
            .with("see", self.kind.command().map(|arguments| shell::command(arguments, table).to_string()));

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

    /// Returns the log message for the first failure of a group.
    pub(crate) fn message_for_first(self) -> &'static str {
        match self {
            Self::Failed => "event refused",
            Self::Dead => "event is DEAD",
            Self::Expired => "event EXPIRED",
            Self::ConnectionLost => "the broker's connection was lost; opening another",
            Self::NoSecondSession => {
                "claiming another batch failed; continuing with one batch of events at a time"
            }
            Self::ConfirmRejected => {
                "a confirmed event's status cannot be written to the table; the update is retried while this \
                 process runs"
            }
            Self::OutcomeRejected => {
                "the result of an attempt to send an event cannot be written to the table; the event is \
                 tried again after a delay"
            }
            Self::RowsRejected => {
                "an update of events' statuses has failed, and the relay does not know whether a row is \
                 the cause; all of its rows are tried again"
            }
        }
    }

    /// Returns the log message for the count of a group's repeats.
    fn message_for_repeats(self) -> &'static str {
        match self {
            Self::Failed => "events refused",
            Self::Dead => "events are DEAD",
            Self::Expired => "events EXPIRED",
            Self::ConnectionLost => "the broker's connection was lost again",
            Self::NoSecondSession => {
                "claiming another batch failed again; continuing with one batch of events at a time"
            }
            Self::ConfirmRejected => "the status of confirmed events cannot be written to the table",
            Self::OutcomeRejected => "the results of attempts to send events cannot be written to the table",
            Self::RowsRejected => "updates of events' statuses still fail",
        }
    }

    /// Returns the `outboxd` subcommand that lists the affected events, if there is one.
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

    fn shown(lines: &[LogLine]) -> Vec<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn repeats_of_a_logged_failure_are_summarised_in_one_line_per_minute() {
        let (mut dedup, start) = (LogDedup::default(), Instant::now());
        assert!(dedup.add(failed_event("t", "312 NO_ROUTE", 7), start));
        assert_eq!(dedup.lines(start, true), [], "the first failure was logged already");
        for row in [9, 8, 12] {
            assert!(!dedup.add(failed_event("t", "312 NO_ROUTE", row), start + WINDOW / 2));
        }
        assert_eq!(shown(&dedup.lines(start + WINDOW / 2, false)), Vec::<String>::new());
        let expected = "events refused type=t reason=\"312 NO_ROUTE\" count=3 first_id=8 last_id=12 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(shown(&dedup.lines(start + WINDOW, false)), [expected]);
        assert_eq!(shown(&dedup.lines(start + WINDOW, true)), Vec::<String>::new(), "counted once");
        // The same failure happens again in the second minute. It is only counted, and the count is logged when that
        // minute ends.
        assert!(!dedup.add(failed_event("t", "312 NO_ROUTE", 20), start + WINDOW + WINDOW / 2));
        let line = shown(&dedup.lines(start + WINDOW * 2, false));
        assert!(line[0].contains(" count=1 first_id=20 last_id=20 "), "{line:?}");
        // After a minute without repeats, the failure is logged in full again.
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
        // Reasons that differ only after the first `REASON_MAX` characters belong to one group.
        let long = "é".repeat(REASON_MAX + 1);
        assert!(dedup.add(failed_event("t", &long, 5), now));
        assert!(!dedup.add(failed_event("t", &(long + "x"), 6), now));
    }

    #[test]
    fn many_different_reasons_produce_a_bounded_number_of_groups_and_log_lines() {
        let (mut dedup, start) = (LogDedup::default(), Instant::now());
        let logged = (0..10_000).filter(|n| dedup.add(failed_event("t", &format!("reason {n}"), *n), start));
        // The first `GROUPS_MAX` reasons are each logged in full. All further reasons share one group, and only the
        // first of them is logged, which explains the `+ 1`.
        assert_eq!(logged.count(), GROUPS_MAX + 1);
        assert_eq!(dedup.groups.len(), GROUPS_MAX + 1);
        let lines = shown(&dedup.lines(start + WINDOW, false));
        let expected = "events refused reason=\"various other reasons\" count=9967 first_id=33 last_id=9999 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(lines, [expected]);
        // Groups whose minute has passed are dropped, which makes room for new groups.
        assert!(dedup.add(failed_event("t", "another", 1), start + WINDOW * 2));
        assert_eq!(dedup.groups.len(), 1);
    }
}
