//! What the relay tells the log: each change at once, failures that repeat as numbers, and what was moved once a minute.
//! Knows the time; what is said and when is `fold.rs` and `summary.rs`.

use std::collections::BTreeMap;
use std::time::Instant;

use log::Level;

use crate::event::{Event, Tally};
use crate::outbox::Unsettled;
use crate::policy::Settlement;

use super::fold::{Failure, Folds, Sort};
use super::line::Line;
use super::summary::Summary;

#[derive(Debug, Default)]
pub(crate) struct Digest {
    pub(super) folds: Folds,
    summary: Summary,
}

impl Digest {
    /// Logs an event that was refused or ended, or counts it if its reason repeats.
    pub(crate) fn decided(&mut self, event: &Event, settlement: &Settlement) {
        let (sort, fail_count, backoff, reason) = match settlement {
            Settlement::Failed { fail_count, backoff, reason } => {
                (Sort::Refused, Some(*fail_count), Some(*backoff), reason)
            }
            Settlement::Dead { fail_count, reason } => (Sort::Dead, Some(*fail_count), None, reason),
            Settlement::Expired { reason } => (Sort::Expired, None, None, reason),
            Settlement::Unconfirmed { reason, .. } => {
                if log::log_enabled!(Level::Debug) {
                    in_full(Level::Debug, "event not confirmed", event).with("reason", reason.as_str()).log();
                }
                return;
            }
            Settlement::Published(_) | Settlement::Released => return,
        };
        let failure = Failure { sort, event_type: Some(&event.event_type), reason, row: Some(event.id) };
        self.failed(failure, || {
            in_full(sort.level(), sort.words_for_one(), event)
                .with_some("fail_count", fail_count.map(u64::from))
                .with_some("due_within", backoff)
                .with("reason", reason.as_str())
        });
    }

    /// Logs rows whose settlement the table refused.
    pub(crate) fn unwritable(&mut self, refused: &[Unsettled]) {
        let (alone, together): (Vec<_>, Vec<_>) = refused.iter().partition(|it| it.alone);
        for Unsettled { row, settlement, error, .. } in alone {
            let is_confirmed = matches!(settlement, Settlement::Published(_));
            let sort = if is_confirmed { Sort::Unwritable } else { Sort::Unsettled };
            let (row, reason) = (*row, &error.to_string());
            self.failed(Failure { sort, event_type: None, reason, row: Some(row) }, || {
                Line::new(sort.level(), sort.words_for_one()).with("id", row).with("reason", reason.as_str())
            });
        }
        self.unwritable_together(&together);
    }

    /// One line for rows among which there was no time to find the bad one.
    fn unwritable_together(&mut self, refused: &[&Unsettled]) {
        let mut parts = BTreeMap::<String, Vec<i64>>::new();
        for it in refused {
            parts.entry(it.error.to_string()).or_default().push(it.row);
        }
        for (reason, rows) in parts {
            let (sort, reason) = (Sort::Together, &reason);
            self.failed(Failure { sort, event_type: None, reason, row: None }, || {
                Line::new(sort.level(), sort.words_for_one())
                    .with("rows", u64::try_from(rows.len()).unwrap_or(u64::MAX))
                    .with_some("first_id", rows.iter().min().copied())
                    .with_some("last_id", rows.iter().max().copied())
                    .with("reason", reason.as_str())
            });
        }
    }

    pub(super) fn server_failed(&mut self, sort: Sort, reason: &str) {
        self.failed(Failure { sort, event_type: None, reason, row: None }, || {
            Line::new(sort.level(), sort.words_for_one()).with("reason", reason)
        });
    }

    fn failed(&mut self, failure: Failure<'_>, line: impl FnOnce() -> Line) {
        let now = Instant::now();
        if self.folds.due().is_some_and(|due| due <= now) {
            self.folds.lines(now, false).iter().for_each(Line::log);
        }
        if self.folds.add(failure, now) {
            line().log();
        }
    }

    /// Adds a tick to the minute's summary.
    pub(crate) fn ticked(&mut self, tally: &Tally, began: Instant) {
        if tally.claimed > 0 && log::log_enabled!(Level::Debug) {
            Line::new(Level::Debug, "ticked").with_all(tally.counts()).with("took", began.elapsed()).log();
        }
        self.summary.add(tally, began);
        self.tell_due();
    }

    /// Logs the counts and the summary that are due.
    pub(crate) fn tell_due(&mut self) {
        let now = Instant::now();
        self.folds.lines(now, false).iter().for_each(Line::log);
        self.summary.line(now).iter().for_each(Line::log);
    }

    /// Logs all counts that are left.
    pub(crate) fn tell_rest(&mut self) {
        self.folds.lines(Instant::now(), true).iter().for_each(Line::log);
    }
}

fn in_full(level: Level, words: &'static str, event: &Event) -> Line {
    Line::new(level, words)
        .with("id", event.id)
        .with("event_id", event.event_id.as_str())
        .with("type", event.event_type.as_str())
}
