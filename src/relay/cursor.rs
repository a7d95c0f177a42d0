//! A cursor chooses the part of the table in which a drain claims next. The relay's cursor searches the table for due
//! events (`walk.rs`). The cursor of `Stage1` picks the events that the application has asked for (`host/requests.rs`).

use std::collections::HashSet;
use std::time::Duration;

use crate::event::{Event, Tally};
use crate::outbox::claim::{Batch, ClaimScope};
use crate::policy::Settlement;

use super::key_queues::KeysLeft;

pub(super) trait Cursor {
    /// Prepares the cursor for a new drain.
    fn begin(&mut self);

    /// Asks for a search of the whole table after the running one, because events that were paused are needed now.
    fn revisit(&mut self) {}

    /// Makes the next drain begin at the table's first row, because this drain has ended early and left events behind.
    fn rewind(&mut self) {}

    /// Returns the scope for a claim of up to `rows_max` events, or `None` if there is nowhere to look now. `busy_keys`
    /// lists the ordering keys of the open claims.
    fn next(&mut self, rows_max: usize, busy_keys: &dyn Fn() -> HashSet<String>) -> Option<ClaimScope>;

    /// Informs the cursor of the rows that a claim in `scope` found, and of how long its query took.
    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration);

    /// Informs the cursor that the claim in `scope` failed or was abandoned, so that `next` can return that part of the
    /// table again.
    fn claim_failed(&mut self, scope: ClaimScope);

    /// Informs the cursor of one event's outcome, before that outcome is written to the table.
    fn decided(&mut self, _event: &Event, _settlement: &Settlement) {}

    /// Informs the cursor that an event stays in the table, because its destination is paused.
    fn paused(&mut self, _event: &Event) {}

    /// Informs the cursor that a claim has committed. `left` says which of the claim's ordering keys have more events
    /// or are blocked, and `tally` counts the claim's outcomes.
    fn settled(&mut self, left: KeysLeft, tally: &Tally);

    /// Returns whether nothing is left to claim. The answer is only reliable while no claim is open.
    fn is_over(&self) -> bool;
}
