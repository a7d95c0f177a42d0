//! The table as a drain sees it: a wrapper that holds the open claims, and loses no confirm.
//!
//! **When a claim's session is lost**, the server frees its rows. The drain learns of it from `keep_alive` or `settled`, stops
//! sending, and hears out what is sent. The claim's confirms are then owed to the table (`owed.rs`), and are written on a new
//! session before anything else is claimed. Its other outcomes are dropped: without the lock a refusal might count twice.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::config::Settings;
use crate::confirm::Receipt;
use crate::error::{Error, Result};
use crate::event::Tally;
use crate::outbox::{ClaimRequest, ClaimResult, ClaimScope, Lease, Store};
use crate::policy::Settlement;
use crate::publisher::JobId;

use super::budget::Budget;
use super::claimed::ClaimedRows;
use super::owed::Owed;
use super::report::Report;

pub(super) struct Leases<T: Store> {
    pub(super) table: T,
    pub(super) owed: Owed,
    pub(super) budget: Budget,
    /// The claims by their numbers. Each stays here until the result of its commit is known.
    open: BTreeMap<u64, (ClaimState<T>, ClaimedRows)>,
    last_number: u64,
}

enum ClaimState<T: Store> {
    Held(T::Claim),
    Settling(T::Settling),
    Lost(Error),
}

impl<T: Store> Leases<T> {
    pub(super) fn new(table: T, config: &Settings) -> Self {
        let (owed, budget) = (Owed::new(config), Budget::new(config));
        Self { table, owed, budget, open: BTreeMap::new(), last_number: 0 }
    }

    /// Begins to claim due events, but none whose outcome is owed.
    pub(super) fn begin_claim(&mut self, mut request: ClaimRequest) -> Result<T::Claiming> {
        self.owed.within_bounds()?;
        (request.excluded, request.write_probe) = (self.owed.excluded(), self.owed.write_probe());
        // An open claim may have lost its locks without our knowing yet. Its rows must not be sent twice.
        request.excluded.rows.extend(self.open.values().flat_map(|(_, rows)| rows.within(&request.scope)));
        Ok(self.table.begin_claim(request))
    }

    /// Holds the claim that was taken, and gives it its number.
    pub(super) fn hold(
        &mut self,
        taken: ClaimResult<T::Claim>,
        scope: &ClaimScope,
        began: Instant,
    ) -> ClaimResult<u64> {
        let (claim, mut batch) = taken;
        self.owed.forget(&batch.stale);
        let Some(claim) = claim else { return (None, batch) };
        let rows = ClaimedRows::of(&batch, began);
        if let ClaimScope::Events(_) = scope {
            self.owed.leave_out_sent(&mut batch, |row| {
                self.open.values().any(|(_, rows)| rows.versions.contains_key(&row))
            });
        }
        self.budget.claimed(rows.versions.len());
        self.last_number += 1;
        self.open.insert(self.last_number, (ClaimState::Held(claim), rows));
        (Some(self.last_number), batch)
    }

    /// Whether the relay's first claim is open, and took all that was due.
    pub(super) fn first_took_all(&self) -> bool {
        self.open.get(&1).is_some_and(|(_, rows)| !rows.pace.was_full)
    }

    /// Begins to write a claim's settlements, and does not wait for it.
    pub(super) fn begin_settle(&mut self, number: u64, settlements: Vec<(i64, Settlement)>) {
        let Some((mut lease, mut rows)) = self.open.remove(&number) else { return };
        rows.settling(&settlements);
        self.owed.confirms.expect_late(number, &rows, &settlements);
        if let ClaimState::Held(claim) = lease {
            lease = ClaimState::Settling(T::begin_settle(claim, settlements));
        }
        self.open.insert(number, (lease, rows));
    }

    /// The result of a claim's settle, if it is known by `until`. What was not written is owed from then on.
    pub(super) fn settled(
        &mut self,
        claim: u64,
        until: Instant,
        report: &mut Report,
    ) -> Option<Result<Tally>> {
        let result = match &mut self.open.get_mut(&claim)?.0 {
            ClaimState::Held(_) => return None,
            ClaimState::Settling(settling) => self.table.settled(settling, until)?,
            ClaimState::Lost(error) => Err(error.clone()),
        };
        let (_, rows) = self.open.remove(&claim)?;
        self.budget.ended(rows.versions.len(), rows.decided);
        let result = result.inspect_err(|_| self.owed.confirms.keep_all_of(&rows));
        Some(result.and_then(|(settled, took)| {
            let tally = Tally { claimed: rows.decided as u64, ..settled.tally };
            self.budget.written(&tally, rows.pace, took);
            report.settled(&tally, &settled.refused, took);
            self.owed.settled(&rows, settled).map(|()| tally)
        }))
    }

    /// Keeps the server from ending a claim. Fails when it finds it lost.
    pub(super) fn keep_alive(&mut self, number: u64) -> Result<Lease> {
        let Some((lease, _)) = self.open.get_mut(&number) else { return Ok(Lease::InDoubt) };
        let ClaimState::Held(claim) = lease else { return Ok(Lease::InDoubt) };
        T::keep_alive(claim).inspect_err(|error| *lease = ClaimState::Lost(error.clone()))
    }

    /// Takes a confirm that came after the wait for it was given up.
    pub(super) fn confirmed_late(&mut self, job: JobId, receipt: Receipt) {
        self.owed.confirms.keep_late(job, receipt, self.open.get(&job.claim).map(|(_, rows)| rows));
    }

    pub(super) fn drop_claims(&mut self) {
        std::mem::take(&mut self.open)
            .into_values()
            .for_each(|(_, rows)| self.budget.ended(rows.versions.len(), 0));
    }
}
