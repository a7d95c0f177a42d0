//! The rules for how many claims a drain keeps open at once. Each open claim has a database session of its own. No I/O.

use crate::outbox::Store;

use super::open_claim::OpenClaim;

/// A relay never has more open claims than this, which also bounds the duplicates after a crash.
pub(super) const CLAIMS_MAX: usize = 4;

/// This many claims that publish at full rate keep the channel workers busy.
const FULL_RATE_CLAIMS_MAX: usize = 2;

/// A claim publishes below full rate if it has fewer events in flight than this, while others wait for their key.
const FULL_RATE_EVENTS_MIN: usize = 64;

/// The circumstances of a drain, which its caller chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainMode {
    /// The relay publishes all due events.
    Poll,
    /// The relay publishes all due events, while one of its database sessions is moving rows from a source.
    PollWhileMoving,
    /// Stage 1 publishes only the events that its callers name. It claims them at full size from the start.
    OnRequest,
}

impl DrainMode {
    pub(super) fn claims_max(self) -> usize {
        if self == Self::PollWhileMoving { CLAIMS_MAX - 1 } else { CLAIMS_MAX }
    }
}

/// Returns whether the next claim should wait for the session of an open claim. A commit frees its session sooner than a
/// new session could be opened, and a connection pooler may have no other session to give.
pub(super) fn should_wait_for_session<T: Store>(
    claims: &[OpenClaim<T>],
    mode: DrainMode,
    table: &mut T,
) -> bool {
    let is_committing = claims.iter().any(OpenClaim::is_committing);
    if mode == DrainMode::OnRequest {
        return is_committing;
    }
    // A short run, whose first claim took all due events, then never opens a second session.
    let first_claim_took_all = claims.iter().any(|claim| claim.number == 1 && !claim.timing.was_full);
    (is_committing || first_claim_took_all) && !table.has_session()
}

/// Returns whether the open claims give the channel workers enough to do, so that a further claim would only wait.
pub(super) fn are_workers_busy<T: Store>(claims: &[OpenClaim<T>], have_windows_grown: bool) -> bool {
    let publishes_at_full_rate = |claim: &&OpenClaim<T>| {
        claim.is_publishing() && (claim.in_flight() >= FULL_RATE_EVENTS_MIN || claim.key_queues.is_empty())
    };
    // Windows that have grown hold two whole claims. A third claim refills them while the next one is being taken.
    let claims_max = FULL_RATE_CLAIMS_MAX + usize::from(have_windows_grown);
    claims.iter().filter(publishes_at_full_rate).count() >= claims_max
}
