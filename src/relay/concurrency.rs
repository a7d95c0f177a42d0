//! Decides how many claims a drain keeps open at once. Each open claim has a database session of its own. This file
//! does no I/O.

use crate::outbox::store::Store;

use super::open_claim::OpenClaim;

/// A relay never has more open claims than this, which also bounds the duplicates after a crash.
///
/// The duplicates after a fault of the broker depend on the channels' windows instead. With the default settings, these
/// are the most duplicates:
///
/// | fault | messages that are sent again | near the broker | far from it |
/// |---|---|---|---|
/// | a lost connection | the windows of all workers | 512 | 4,000 |
/// | a lost connection while suspects are being resent | half a window more | 640 | 5,000 |
/// | a message that closes its channel | two windows | 512 | 4,000 |
pub(super) const CLAIMS_MAX: usize = 4;

/// Two claims with plenty of events to send keep the channel workers busy, so the drain normally opens no further one.
/// Claims whose events mostly wait for their ordering key do not count.
const FULL_RATE_CLAIMS_MAX: usize = 2;

/// A claim is considered too slow to keep the workers busy if fewer than this many of its events are sent or ready to
/// be sent, while others wait for an earlier event of their ordering key.
const FULL_RATE_EVENTS_MIN: usize = 64;

/// The kind of drain that the caller wants. The mode affects how many claims are open at once, and how large they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainMode {
    /// The relay publishes all due events.
    Poll,
    /// The relay publishes all due events, while one of its database sessions is moving rows from a source.
    PollWhileMoving,
    /// `Stage1` publishes the events that the application names, and those that hold them back. Its claims may take
    /// `batch_rows` rows from the start, whereas a polling relay begins with small claims.
    OnRequest,
}

impl DrainMode {
    pub(super) fn claims_max(self) -> usize {
        if self == Self::PollWhileMoving { CLAIMS_MAX - 1 } else { CLAIMS_MAX }
    }
}

/// Returns whether the next claim should wait and reuse the database session of an open claim. A commit frees its
/// session sooner than a new one could be opened, and a connection pooler may have no other session to give.
pub(super) fn should_wait_for_session<T: Store>(
    claims: &[OpenClaim<T>],
    mode: DrainMode,
    table: &mut T,
) -> bool {
    let is_committing = claims.iter().any(OpenClaim::is_committing);
    if mode == DrainMode::OnRequest {
        return is_committing;
    }
    // If the relay's very first claim took all due events, wait for its session. A process that publishes a few events
    // and exits then needs only one database session.
    let first_claim_took_all = claims.iter().any(|claim| claim.number == 1 && !claim.timing.was_full);
    (is_committing || first_claim_took_all) && !table.has_session()
}

/// Returns whether another claim of `batch_bytes` would exceed the memory that is meant for all claims. Only events
/// that are larger than `batch_bytes` can cause this. A committing claim counts too, because a further claim needs
/// another session, and each session keeps the buffer of its largest row.
///
/// A second claim is always allowed, so that one large event cannot hold up all others.
pub(super) fn is_memory_full<T: Store>(claims: &[OpenClaim<T>], batch_bytes: usize) -> bool {
    let bytes: usize = claims.iter().map(|claim| claim.rows.payload_bytes).sum();
    claims.len() > 1 && bytes > batch_bytes.saturating_mul(CLAIMS_MAX - 1)
}

/// Returns whether the open claims give the channel workers enough to do, so that a further claim would only wait.
pub(super) fn are_workers_busy<T: Store>(claims: &[OpenClaim<T>], have_windows_grown: bool) -> bool {
    let publishes_at_full_rate = |claim: &&OpenClaim<T>| {
        claim.is_publishing() && (claim.undecided() >= FULL_RATE_EVENTS_MIN || claim.key_queues.is_empty())
    };
    // For a distant broker, the publisher allows more unconfirmed messages, so two whole claims can be in flight at
    // once. A third claim is then needed, to have messages ready while the next claim's query runs.
    let claims_max = FULL_RATE_CLAIMS_MAX + usize::from(have_windows_grown);
    claims.iter().filter(publishes_at_full_rate).count() >= claims_max
}
