//! Checks the table for problems, because a migration can damage the table without causing an error, for example by
//! dropping an index.

use std::time::Duration;

use super::{Chore, Round};
use crate::config::Settings;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::table::advice::quick_findings;
use crate::relay::engine::Engine;
use crate::relay::{Stop, subject};

/// The relay checks the table once in this many poll intervals, but within the two limits below. The check is rare
/// because it costs as much as dozens of idle polls. It still has to run about once a minute, because nothing else
/// tells the relay that row security has begun to hide its events.
const INSPECT_POLLS: u32 = 50;
pub(in crate::relay) const INSPECT_MIN: Duration = Duration::from_secs(15);
const INSPECT_MAX: Duration = Duration::from_secs(50);

pub(super) struct Inspection;

impl Chore for Inspection {
    fn can_run(&self, round: &Round<'_>) -> bool {
        round.tick.trouble.as_ref().is_none_or(|trouble| trouble.error.may_be_of_table())
    }

    fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        let findings = round.on_outbox(quick_findings)?;
        round.engine.report.found(subject::TABLE, findings);
        Ok(())
    }

    fn pause(&self, settings: &Settings) -> Duration {
        inspection_pause(settings)
    }
}

pub(in crate::relay) fn inspection_pause(settings: &Settings) -> Duration {
    (INSPECT_POLLS * settings.interval).clamp(INSPECT_MIN, INSPECT_MAX)
}

/// Returns whether the table has no problem, before the first tick of `outboxd once`. The check then shares the
/// transaction in which the new session has read the table's columns.
///
/// A check that fails must not keep events from being sent, so only a failure to connect is an error. A table whose ids
/// can repeat is not checked here, because that check reads the backlog, and could use up the run's time.
pub(in crate::relay) fn is_sound(engine: &mut Engine, stop: &Stop) -> Result<bool> {
    if stop.requested() {
        return Ok(false);
    }
    engine.connect_broker(stop)?;
    let check = |outbox: &mut Outbox| {
        let has_loose_ids = outbox.capabilities()?.loose_ids;
        Ok(!has_loose_ids && quick_findings(outbox).is_ok_and(|findings| findings.is_empty()))
    };
    let checked =
        engine.table.outbox.lend_pool_and_wait(move |outbox| outbox.together(check), || stop.requested());
    checked.unwrap_or(Ok(false))
}
