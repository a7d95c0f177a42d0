//! Runs a relay's claims and settles on PostgreSQL, and remembers what one claim has learnt for the next. This file
//! does not decide the outcome of an event.
//!
//! A *claim* is a transaction that locks a batch of due events. No other relay can send these events while it is open.
//! If the relay dies, the server releases the locks at once. If the relay freezes or its host vanishes, the server's
//! timeouts release them. A *settle* writes the outcome of each event and commits the claim.

use std::time::Instant;

use super::Outbox;
use super::claim::{Claim, ClaimRequest, Estimates, Lease, claim_batch};
use super::inspect::{Announcement, Conditions, Meeting, Peers, meet_peers};
use super::lend::Task;
use super::operate::erase::Cue;
use super::settle::early::Attempts;
use super::settle::{self, LateConfirm, PendingConfirmsResult, SettleResult, Settling, write_confirms};
use super::store::{ClaimResult, Store};
use super::table::advice::quick_findings;
use crate::clock::Timed;
use crate::config::Settings;
use crate::error::Result;
use crate::message::secret::{SECRET, has_mark};
use crate::policy::Settlement;

/// The [`Store`] of a real relay.
pub(crate) struct Claimer {
    /// The relay's other work on the table goes through this handle too, so that all of it shares one pool.
    pub(crate) outbox: Outbox,
    estimates: Estimates,
    /// The attempts that the current drain must not repeat, although the table may show them as due.
    early_attempts: Vec<Attempts>,
    /// If this is true, the table is checked before the relay looks for other relays. The check then shares the
    /// transaction in which the new session has read the table's columns.
    pub(crate) inspects_first: bool,
    /// The moment at which that check has found no problem.
    pub(crate) found_sound: Option<Instant>,
}

impl Claimer {
    pub(crate) fn with(settings: &Settings) -> Self {
        Self {
            outbox: Outbox::with(settings),
            estimates: Estimates::new(),
            early_attempts: Vec::new(),
            inspects_first: false,
            found_sound: None,
        }
    }

    /// Takes a claim on the caller's thread, for a caller that need not stop waiting.
    pub(crate) fn claim(&mut self, request: ClaimRequest) -> Result<ClaimResult<Claim>> {
        claim_batch(&mut self.outbox, &mut self.estimates, request)
    }
}

/// Returns whether the quick checks find no problem of the table. A check that fails must not keep events from being
/// sent, so only a failure to open the session is an error.
///
/// A table whose ids can repeat is not checked here. That check reads the backlog, and could use up the run's time.
fn is_sound(outbox: &mut Outbox) -> Result<bool> {
    let has_loose_ids = outbox.with_session(|pooled| Ok(pooled.statements.capabilities.loose_ids))?;
    Ok(!has_loose_ids && quick_findings(outbox).is_ok_and(|findings| findings.is_empty()))
}

impl Store for Claimer {
    type Claim = Claim;
    type Claiming = Task<(Estimates, Result<ClaimResult<Claim>>)>;
    type Settling = Settling;

    fn has_session(&mut self) -> bool {
        self.outbox.pool.refresh();
        self.outbox.pool.has_idle()
    }

    fn begin_claim(&mut self, mut request: ClaimRequest) -> Self::Claiming {
        self.early_attempts.retain(|attempts| attempts.are_early_in(request.drain_began));
        request.excluded.rows.extend(self.early_attempts.iter().flat_map(|attempts| &attempts.rows));
        let mut estimates = self.estimates;
        self.outbox.lend_pool(move |outbox| {
            let claimed = claim_batch(outbox, &mut estimates, request);
            let mut events = claimed.iter().flat_map(|claimed| &claimed.batch.events);
            // The session may be older than the table's first secret event.
            if events.any(|event| has_mark(&event.headers, SECRET)) {
                outbox.pool.cues.give(Cue::Secrets);
            }
            Ok((estimates, claimed))
        })
    }

    fn wait_for_claim(
        &mut self,
        task: &mut Self::Claiming,
        until: Instant,
    ) -> Option<Result<ClaimResult<Claim>>> {
        let finished = self.outbox.take_back_pool(task, until)?;
        Some(finished.and_then(|(estimates, claimed)| {
            self.estimates = estimates;
            claimed
        }))
    }

    fn keep_alive(claim: &mut Claim) -> Result<Lease> {
        claim.keep_alive()
    }

    fn begin_settle(claim: Claim, settlements: Vec<(i64, Settlement)>) -> Settling {
        settle::begin(claim, settlements)
    }

    fn wait_for_settle(
        &mut self,
        task: &mut Settling,
        until: Instant,
    ) -> Option<Result<Timed<SettleResult>>> {
        let result = task.result.wait(until)?;
        if let Some(pooled) = task.pooled.take() {
            if result.is_ok() {
                self.outbox.pool.idle.push(pooled);
            }
        }
        self.early_attempts.extend(task.attempts.take());
        Some(result)
    }

    fn write_late(
        &mut self,
        due: Vec<LateConfirm>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<PendingConfirmsResult>> {
        self.outbox.lend_pool_and_wait(move |outbox| write_confirms(outbox, &due), is_cancelled)
    }

    fn meet_peers(
        &mut self,
        own: Announcement,
        conditions: Conditions,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<Meeting>> {
        let inspects_first = self.inspects_first;
        let work = move |outbox: &mut Outbox| {
            let is_sound = inspects_first && outbox.together(is_sound)?;
            Ok((is_sound, meet_peers(outbox, &own, &conditions)?))
        };
        let (is_sound, meeting) = match self.outbox.lend_pool_and_wait(work, is_cancelled)? {
            Ok(answers) => answers,
            Err(error) => return Some(Err(error)),
        };
        self.found_sound = is_sound.then(Instant::now);
        Some(Ok(meeting))
    }

    fn announce(&mut self, own: Announcement) {
        self.outbox.pool.announcement = Some(own);
    }

    fn withdraw(&mut self) {
        self.outbox.close_sessions();
    }

    fn take_peers(&mut self) -> Option<Peers> {
        self.outbox.pool.peers.take()
    }
}
