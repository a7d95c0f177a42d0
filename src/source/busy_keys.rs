//! Finds the *busy* ordering keys, which have so many events waiting in the outbox that the mover would have to pause.
//!
//! The events of one key are published one at a time. So an import of one account can keep thousands of events waiting
//! for minutes, while the drain is nearly idle. The mover then leaves the further rows of that key in the source, and
//! moves the rows of other keys.

use std::time::{Duration, Instant};

use super::fault::SourceResult;
use super::flow::Flow;
use super::transaction::{self, Access};
use crate::clock::Throttle;
use crate::error::Result;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, bigint, session, source, values};

/// A key is busy if at least this many of its events wait in the outbox.
const BUSY_MIN: usize = 1000;

/// The search for busy keys counts at most this many events. That limits the cost of the query, and also the number of
/// events that busy keys can add to the outbox.
const COUNTED_MAX: usize = 100_000;

/// To list the rows of other keys, the server must read past all pending rows of the busy keys. That is slow, so it is
/// limited to about a tenth of the time.
const THROTTLE: Throttle = Throttle::new(10, Duration::from_secs(1));

pub(super) struct BusyKeys {
    throttle: Throttle,
    /// The time at which turns began to leave out the busy keys, or `None` if no key is left out now.
    left_out_since: Option<Instant>,
}

impl Default for BusyKeys {
    fn default() -> Self {
        Self { throttle: THROTTLE, left_out_since: None }
    }
}

impl BusyKeys {
    /// Returns the hashes of the keys that the next turns should leave out, and makes `flow` ignore their waiting
    /// events. There are no such keys while the drain has room.
    pub(super) fn leave_out(&mut self, pooled: &mut PooledSession, flow: &Flow) -> Result<Vec<i64>> {
        if flow.has_room() || !self.throttle.is_due() {
            return Ok(Vec::new());
        }

        let began = Instant::now();
        let found = find(pooled, flow.unsettled().min(COUNTED_MAX));
        self.throttle.ran(began.elapsed());

        // A fault such as a locked outbox is ignored here, because the next turn meets and reports it.
        let (hashes, events) = match found {
            Ok(found) => found,
            Err(fault) => {
                fault.outage()?;
                (Vec::new(), 0)
            }
        };
        flow.ignore(events);
        self.left_out_since = (!hashes.is_empty()).then_some(began);
        Ok(hashes)
    }

    /// Stops leaving out the busy keys. `rows` is the number of rows that were moved since [`BusyKeys::leave_out`].
    pub(super) fn take_back(&mut self, flow: &Flow, rows: usize) {
        flow.ignore(0);
        if let Some(since) = self.left_out_since.take() {
            // If the turns moved many rows, their time was not wasted, so it does not count towards the throttle's
            // pause.
            self.throttle.ran(if rows < BUSY_MIN { since.elapsed() } else { Duration::ZERO });
        }
    }
}

/// Returns the hashes of the busy keys among the `newest` unfinished events, and how many of those events have such a
/// key.
fn find(pooled: &mut PooledSession, newest: usize) -> SourceResult<(Vec<i64>, usize)> {
    let statement = pooled.statements.of(source::BUSY_KEYS);
    transaction::run(pooled, Access::Scan, move |client, _| {
        client.batch_execute(&session::BY_INDEX.text())?;
        let row = client.row(&statement, values![newest = bigint(newest), busy_min = bigint(BUSY_MIN)])?;
        let events = usize::try_from(row.try_get::<_, i64>("events")?).unwrap_or_default();
        Ok((row.try_get("hashes")?, events))
    })
}
