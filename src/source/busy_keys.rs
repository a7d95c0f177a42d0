//! Finds the ordering keys that use up the drain's room, so that the mover can go past them.
//!
//! The events of one key are published one at a time. So an import of one account can keep thousands of events waiting
//! for minutes, while the drain is nearly idle. The mover then leaves the further rows of that key in the source, and
//! moves the rows of other keys.

use std::time::{Duration, Instant};

use super::fault::Tried;
use super::flow::Flow;
use super::transaction::{self, Access};
use crate::clock::Throttle;
use crate::error::Result;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Run, bigint, session, source, values};

/// A key is busy if at least this many of its events wait in the outbox.
const BUSY_MIN: usize = 1000;

/// At most this many events are counted, which bounds the query and the events that busy keys can add to the outbox.
const COUNTED_MAX: usize = 100_000;

/// Listing the rows of other keys reads all pending rows of the busy ones, so it gets about a tenth of the time.
const THROTTLE: Throttle = Throttle::new(10, Duration::from_secs(1));

pub(super) struct BusyKeys {
    throttle: Throttle,
    /// This is set while turns leave busy keys out.
    left_out_since: Option<Instant>,
}

impl Default for BusyKeys {
    fn default() -> Self {
        Self { throttle: THROTTLE, left_out_since: None }
    }
}

impl BusyKeys {
    /// Returns the hashes of the keys that the next turns should leave out, and makes `flow` ignore their waiting events.
    /// There are no such keys while the drain has room.
    pub(super) fn leave_out(&mut self, pooled: &mut PooledSession, flow: &Flow) -> Result<Vec<i64>> {
        if flow.has_room() || !self.throttle.is_due() {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let found = find(pooled, flow.unsettled().min(COUNTED_MAX));
        self.throttle.ran(began.elapsed());
        // If the outbox is locked, for example, the next turn reports that.
        let (hashes, events) = found.or_else(|fault| fault.outage().map(|_| (Vec::new(), 0)))?;
        flow.ignore(events);
        self.left_out_since = (!hashes.is_empty()).then_some(began);
        Ok(hashes)
    }

    /// Ends what [`BusyKeys::leave_out`] began. The turns since then have moved `rows` rows.
    pub(super) fn take_back(&mut self, flow: &Flow, rows: usize) {
        flow.ignore(0);
        if let Some(since) = self.left_out_since.take() {
            // The time of turns that moved many rows was well spent, and earns no long pause.
            self.throttle.ran(if rows < BUSY_MIN { since.elapsed() } else { Duration::ZERO });
        }
    }
}

/// Returns the hashes of the busy keys among the `newest` unfinished events, and how many of those events have such a key.
fn find(pooled: &mut PooledSession, newest: usize) -> Tried<(Vec<i64>, usize)> {
    let statement = pooled.statements.of(source::BUSY_KEYS);
    transaction::run(pooled, Access::Scan, move |client| {
        client.batch_execute(session::BY_INDEX)?;
        let row = client.row(&statement, values![newest = bigint(newest), busy_min = bigint(BUSY_MIN)])?;
        let events = usize::try_from(row.try_get::<_, i64>("events")?).unwrap_or_default();
        Ok((row.try_get("hashes")?, events))
    })
}
