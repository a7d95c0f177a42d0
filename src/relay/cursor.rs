//! Where a drain claims next. The relay's cursor is the walk along the table; stage 1's is its callers' requests.

use std::time::Duration;

use crate::event::{Event, Tally};
use crate::outbox::{Area, Batch};
use crate::policy::Settlement;

use super::followers::Leftover;

pub(super) trait Cursor {
    /// A drain begins.
    fn begin(&mut self);

    /// Where to claim up to `rows_max` events; none if there is no such place now. `busy` are the keys in flight.
    fn next(&mut self, beat: Duration, rows_max: usize, in_flight: bool, busy: Vec<String>) -> Option<Area>;

    /// What the claim there brought.
    fn saw(&mut self, area: &Area, batch: &Batch, took: Duration);

    /// The claim there failed, and is to be tried again.
    fn missed(&mut self, area: Area);

    /// What becomes of an event. It is not written yet.
    fn decided(&mut self, _event: &Event, _settlement: &Settlement) {}

    /// A claim is committed.
    fn settled(&mut self, left: Leftover, tally: &Tally);

    /// Whether nothing is left to claim. Only meaningful while nothing is in flight.
    fn is_over(&self) -> bool;
}
