//! The confirms that are not in the table yet. Each is kept until it is written, and is counted in one tally only. No
//! I/O.

use std::collections::{BTreeMap, HashSet};

use crate::clock;
use crate::confirm::Receipt;
use crate::event::Tally;
use crate::event::Version;
use crate::outbox::{Late, LateConfirm};
use crate::policy::Settlement;
use crate::publisher::JobId;
use crate::relay::open_claim::ClaimedRows;

#[derive(Default)]
pub(in crate::relay) struct PendingConfirms {
    /// The confirms that wait to be written, by the id of their row.
    pub(super) kept: BTreeMap<i64, (LateConfirm, PendingReason)>,
    /// These events were settled as unconfirmed, and the broker may still confirm them.
    expected: BTreeMap<JobId, Version>,
    /// The number of confirms that this run first counted as unwritten, and wrote later.
    pub(super) recovered: u64,
}

/// The reason why a confirm is pending. The reason decides when the write is tried, and how the event is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingReason {
    /// The claim was lost, or had ended when the confirm came. No tally has counted the event as published.
    ClaimEnded,
    /// Another transaction had locked the row.
    RowLocked,
    /// The table rejected the write, and an earlier run has counted the event as unwritten.
    Rejected,
    /// The table rejected the write, and this run has counted the event as unwritten.
    RejectedInThisRun,
}

impl PendingConfirms {
    pub(crate) fn len(&self) -> usize {
        self.kept.len()
    }

    /// Returns either the confirms that the table has rejected before, or all the others.
    pub(super) fn select(&self, were_rejected: bool) -> impl Iterator<Item = &LateConfirm> {
        self.kept
            .values()
            .filter(move |(_, reason)| (*reason >= PendingReason::Rejected) == were_rejected)
            .map(|(it, _)| it)
    }

    /// Remembers the events that a claim leaves unconfirmed, so that a late confirm can be tied to its event.
    pub(crate) fn expect_late(&mut self, claim: u64, rows: &ClaimedRows, settlements: &[(i64, Settlement)]) {
        for (row, _) in settlements.iter().filter(|(_, it)| matches!(it, Settlement::Unconfirmed { .. })) {
            self.expected.extend(rows.versions.get(row).map(|it| (JobId { claim, row: *row }, it.clone())));
        }
    }

    /// Forgets the expected confirms, once the connection can deliver none of them.
    pub(crate) fn expect_no_more(&mut self) {
        self.expected.clear();
    }

    /// Keeps a confirm that came after its event got the outcome "unknown". `open` holds the rows of the event's claim,
    /// if that claim is still open.
    pub(crate) fn keep_late(&mut self, job: JobId, receipt: Receipt, open: Option<&ClaimedRows>) {
        if let Some(version) = self.expected.remove(&job).or_else(|| open?.versions.get(&job.row).cloned()) {
            self.keep(
                LateConfirm { row: job.row, receipt, version, since: clock::now() },
                PendingReason::ClaimEnded,
            );
        }
    }

    /// Keeps all confirms of a claim that was lost, or whose settle failed.
    pub(crate) fn keep_all_of(&mut self, rows: &ClaimedRows) {
        for (row, receipt) in &rows.confirms {
            self.keep_of(rows, *row, receipt.clone(), PendingReason::ClaimEnded);
        }
    }

    pub(super) fn keep_of(&mut self, rows: &ClaimedRows, row: i64, receipt: Receipt, reason: PendingReason) {
        let Some(version) = rows.versions.get(&row).cloned() else { return };
        // A rejected row was locked by our settle until now. The lock on any other row may have been lost right after the
        // claim.
        let since = if reason >= PendingReason::Rejected { clock::now() } else { rows.locked_at };
        self.keep(LateConfirm { row, receipt, version, since }, reason);
    }

    /// Stores a confirm. If the same event has a pending confirm already, the two are merged.
    fn keep(&mut self, mut new: LateConfirm, mut reason: PendingReason) {
        let before = self.kept.remove(&new.row);
        if let Some((old, old_reason)) = before.filter(|(it, _)| it.version.identity == new.version.identity)
        {
            reason = reason.max(old_reason);
            new.since = new.since.max(old.since);
            new.version.retried = new.version.retried.or(old.version.retried);
        }
        self.kept.insert(new.row, (new, reason));
    }

    /// Takes the result of a write, and forgets the confirms that need no further try. Returns the counts that no earlier
    /// tally includes.
    pub(super) fn record_write(&mut self, record_write: &[LateConfirm], late: &Late) -> Tally {
        let mut tally = Tally::default();
        for (_, reason) in late.written.iter().filter_map(|row| self.kept.get(row)) {
            tally.published += 1;
            tally.claimed += u64::from(*reason == PendingReason::ClaimEnded);
            self.recovered += u64::from(*reason == PendingReason::RejectedInThisRun);
        }
        let open: HashSet<&i64> = late.open.iter().collect();
        for done in record_write.iter().filter(|it| !open.contains(&it.row)) {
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

    /// Begins a run, which is a series of ticks with one common tally.
    pub(crate) fn begin_run(&mut self) {
        self.kept.values_mut().for_each(|(_, reason)| *reason = (*reason).min(PendingReason::Rejected));
        self.recovered = 0;
    }

    /// Returns the run's tally, corrected so that a confirm which was written in the end does not count as unwritten.
    pub(crate) fn end_run(&self, total: Tally) -> Tally {
        Tally { unwritten: total.unwritten.saturating_sub(self.recovered), ..total }
    }
}
