//! Names an old snapshot in the log when it slows the relay's searches.

use crate::outbox::Outbox;
use crate::outbox::operate::snapshot_holders;

use super::Stop;
use super::engine::Engine;

/// A role without `pg_read_all_stats` cannot see for how long another role's session has held its snapshot. Such a
/// snapshot is named if it is at least this many transactions old.
const TRANSACTIONS_MIN: u64 = 1000;

/// Remembers whose snapshot the log has named, so that each is named once.
#[derive(Debug, Default)]
pub(super) struct SnapshotLog {
    named: Option<String>,
}

impl SnapshotLog {
    /// Looks for an old snapshot if a search was slow, and logs its holder. Also logs when that holder has gone.
    pub(super) fn update(&mut self, engine: &mut Engine, was_search_slow: bool, stop: &Stop) {
        if !was_search_slow && self.named.is_none() {
            return;
        }

        // A younger snapshot may be that of another relay's claim, which waits for its confirms.
        let age_min = engine.config.publish_timeout;
        let query = move |outbox: &mut Outbox| snapshot_holders(outbox, age_min, TRANSACTIONS_MIN);
        // An error is ignored, because the relay works without this query, and `outboxd check` reports the error.
        let Some(Ok(holders)) = engine.table.outbox.lend_pool_and_wait(query, || stop.requested()) else {
            return;
        };

        let is_gone = |named: &mut String| !holders.iter().any(|holder| holder.owner() == *named);
        if let Some(owner) = self.named.take_if(is_gone) {
            log::info!("{owner} no longer keeps vacuum from removing dead rows");
        }
        if was_search_slow && self.named.is_none() {
            if let Some(oldest) = holders.first() {
                oldest.finding().log();
                self.named = Some(oldest.owner());
            }
        }
    }
}
