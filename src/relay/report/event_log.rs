//! Writes the relay's log lines about events: each new failure at once, repeated failures as counts, and a summary once
//! a minute.
//!
//! This file reads the clock and calls the logger. `dedup.rs` and `summary.rs` decide what is logged and when.

use std::collections::BTreeMap;
use std::time::Instant;

use log::Level;

use crate::event::{Event, Tally};
use crate::outbox::settle::RejectedRow;
use crate::policy::Settlement;

use super::dedup::{FailureKind, LogDedup, LoggedFailure};
use super::line::{LogLine, rounded};
use super::summary::Summary;

#[derive(Debug, Default)]
pub(crate) struct EventLog {
    pub(super) dedup: LogDedup,
    summary: Summary,
}

impl EventLog {
    /// Logs an event that became FAILED, DEAD or EXPIRED, or only counts it if an equal failure was logged recently. An
    /// unconfirmed event is logged at debug level.
    pub(crate) fn decided(&mut self, event: &Event, settlement: &Settlement) {
        let Event { id, event_id, event_type, .. } = event;
        let named = |line: LogLine| {
            line.with("id", *id).with("event_id", event_id.as_str()).with("type", event_type.as_str())
        };
        let (kind, fail_count, backoff, reason) = match settlement {
            Settlement::Failed { fail_count, backoff, reason } => {
                (FailureKind::Failed, Some(*fail_count), Some(*backoff), reason)
            }
            Settlement::Dead { fail_count, reason } => (FailureKind::Dead, Some(*fail_count), None, reason),
            Settlement::Expired { reason } => (FailureKind::Expired, None, None, reason),
            Settlement::Unconfirmed { reason, .. } => {
                let line = named(LogLine::new(Level::Debug, "event not confirmed"));
                line.with("reason", reason.as_str()).log();
                return;
            }
            Settlement::Published(_) | Settlement::Released => return,
        };

        let failure = LoggedFailure { kind, event_type: Some(event_type), reason, row: Some(*id) };
        self.failed(failure, |line| {
            named(line).with("fail_count", fail_count).with("due_within", backoff.map(rounded))
        });
    }

    /// Logs the rows whose outcome could not be written, because the database rejected the update. A row that is known
    /// to cause the error gets its own line. Rows that failed together in one statement share a line.
    pub(crate) fn writes_rejected(&mut self, rejected: &[RejectedRow]) {
        let mut together = BTreeMap::<String, Vec<i64>>::new();
        for RejectedRow { row, settlement, error, alone } in rejected {
            let kind = if settlement.receipt().is_some() {
                FailureKind::ConfirmRejected
            } else {
                FailureKind::OutcomeRejected
            };
            let failure =
                LoggedFailure { kind, event_type: None, reason: &error.to_string(), row: Some(*row) };
            if *alone {
                self.failed(failure, |line| line.with("id", *row));
            } else {
                together.entry(failure.reason.into()).or_default().push(*row);
            }
        }

        for (reason, rows) in &together {
            let first = rows.iter().min().copied();
            let last = rows.iter().max().copied();
            self.failed(
                LoggedFailure { kind: FailureKind::RowsRejected, event_type: None, reason, row: None },
                |line| line.with("rows", rows.len()).with("first_id", first).with("last_id", last),
            );
        }
    }

    /// Logs or counts a failure that concerns a server and no particular event.
    pub(super) fn server_failed(&mut self, kind: FailureKind, reason: &str) {
        self.failed(LoggedFailure { kind, event_type: None, reason, row: None }, |line| line);
    }

    /// Logs a failure with its `details`. If an equal failure was logged recently, this one is only counted.
    fn failed(&mut self, failure: LoggedFailure<'_>, details: impl FnOnce(LogLine) -> LogLine) {
        let now = Instant::now();
        let kind = failure.kind;
        for line in self.dedup.lines(now, false) {
            line.log();
        }
        if self.dedup.add(failure, now) {
            let line = LogLine::new(kind.level(), kind.message_for_first());
            details(line).with("reason", failure.reason).log();
        }
    }

    /// Adds a tick's counts to the next summary, and writes the log lines that have become due.
    pub(crate) fn ticked(&mut self, tally: &Tally, began: Instant) {
        if tally.claimed > 0 && log::log_enabled!(Level::Debug) {
            LogLine::new(Level::Debug, "ticked")
                .with_all(tally.counts())
                .with("took", rounded(began.elapsed()))
                .log();
        }
        self.summary.add(tally, began);
        self.log_due();
    }

    /// Logs the counts of repeated failures and the summary, as far as they are due.
    pub(crate) fn log_due(&mut self) {
        let now = Instant::now();
        for line in self.dedup.lines(now, false) {
            line.log();
        }
        if let Some(line) = self.summary.line(now) {
            line.log();
        }
    }

    /// Logs all remaining counts of repeated failures, even if their minute is not over. The relay calls this when it
    /// closes.
    pub(crate) fn log_remaining(&mut self) {
        for line in self.dedup.lines(Instant::now(), true) {
            line.log();
        }
    }
}
