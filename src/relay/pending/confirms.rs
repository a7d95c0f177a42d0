//! The confirms that are not in the table yet. Each is kept until it is written, and counted once. No I/O.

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
pub(in crate::relay) struct Confirms {
    /// By row.
    pub(super) kept: BTreeMap<i64, (LateConfirm, Debt)>,
    /// Events that were settled as unconfirmed. Their confirm may still come.
    expected: BTreeMap<JobId, Version>,
    /// Confirms that this run first counted as unwritten, and then wrote.
    pub(super) recovered: u64,
}

/// Why a confirm is owed. That decides when it is tried, and how it is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Debt {
    /// Its claim had ended. No tally has counted it.
    ClaimEnded,
    /// Someone else had locked its row.
    RowLocked,
    Refused,
    /// Refused, and counted as unwritten by this run.
    RefusedInThisRun,
}

impl Confirms {
    pub(crate) fn len(&self) -> usize {
        self.kept.len()
    }

    /// Those that the table has refused before, or the others.
    pub(super) fn those(&self, refused: bool) -> impl Iterator<Item = &LateConfirm> {
        self.kept.values().filter(move |(_, debt)| (*debt >= Debt::Refused) == refused).map(|(it, _)| it)
    }

    /// Notes which events a claim leaves unconfirmed.
    pub(crate) fn expect_late(&mut self, claim: u64, rows: &ClaimedRows, settlements: &[(i64, Settlement)]) {
        for (row, _) in settlements.iter().filter(|(_, it)| matches!(it, Settlement::Unconfirmed { .. })) {
            self.expected.extend(rows.versions.get(row).map(|it| (JobId { claim, row: *row }, it.clone())));
        }
    }

    /// Forgets the expected confirms, once the connection can deliver none of them.
    pub(crate) fn expect_no_more(&mut self) {
        self.expected.clear();
    }

    /// Keeps a confirm that came late. `open` are the rows of its claim, if that is not settled yet.
    pub(crate) fn keep_late(&mut self, job: JobId, receipt: Receipt, open: Option<&ClaimedRows>) {
        if let Some(version) = self.expected.remove(&job).or_else(|| open?.versions.get(&job.row).cloned()) {
            self.keep(LateConfirm { row: job.row, receipt, version, since: clock::now() }, Debt::ClaimEnded);
        }
    }

    /// Keeps the confirms of a lost claim.
    pub(crate) fn keep_all_of(&mut self, rows: &ClaimedRows) {
        for (row, receipt) in &rows.confirms {
            self.keep_of(rows, *row, receipt.clone(), Debt::ClaimEnded);
        }
    }

    pub(super) fn keep_of(&mut self, rows: &ClaimedRows, row: i64, receipt: Receipt, debt: Debt) {
        let Some(version) = rows.versions.get(&row).cloned() else { return };
        // A refused row was locked by us until just now.
        let since = if debt >= Debt::Refused { clock::now() } else { rows.locked_at };
        self.keep(LateConfirm { row, receipt, version, since }, debt);
    }

    fn keep(&mut self, mut new: LateConfirm, mut debt: Debt) {
        let before = self.kept.remove(&new.row);
        if let Some((old, old_debt)) = before.filter(|(it, _)| it.version.identity == new.version.identity) {
            (debt, new.since) = (debt.max(old_debt), new.since.max(old.since));
            new.version.retried = new.version.retried.or(old.version.retried);
        }
        self.kept.insert(new.row, (new, debt));
    }

    /// Forgets the confirms that need no more writing. Returns what no tally has counted yet.
    pub(super) fn tried(&mut self, tried: &[LateConfirm], late: &Late) -> Tally {
        let mut tally = Tally::default();
        for (_, debt) in late.written.iter().filter_map(|row| self.kept.get(row)) {
            tally.published += 1;
            tally.claimed += u64::from(*debt == Debt::ClaimEnded);
            self.recovered += u64::from(*debt == Debt::RefusedInThisRun);
        }
        let open: HashSet<&i64> = late.open.iter().collect();
        for done in tried.iter().filter(|it| !open.contains(&it.row)) {
            self.kept.remove(&done.row);
        }
        for refused in &late.refused {
            let Some((_, debt)) = self.kept.get_mut(&refused.row) else { continue };
            if *debt == Debt::ClaimEnded {
                tally += Tally { claimed: 1, unwritten: 1, ..Tally::default() };
                *debt = Debt::RefusedInThisRun;
            }
            *debt = (*debt).max(Debt::Refused);
        }
        tally
    }

    /// Begins a run: several ticks with one tally.
    pub(crate) fn begin_run(&mut self) {
        self.kept.values_mut().for_each(|(_, debt)| *debt = (*debt).min(Debt::Refused));
        self.recovered = 0;
    }

    /// The run's tally, in which nothing counts as unwritten that was written in the end.
    pub(crate) fn end_run(&self, total: Tally) -> Tally {
        Tally { unwritten: total.unwritten.saturating_sub(self.recovered), ..total }
    }
}
