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

#[derive(Default)]
pub(super) struct BusyKeys {
    pub(super) hashes: Vec<i64>,
    /// The number of waiting events that have these keys.
    pub(super) events: usize,
}

pub(super) struct BusyKeySearch(Throttle);

impl Default for BusyKeySearch {
    fn default() -> Self {
        Self(THROTTLE)
    }
}

impl BusyKeySearch {
    /// Returns the keys that the next turns should leave out. There are none while the drain has room.
    pub(super) fn find(&mut self, pooled: &mut PooledSession, flow: &Flow) -> Result<BusyKeys> {
        if flow.has_room() || !self.0.is_due() {
            return Ok(BusyKeys::default());
        }
        let began = Instant::now();
        let found = count(pooled, flow.unsettled().min(COUNTED_MAX));
        self.0.ran(began.elapsed());
        // If the outbox is locked, for example, the next turn reports that.
        found.or_else(|fault| fault.outage().map(|_| BusyKeys::default()))
    }

    /// Records turns that have left out busy keys. Their time was not wasted if they moved many rows.
    pub(super) fn went_past(&mut self, rows_moved: usize, took: Duration) {
        self.0.ran(if rows_moved < BUSY_MIN { took } else { Duration::ZERO });
    }
}

fn count(pooled: &mut PooledSession, newest: usize) -> Tried<BusyKeys> {
    let statement = pooled.statements.of(source::BUSY_KEYS);
    transaction::run(pooled, Access::Scan, move |client| {
        client.batch_execute(session::BY_INDEX)?;
        let row = client.row(&statement, values![newest = bigint(newest), busy_min = bigint(BUSY_MIN)])?;
        let events = usize::try_from(row.try_get::<_, i64>("events")?).unwrap_or_default();
        Ok(BusyKeys { hashes: row.try_get("hashes")?, events })
    })
}
