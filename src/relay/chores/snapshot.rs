//! Names an old snapshot in the log when it slows the relay's searches.

use std::time::Duration;

use super::inspection::Inspection;
use super::{Chore, Round};
use crate::config::Settings;
use crate::error::Result;
use crate::outbox::operate::snapshot_holders;

/// A role without `pg_read_all_stats` cannot see for how long another role's session has held its snapshot. Such a
/// snapshot is named if it is at least this many transactions old.
const TRANSACTIONS_MIN: u64 = 1000;

/// Remembers whose snapshot the log has named, so that each is named once.
#[derive(Debug, Default)]
pub(super) struct SnapshotLog {
    named: Option<String>,
}

impl Chore for SnapshotLog {
    fn can_run(&self, round: &Round<'_>) -> bool {
        Inspection.can_run(round)
    }

    /// Looks for an old snapshot if a search was slow, and logs its holder. Also logs when that holder has gone.
    fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        let was_search_slow = round.walk.take_was_slow();
        if !was_search_slow && self.named.is_none() {
            return Ok(());
        }

        // A younger snapshot may be that of another relay's claim, which waits for its confirms.
        let age_min = round.engine.config.publish_timeout;
        let holders = round.on_outbox(move |outbox| snapshot_holders(outbox, age_min, TRANSACTIONS_MIN))?;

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
        Ok(())
    }

    fn pause(&self, settings: &Settings) -> Duration {
        Inspection.pause(settings)
    }
}
