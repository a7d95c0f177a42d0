//! A cursor tells a drain where to claim next. The relay's cursor walks along the table (`walk`), and the cursor of stage
//! 1 follows its callers' requests (`host/requests.rs`).

use std::time::Duration;

use crate::event::{Event, Tally};
use crate::outbox::{Batch, ClaimScope};
use crate::policy::Settlement;

use super::key_queues::KeysLeft;

pub(super) trait Cursor {
    /// Prepares the cursor for a new drain.
    fn begin(&mut self);

    /// Returns the scope for a claim of up to `rows_max` events, or `None` if there is nowhere to look now. `busy_keys`
    /// are the ordering keys of the open claims.
    fn next(
        &mut self,
        interval: Duration,
        rows_max: usize,
        has_open_claims: bool,
        busy_keys: Vec<String>,
    ) -> Option<ClaimScope>;

    /// Takes the result of the claim in `scope`, and the time that the claim took.
    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration);

    /// Takes back a scope whose claim failed or was abandoned, so that the scope is offered again.
    fn claim_failed(&mut self, scope: ClaimScope);

    /// Takes the decision on one event, before that decision is written to the table.
    fn decided(&mut self, _event: &Event, _settlement: &Settlement) {}

    /// Takes the keys and the counts of a claim that has been committed.
    fn settled(&mut self, left: KeysLeft, tally: &Tally);

    /// Returns whether nothing is left to claim. The answer is only reliable while no claim is open.
    fn is_over(&self) -> bool;
}
