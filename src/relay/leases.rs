//! The table as a drain sees it: a wrapper that holds the open claims, and loses no confirm.
//!
//! **When a claim's session is lost**, the server frees its rows. The drain learns of it from `keep_alive` or `settle`, stops
//! sending, and hears out what is sent. The claim's confirms are then owed to the table (`owed.rs`), and are written on a new
//! session before anything else is claimed. Its other outcomes are dropped: without the lock a refusal might count twice.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock;
use crate::config::Retry;
use crate::confirm::Receipt;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Tally;
use crate::outbox::{Batch, LostClaim, Wanted, confirms};
use crate::policy::Settlement;
use crate::publisher::JobId;

use super::budget::Budget;
use super::owed::{ClaimedRows, Owed};
use super::report::Report;
use super::servers::Table;

/// Between two signs of life on a claim's session. A lost claim is noticed this soon.
const TOUCH: Duration = Duration::from_secs(1);

pub(super) struct Leases<T: Table> {
    pub(super) table: T,
    pub(super) owed: Owed,
    pub(super) budget: Budget,
    /// By number: the claim or why it was lost, and its rows.
    open: BTreeMap<u64, (Result<T::Claim>, ClaimedRows)>,
    last_number: u64,
}

impl<T: Table> Leases<T> {
    pub(super) fn new(table: T, retry: Retry) -> Self {
        Self {
            table,
            owed: Owed::new(retry),
            budget: Budget::default(),
            open: BTreeMap::new(),
            last_number: 0,
        }
    }

    /// Claims due events, but none whose outcome is owed. Returns the claim's number, if it took any.
    pub(super) fn claim(&mut self, mut wanted: Wanted) -> Result<(Option<u64>, Batch)> {
        wanted.passed_over = self.owed.passed_over(&mut self.table)?;
        let (claim, mut batch) = self.table.claim(&wanted)?;
        let Some(mut claim) = claim else { return Ok((None, batch)) };
        if self.open.values().any(|(_, rows)| rows.overlap(&batch)) {
            // We could lock these rows again, so an earlier claim is lost. Its flight may still be sending them.
            let _ = self.table.settle(claim, Vec::new());
            self.touch(Duration::ZERO)?;
            return Err(Error::new(
                Kind::Unavailable(Server::Database),
                "two claims have locked the same rows",
            ));
        }
        if self.budget.is_unproven() {
            T::probe(&mut claim)?;
        }
        self.owed.leave_out_confirmed(&mut batch);
        self.budget.claimed(batch.identities.len());
        self.last_number += 1;
        self.open.insert(self.last_number, (Ok(claim), ClaimedRows::of(&batch)));
        Ok((Some(self.last_number), batch))
    }

    /// Writes a claim's settlements and commits. What cannot be written is owed.
    pub(super) fn settle(
        &mut self,
        number: u64,
        settlements: Vec<(i64, Settlement)>,
        report: &mut Report,
    ) -> Result<Tally> {
        let Some((claim, rows)) = self.open.remove(&number) else { return Ok(Tally::default()) };
        let (claimed, began) = (settlements.len() as u64, clock::now());
        self.budget.ended(rows.len(), settlements.len());
        self.owed.expect_late(number, &rows, &settlements);
        let settled = match claim {
            Ok(claim) => self.table.settle(claim, settlements),
            Err(error) => Err(LostClaim { error, confirmed: confirms(&settlements) }),
        };
        let settled = settled.map_err(|lost| self.owed.lost(&rows, lost))?;
        let tally = Tally { claimed, ..settled.tally };
        self.budget.written(&tally);
        report.settled(&tally, &settled.refused, began);
        self.owed.settled(&rows, settled).map(|()| tally)
    }

    /// Keeps the server from ending the open claims. Fails as long as one of them is lost.
    pub(super) fn keep_alive(&mut self) -> Result<()> {
        self.touch(TOUCH)
    }

    fn touch(&mut self, after: Duration) -> Result<()> {
        for (claim, _) in self.open.values_mut() {
            if let Ok(Err(error)) = claim.as_mut().map(|claim| T::touch(claim, after)) {
                *claim = Err(error);
            }
        }
        self.open.values().find_map(|(claim, _)| claim.as_ref().err().cloned()).map_or(Ok(()), Err)
    }

    /// Takes a confirm that came after the wait for it was given up.
    pub(super) fn confirmed_late(&mut self, job: JobId, receipt: Receipt) {
        self.owed.confirmed_late(job, receipt, self.open.get(&job.claim).map(|(_, rows)| rows));
    }

    pub(super) fn drop_claims(&mut self) {
        std::mem::take(&mut self.open).into_values().for_each(|(_, rows)| self.budget.ended(rows.len(), 0));
    }
}
