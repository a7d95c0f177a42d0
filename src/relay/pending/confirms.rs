//! Keeps the broker's confirms that are not written to the table yet, and makes sure that the statistics count each of
//! their events only once. This file does no I/O.

use std::collections::{BTreeMap, HashSet};

use crate::clock;
use crate::confirm::Receipt;
use crate::event::Tally;
use crate::event::Version;
use crate::outbox::settle::{LateConfirm, PendingConfirmsResult};
use crate::policy::Settlement;
use crate::publisher::JobId;
use crate::relay::open_claim::ClaimedRows;

#[derive(Default)]
pub(in crate::relay) struct PendingConfirms {
    /// The confirms that wait to be written, by the id of their row.
    pub(super) kept: BTreeMap<i64, (LateConfirm, PendingReason)>,
    /// The relay has stopped waiting for the confirms of these events, but the broker may still send them.
    expected: BTreeMap<JobId, Version>,
    /// The number of confirms that the table first rejected and then accepted during the current run. `end_run`
    /// subtracts them from the run's count of unwritten events.
    pub(super) recovered: u64,
}

/// The reason why a confirm is pending. The reason decides when the write is tried, and how the event is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingReason {
    /// The claim was lost, or had already ended when the confirm came. The event is not counted as published yet.
    ClaimEnded,
    /// Another transaction had locked the row.
    RowLocked,
    /// The table rejected the write. The event was already counted before the current run (one call of `Relay::tick` or
    /// `Relay::drain`), so a successful write does not correct this run's count of unwritten events.
    Rejected,
    /// The table rejected the write, and the current run (one call of `Relay::tick` or `Relay::drain`) counts the event
    /// as unwritten. That count is corrected if a later write succeeds.
    RejectedInThisRun,
}

/// The two groups of pending confirms, each of which is written in a transaction of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfirmGroup {
    /// The table has not rejected the write of these confirms.
    Fresh,
    /// The table has rejected the write of these confirms before.
    Rejected,
}

impl PendingReason {
    fn group(self) -> ConfirmGroup {
        match self {
            Self::ClaimEnded | Self::RowLocked => ConfirmGroup::Fresh,
            Self::Rejected | Self::RejectedInThisRun => ConfirmGroup::Rejected,
        }
    }
}

impl PendingConfirms {
    pub(crate) fn len(&self) -> usize {
        self.kept.len()
    }

    pub(super) fn select(&self, group: ConfirmGroup) -> impl Iterator<Item = &LateConfirm> {
        let selected = self.kept.values().filter(move |(_, reason)| reason.group() == group);
        selected.map(|(confirm, _)| confirm)
    }

    /// Remembers the events that a claim leaves unconfirmed, so that a late confirm can be tied to its event.
    pub(crate) fn expect_late(&mut self, claim: u64, rows: &ClaimedRows, settlements: &[(i64, Settlement)]) {
        for (row, settlement) in settlements {
            if let Settlement::Unconfirmed { .. } = settlement {
                if let Some(version) = rows.versions.get(row) {
                    self.expected.insert(JobId { claim, row: *row }, version.clone());
                }
            }
        }
    }

    /// Stops expecting late confirms. This is called once the broker connection can no longer deliver any.
    pub(crate) fn expect_no_more(&mut self) {
        self.expected.clear();
    }

    /// Keeps a confirm that came after its event got the outcome "unknown". `open` holds the rows of the event's claim,
    /// if that claim is still open.
    pub(crate) fn keep_late(&mut self, job: JobId, receipt: Receipt, open: Option<&ClaimedRows>) {
        let expected = self.expected.remove(&job);
        if let Some(version) = expected.or_else(|| open?.versions.get(&job.row).cloned()) {
            self.keep_after_claim(job.row, receipt, version);
        }
    }

    /// Keeps the confirm of an event whose claim has recorded the outcome "unknown".
    pub(crate) fn keep_after_claim(&mut self, row: i64, receipt: Receipt, version: Version) {
        self.keep(LateConfirm { row, receipt, version, since: clock::now() }, PendingReason::ClaimEnded);
    }

    /// Keeps all confirms of a claim that was lost, or whose settle failed.
    pub(crate) fn keep_all_of(&mut self, rows: &ClaimedRows) {
        for (row, receipt) in &rows.confirms {
            self.keep_of(rows, *row, receipt.clone(), PendingReason::ClaimEnded);
        }
    }

    pub(super) fn keep_of(&mut self, rows: &ClaimedRows, row: i64, receipt: Receipt, reason: PendingReason) {
        let Some(version) = rows.versions.get(&row).cloned() else { return };
        // `since` is the last time at which this relay surely held the row's lock. If the table has just rejected the
        // write, the lock was held until now. Otherwise the lock may have been lost right after it was taken.
        let since = if reason >= PendingReason::Rejected { clock::now() } else { rows.locked_at };
        self.keep(LateConfirm { row, receipt, version, since }, reason);
    }

    /// Stores a confirm. If the same event has a pending confirm already, the two are merged.
    fn keep(&mut self, mut new: LateConfirm, mut reason: PendingReason) {
        if let Some((old, old_reason)) = self.kept.remove(&new.row) {
            if old.version.identity == new.version.identity {
                reason = reason.max(old_reason);
                new.since = new.since.max(old.since);
                new.version.retried = new.version.retried.or(old.version.retried);
            }
        }
        self.kept.insert(new.row, (new, reason));
    }

    /// Records the result of an attempt to write pending confirms, and forgets those that need not be written again.
    /// Returns the counts to add to the statistics, leaving out whatever was counted earlier.
    pub(super) fn record_write(&mut self, attempted: &[LateConfirm], late: &PendingConfirmsResult) -> Tally {
        let mut tally = Tally::default();
        for (_, reason) in late.written.iter().filter_map(|row| self.kept.get(row)) {
            tally.published += 1;
            tally.claimed += u64::from(*reason == PendingReason::ClaimEnded);
            self.recovered += u64::from(*reason == PendingReason::RejectedInThisRun);
        }

        let open: HashSet<&i64> = late.open.iter().collect();
        for done in attempted.iter().filter(|confirm| !open.contains(&confirm.row)) {
            self.kept.remove(&done.row);
        }

        for refused in &late.refused {
            let Some((_, reason)) = self.kept.get_mut(&refused.row) else { continue };
            if *reason == PendingReason::ClaimEnded {
                tally += Tally { claimed: 1, unwritten: 1, ..Tally::default() };
                *reason = PendingReason::RejectedInThisRun;
            }
            *reason = (*reason).max(PendingReason::Rejected);
        }
        tally
    }

    /// Resets the counting for a new run. A run is one call of `Relay::tick` or `Relay::drain`, which returns one
    /// tally.
    pub(crate) fn begin_run(&mut self) {
        for (_, reason) in self.kept.values_mut() {
            *reason = (*reason).min(PendingReason::Rejected);
        }
        self.recovered = 0;
    }

    /// Returns the run's tally, corrected so that a confirm which was written in the end does not count as unwritten.
    pub(crate) fn end_run(&self, total: Tally) -> Tally {
        Tally { unwritten: total.unwritten.saturating_sub(self.recovered), ..total }
    }
}
