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
const FOLDS_MAX: usize = 32;

/// Most characters in which two reasons are compared.
const REASON_MAX: usize = 500;

/// What failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sort {
    /// An event became FAILED.
    Refused,
    /// An event became DEAD.
    Dead,
    /// An event became EXPIRED.
    Expired,
    /// The broker's connection ended in mid-drain.
    Lost,
    /// There was no session for a second claim.
    Narrowed,
    /// The table refuses a confirm.
    Unwritable,
    /// The table refuses another outcome.
    Unsettled,
    /// The table refuses several rows together.
    Together,
}

/// One failure, as far as two are the same.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failure<'a> {
    pub(crate) sort: Sort,
    /// The event's type, where it is an event's.
    pub(crate) event_type: Option<&'a str>,
    pub(crate) reason: &'a str,
    /// The event's row, where it is an event's.
    pub(crate) row: Option<i64>,
}

/// The failures of the last minute.
#[derive(Debug, Default)]
pub(crate) struct Folds {
    all: Vec<Fold>,
    /// For the command that shows the events.
    pub(super) table: Option<TableName>,
}

#[derive(Debug)]
struct Fold {
    sort: Sort,
    /// None is whatever found no fold of its own.
    of: Option<(Option<String>, String)>,
    since: Instant,
    /// The row that was told of in full, if it was one.
    told: Option<i64>,
    /// Since the last line.
    count: u64,
    rows: Option<(i64, i64)>,
}

impl Folds {
    /// Takes one in; whether it is the first of its kind, which is to be told in full.
    pub(crate) fn add(&mut self, failure: Failure<'_>, now: Instant) -> bool {
        let mut of = Some((failure.event_type.map(Into::into), text::cut(failure.reason, REASON_MAX)));
        self.all.retain(|fold| fold.count > 0 || fold.since + WINDOW > now);
        let is_known = self.all.iter().any(|fold| fold.sort == failure.sort && fold.of == of);
        if !is_known && self.all.iter().filter(|fold| fold.of.is_some()).count() >= FOLDS_MAX {
            of = None;
        }
        if let Some(fold) = self.all.iter_mut().find(|fold| fold.sort == failure.sort && fold.of == of) {
            fold.add(failure.row);
            return false;
        }
        self.all.push(Fold { sort: failure.sort, of, since: now, told: failure.row, count: 0, rows: None });
        true
    }

    /// What has been counted for a whole window, or with `all` whatever was.
    pub(crate) fn lines(&mut self, now: Instant, all: bool) -> Vec<Line> {
        let due = self.all.iter_mut().filter(|fold| fold.count > 0 && (all || fold.since + WINDOW <= now));
        due.map(|fold| fold.line(now, self.table.as_ref())).collect()
    }
}

impl Fold {
    fn add(&mut self, row: Option<i64>) {
        // A confirm in hand is tried over and over: that is no second one.
        if self.sort == Sort::Unwritable && row.is_some() && row == self.told {
            return;
        }
        self.count += 1;
        if let Some(row) = row {
            let (first, last) = self.rows.unwrap_or((row, row));
            self.rows = Some((first.min(row), last.max(row)));
        }
    }

    fn line(&mut self, now: Instant, table: Option<&TableName>) -> Line {
        let (event_type, reason) = match &self.of {
            Some((event_type, reason)) => (event_type.as_deref(), reason.as_str()),
            None => (None, "various, each of them rarer"),
        };
        let (first, last) = self.rows.unzip();
        let line = Line::new(self.sort.level(), self.sort.words())
            .with("type", event_type)
            .with("reason", reason)
            .with("count", self.count)
            .with("first_id", first)
            .with("last_id", last)
            .with("see", self.sort.command().map(|it| shell::command(it, table)));
        (self.count, self.rows, self.since) = (0, None, now);
        line
    }
}

impl Sort {
    pub(crate) fn level(self) -> Level {
        match self {
            Self::Refused | Self::Expired | Self::Lost | Self::Narrowed => Level::Warn,
            Self::Dead | Self::Unwritable | Self::Unsettled | Self::Together => Level::Error,
        }
    }

    /// Of the first, which is told in full.
    pub(crate) fn words_for_one(self) -> &'static str {
        match self {
            Self::Refused => "event refused",
            Self::Dead => "event is DEAD",
            Self::Expired => "event EXPIRED",
            Self::Lost => "the broker's connection was lost; opening another",
            Self::Narrowed => "going on with one claim at a time",
            Self::Unwritable => "a confirm cannot be written; it is tried again while this process runs",
            Self::Unsettled => "an outcome cannot be written; it is decided again after a back-off",
            Self::Together => {
                "one of several rows cannot be written, and there was no time to find which; all are tried again"
            }
        }
    }

    /// Of those that are only counted.
    fn words(self) -> &'static str {
        match self {
            Self::Refused => "events refused",
            Self::Dead => "events are DEAD",
            Self::Expired => "events EXPIRED",
            Self::Lost => "the broker's connection was lost again",
            Self::Narrowed => "went on with one claim at a time again",
            Self::Unwritable => "confirms cannot be written",
            Self::Unsettled => "outcomes cannot be written",
            Self::Together => "some of several rows cannot be written",
        }
    }

    /// What shows them.
    fn command(self) -> Option<&'static str> {
        match self {
            Self::Refused => Some("list --status failed,dead"),
            Self::Dead => Some("list --status dead"),
            Self::Expired => Some("list --status expired"),
            Self::Lost | Self::Narrowed | Self::Unwritable | Self::Unsettled | Self::Together => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused<'a>(event_type: &'a str, reason: &'a str, row: i64) -> Failure<'a> {
        Failure { sort: Sort::Refused, event_type: Some(event_type), reason, row: Some(row) }
    }

    fn shown(lines: &[Line]) -> Vec<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_first_is_told_at_once_and_the_others_are_counted_in_one_line_a_minute() {
        let (mut folds, start) = (Folds::default(), Instant::now());
        assert!(folds.add(refused("t", "312 NO_ROUTE", 7), start));
        assert_eq!(folds.lines(start, true), [], "it is told already");
        for row in [9, 8, 12] {
            assert!(!folds.add(refused("t", "312 NO_ROUTE", row), start + WINDOW / 2));
        }
        assert_eq!(shown(&folds.lines(start + WINDOW / 2, false)), Vec::<String>::new());
        let expected = "events refused type=t reason=\"312 NO_ROUTE\" count=3 first_id=8 last_id=12 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(shown(&folds.lines(start + WINDOW, false)), [expected]);
        assert_eq!(shown(&folds.lines(start + WINDOW, true)), Vec::<String>::new(), "counted once");
        // It goes on: told when the next minute is over.
        assert!(!folds.add(refused("t", "312 NO_ROUTE", 20), start + WINDOW + WINDOW / 2));
        let line = shown(&folds.lines(start + WINDOW * 2, false));
        assert!(line[0].contains(" count=1 first_id=20 last_id=20 "), "{line:?}");
        // A minute without any, and it is news again.
        assert!(!folds.add(refused("t", "312 NO_ROUTE", 21), start + WINDOW * 2 + WINDOW / 2));
        folds.lines(start + WINDOW * 3, false);
        assert!(folds.add(refused("t", "312 NO_ROUTE", 22), start + WINDOW * 4));
    }

    #[test]
    fn other_types_reasons_and_sorts_are_other_failures() {
        let (mut folds, now) = (Folds::default(), Instant::now());
        for failure in [
            refused("t", "a", 1),
            refused("t", "b", 2),
            refused("u", "a", 3),
            Failure { sort: Sort::Dead, ..refused("t", "a", 4) },
            Failure { sort: Sort::Lost, event_type: None, reason: "a", row: None },
        ] {
            assert!(folds.add(failure, now), "{failure:?}");
            assert!(!folds.add(failure, now), "{failure:?}");
        }
        let lines = shown(&folds.lines(now, true));
        assert_eq!(lines.len(), 5);
        assert_eq!(lines[4], "the broker's connection was lost again reason=a count=1");
        // Reasons that differ only far behind are the same.
        let long = "é".repeat(REASON_MAX + 1);
        assert!(folds.add(refused("t", &long, 5), now));
        assert!(!folds.add(refused("t", &(long + "x"), 6), now));
    }

    #[test]
    fn no_number_of_reasons_fills_the_memory_or_the_log() {
        let (mut folds, start) = (Folds::default(), Instant::now());
        let told = (0..10_000).filter(|n| folds.add(refused("t", &format!("reason {n}"), *n), start));
        // One more, the first of those that are counted together.
        assert_eq!(told.count(), FOLDS_MAX + 1);
        assert_eq!(folds.all.len(), FOLDS_MAX + 1);
        let lines = shown(&folds.lines(start + WINDOW, false));
        let expected = "events refused reason=\"various, each of them rarer\" count=9967 first_id=33 last_id=9999 \
                        see=\"outboxd list --status failed,dead\"";
        assert_eq!(lines, [expected]);
        // Once they are over they make room.
        assert!(folds.add(refused("t", "another", 1), start + WINDOW * 2));
        assert_eq!(folds.all.len(), 1);
    }
}
