//! The interface through which a drain uses the database. It is a trait so that the simulation can replace PostgreSQL
//! with a model. No method may wait for longer than its caller allows.

use std::time::Instant;

use crate::clock::Timed;
use crate::error::Result;
use crate::policy::Settlement;

use super::claim::{Batch, ClaimRequest, Lease};
use super::inspect::{Announcement, Conditions, Meeting, Peers};
use super::settle::{LateConfirm, PendingConfirmsResult, SettleResult};

/// The result of claiming.
pub(crate) struct ClaimResult<C> {
    /// The open claim, or `None` if no event was taken.
    pub(crate) claim: Option<C>,
    pub(crate) batch: Batch,
}

/// The database operations of a drain. Claims and settles run in the background: one method starts each, and another
/// polls it.
pub(crate) trait Store {
    /// An open claim. Dropping the claim releases its rows.
    type Claim;
    /// A claim that is still being taken.
    type Claiming;
    /// A settle that is still running.
    type Settling;

    /// Returns true if an idle session is available, so that a claim could begin without connecting first.
    fn has_session(&mut self) -> bool;

    /// Starts taking a claim, and returns without waiting for it.
    fn begin_claim(&mut self, request: ClaimRequest) -> Self::Claiming;

    /// Waits until `until` for a claim that was started. Returns `None` if the claim is still being taken.
    fn wait_for_claim(
        &mut self,
        task: &mut Self::Claiming,
        until: Instant,
    ) -> Option<Result<ClaimResult<Self::Claim>>>;

    /// Keeps the server from ending the claim's transaction for being idle, and returns whether the claim is known to
    /// still hold its row locks. Fails if the claim is lost.
    fn keep_alive(claim: &mut Self::Claim) -> Result<Lease>;

    /// Starts writing the claim's outcomes and committing, and returns without waiting.
    fn begin_settle(claim: Self::Claim, settlements: Vec<(i64, Settlement)>) -> Self::Settling;

    /// Waits until `until` for a settle, and returns its result and duration, or `None` if it is still running. After
    /// an error it is unknown whether the settle has committed.
    fn wait_for_settle(
        &mut self,
        task: &mut Self::Settling,
        until: Instant,
    ) -> Option<Result<Timed<SettleResult>>>;

    /// Writes the confirms that could not be written during their claim, which marks their events as published, and
    /// waits for the result. `is_cancelled` is called regularly during the wait; if it returns true, this method stops
    /// waiting and returns `None`.
    fn write_late(
        &mut self,
        due: Vec<LateConfirm>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<PendingConfirmsResult>>;

    /// Announces that this relay works, if no other relay is an obstacle, and waits for the result as `write_late`
    /// does.
    fn meet_peers(
        &mut self,
        _own: Announcement,
        _conditions: Conditions,
        _is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Result<Meeting>> {
        None
    }

    /// Sets the values that each new database session of a working relay makes visible to other relays.
    fn announce(&mut self, _own: Announcement) {}

    /// Makes this relay invisible to other relays.
    fn withdraw(&mut self) {}

    /// Returns the other relays that work on the same table. Only a newly opened session looks for them, so the result
    /// is `None` if no session has looked since the last call.
    fn take_peers(&mut self) -> Option<Peers>;
}
