//! All that a drain asks of the database. It is a trait so that the simulation can put a model in its place. No method
//! waits for longer than its caller says.

use std::time::{Duration, Instant};

use crate::error::Result;
use crate::policy::Settlement;

use super::inspect::Peer;
use super::pool::Task;
use super::settle::{self, Settling, late};
use super::{Batch, Claim, ClaimRequest, Late, LateConfirm, Lease, Outbox, Settled};

/// A claim, if any events were due, and what it brought.
pub(crate) type ClaimResult<C> = (Option<C>, Batch);

pub(crate) trait Store {
    /// Dropped, it frees its rows.
    type Claim;
    type Claiming;
    type Settling;

    /// Whether a claim could begin without opening a session first.
    fn has_session(&mut self) -> bool;

    fn begin_claim(&mut self, request: ClaimRequest) -> Self::Claiming;

    /// The claim, if it is taken by `until`.
    fn claimed(
        &mut self,
        task: &mut Self::Claiming,
        until: Instant,
    ) -> Option<Result<ClaimResult<Self::Claim>>>;

    /// Keeps the server from ending a claim. Fails if it is lost.
    fn keep_alive(claim: &mut Self::Claim) -> Result<Lease>;

    fn begin_settle(claim: Self::Claim, settlements: Vec<(i64, Settlement)>) -> Self::Settling;

    /// A settle's result and duration, if it has ended by `until`. After an error nobody knows whether it was committed.
    fn settled(&mut self, task: &mut Self::Settling, until: Instant) -> Option<Result<(Settled, Duration)>>;

    /// Writes confirms without a claim, and waits for that unless `gives_up`.
    fn write_late(&mut self, due: Vec<LateConfirm>, gives_up: &dyn Fn() -> bool) -> Option<Result<Late>>;

    /// What new sessions show to other relays from now on.
    fn show_to_peers(&mut self, _facts: Vec<String>) {}

    /// The other relays, if a session has looked since the last call.
    fn peers(&mut self) -> Option<Vec<Peer>>;
}

impl Store for Outbox {
    type Claim = Claim;
    type Claiming = Task<ClaimResult<Claim>>;
    type Settling = Settling;

    fn has_session(&mut self) -> bool {
        self.pool.has_session()
    }

    fn begin_claim(&mut self, request: ClaimRequest) -> Self::Claiming {
        self.start(|outbox| outbox.claim_batch(request))
    }

    fn claimed(&mut self, task: &mut Self::Claiming, until: Instant) -> Option<Result<ClaimResult<Claim>>> {
        self.finished(task, until)
    }

    fn keep_alive(claim: &mut Claim) -> Result<Lease> {
        claim.keep_alive()
    }

    fn begin_settle(claim: Claim, settlements: Vec<(i64, Settlement)>) -> Settling {
        settle::begin(claim, settlements)
    }

    fn settled(&mut self, task: &mut Settling, until: Instant) -> Option<Result<(Settled, Duration)>> {
        let result = task.result.wait(until)?;
        self.pool.idle.extend(task.pooled.take().filter(|_| result.is_ok()));
        Some(result)
    }

    fn write_late(&mut self, due: Vec<LateConfirm>, gives_up: &dyn Fn() -> bool) -> Option<Result<Late>> {
        self.interruptible(move |outbox| late::write_confirms(outbox, &due), gives_up)
    }

    fn show_to_peers(&mut self, facts: Vec<String>) {
        self.pool.facts = facts;
    }

    fn peers(&mut self) -> Option<Vec<Peer>> {
        self.pool.peers.take()
    }
}
