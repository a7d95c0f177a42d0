//! Where a drain claims next. The relay's cursor is the walk along the table; stage 1's is its callers' requests.

use std::time::Duration;

use crate::event::{Event, Tally};
use crate::outbox::{Batch, ClaimScope};
use crate::policy::Settlement;

use super::key_queues::KeysLeft;

pub(super) trait Cursor {
    /// A drain begins.
    fn begin(&mut self);

    /// Where to claim up to `rows_max` events; none if there is no such place now. `busy` are the keys in flight.
    fn next(
        &mut self,
        beat: Duration,
        rows_max: usize,
        in_flight: bool,
        busy: Vec<String>,
    ) -> Option<ClaimScope>;

    /// What the claim there brought.
    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration);

    /// The claim there failed, and is to be tried again.
    fn claim_failed(&mut self, scope: ClaimScope);

    /// What becomes of an event. It is not written yet.
    fn decided(&mut self, _event: &Event, _settlement: &Settlement) {}

    /// A claim is committed.
    fn settled(&mut self, left: KeysLeft, tally: &Tally);

    /// Whether nothing is left to claim. Only meaningful while nothing is in flight.
    fn is_over(&self) -> bool;
}
