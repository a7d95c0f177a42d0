//! The public form of a claim, which hosts may rely on. The relay itself uses `Outbox::claim_batch`.

use std::time::{Duration, Instant};

use crate::error::Result;
use crate::event::{Event, Payload};
use crate::outbox::Outbox;

use super::batch::{Batch, Left, Scope, Wanted};
use super::lease::Claim;
use super::order::Chain;

/// What a claim saw.
#[derive(Debug)]
pub struct Look<C = Claim> {
    /// What it took, if anything.
    pub claimed: Option<Claimed<C>>,
    /// Keys whose first event is locked elsewhere, not due, or DEAD.
    pub barred: Vec<String>,
    /// Keys or event ids of the scope for which the bounds left no room.
    pub unasked: Vec<String>,
    /// Event ids of the scope that were not taken, and why.
    pub left: Vec<(String, Left)>,
    /// The last row that was looked at, if a bound stopped the claim before the table's end.
    pub more_after: Option<i64>,
}

/// What a claim took.
#[derive(Debug)]
pub struct Claimed<C = Claim> {
    /// The claim to settle.
    pub claim: C,
    /// Its events in `id` order. One that cannot be read has [`Payload::Missing`].
    pub events: Vec<(Event, Payload)>,
    /// The events that have a key. Those of one key are to be sent one after the other.
    pub chains: Vec<Chain>,
    /// The first row that is locked but may not be sent. Its key cannot go on until this claim ends.
    pub withheld: Option<i64>,
}

impl Outbox {
    /// Claims due events, up to `batch_rows` and `batch_bytes`. A single event over `batch_bytes` is claimed alone.
    /// Events that were tried within the last `drain_age` are left for the next drain.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    #[doc(hidden)]
    pub fn claim(&mut self, scope: &Scope, drain_age: Duration) -> Result<Look> {
        let began = Instant::now().checked_sub(drain_age).unwrap_or_else(Instant::now);
        let (claim, batch) = self.claim_batch(&Wanted::new(scope.clone(), self.claim.batch_rows, began))?;
        let Batch { events, chains, withheld, barred, unasked, left, more_after, .. } = batch;
        let claimed = claim.map(|claim| Claimed { claim, events, chains, withheld });
        Ok(Look { claimed, barred, unasked, left, more_after })
    }
}
