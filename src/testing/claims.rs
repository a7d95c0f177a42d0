//! Lets a test take one claim, as a relay does, without sending anything.

use std::time::Instant;

use crate::config::Settings;
use crate::error::Result;
use crate::outbox::claim::{ClaimRequest, ClaimScope, Expected, NotClaimedReason, SPAN_MAX, ScanKind};
use crate::outbox::store::ClaimResult;
use crate::outbox::{self, claimer};

/// Takes claims on one table, and keeps its database sessions between them.
pub struct Claimer(pub(super) claimer::Claimer);

impl Claimer {
    /// Makes a claimer, which connects at its first claim.
    pub fn with(settings: &Settings) -> Self {
        Self(claimer::Claimer::with(settings))
    }
}

/// The part of the table in which a claim looks for due events.
#[derive(Debug, Clone)]
pub enum Scope {
    /// The rows with a higher id than this, in id order. A scan that begins after 0 is a new one.
    After(i64),
    /// The next events of these ordering keys.
    Keys(Vec<String>),
    /// The events with these event ids.
    Events(Vec<String>),
}

/// The result of a claim. Its rows stay locked until it is settled or dropped.
#[derive(Debug)]
pub struct Claim {
    /// The claim's transaction, unless the claim took no event.
    pub(super) open: Option<outbox::claim::Claim>,
    /// The row ids of the claimed events, in ascending order.
    pub ids: Vec<i64>,
    /// The claimed events that have an ordering key, grouped by key.
    pub chains: Vec<Chain>,
    /// The ordering keys whose first event is locked, not yet due, or DEAD.
    pub blocked_keys: Vec<String>,
    /// The requested event ids that no event has.
    pub not_found: Vec<String>,
    /// The id of the last row that the claim looked at, if a limit stopped it before the end of the table.
    pub more_after: Option<i64>,
}

/// The claimed events of one ordering key.
#[derive(Debug)]
pub struct Chain {
    /// The ordering key.
    pub key: String,
    /// The row ids, in ascending order.
    pub ids: Vec<i64>,
    /// True if the key has further unfinished or DEAD events.
    pub more: bool,
}

/// Claims the due events in `scope`, up to `batch_rows` and `batch_bytes`.
///
/// # Errors
/// The database cannot be reached, or rejects the claim.
pub fn claim(Claimer(claimer): &mut Claimer, scope: &Scope) -> Result<Claim> {
    let batch_rows = claimer.outbox.config.batch_rows;
    let scope = match scope.clone() {
        Scope::After(after) => ClaimScope::Span {
            scan: ScanKind::Pass,
            after,
            rows: SPAN_MAX.max(batch_rows),
            is_first: after == 0,
            expected: Expected::Unknown,
        },
        Scope::Keys(keys) => ClaimScope::Keys(keys),
        Scope::Events(event_ids) => ClaimScope::Events(event_ids),
    };
    let ClaimResult { claim, batch } = claimer.claim(ClaimRequest::new(scope, batch_rows, Instant::now()))?;

    let chains = batch.chains.into_iter();
    let not_found = batch.left.into_iter().filter(|event| event.reason == NotClaimedReason::NotFound);
    Ok(Claim {
        open: claim,
        ids: batch.events.iter().map(|row| row.event.id).collect(),
        chains: chains.map(|chain| Chain { key: chain.key, ids: chain.ids, more: chain.more }).collect(),
        blocked_keys: batch.blocked_keys,
        not_found: not_found.map(|event| event.event_id).collect(),
        more_after: batch.more_after,
    })
}
