//! What [`Relay::run`] does while `admission.rs` keeps it from working. Such a relay claims, moves and purges nothing.
//!
//! A stand-by counts as ready if it could publish, because a rollout ends the old relay only once the new one is ready.

use std::time::{Duration, Instant};

use crate::diagnosis::split::Obstacle;
use crate::diagnosis::{alerts, sources};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::inspect::rehearse_claim;
use crate::source::{Counting, grouped};

use super::concurrency::DrainMode;
use super::phase::DrainEnd;
use super::{Relay, Stop, Tick, subject};

/// A waiting relay looks for the other relay at each poll interval, but within these limits. It ignores nudges, because
/// each look reads all locks of the server.
const LOOK_EVERY_MIN: Duration = Duration::from_secs(1);
const LOOK_EVERY_MAX: Duration = Duration::from_secs(5);

impl Relay {
    /// Returns the tick of a relay that waits. If the other relay certainly has another broker, the tick fails, so that
    /// no rollout replaces that relay by this one.
    pub(super) fn stand_by(&mut self, stop: &Stop) -> Tick {
        let findings = Vec::from_iter(self.engine.admission.obstacle().map(Obstacle::standing_by));
        self.engine.report.found(subject::OTHER_RELAYS, findings);
        let result = match self.engine.admission.refusal() {
            Some(error) => Err(error),
            None => self.rehearse(stop),
        };
        let result = result.map(|()| DrainEnd::NothingDue);
        self.engine.tick_with(&mut self.walk, DrainMode::Poll, stop, |_, _| result)
    }

    /// Checks that the relay could claim events. The sources are checked only as often as the table is inspected.
    fn rehearse(&mut self, stop: &Stop) -> Result<()> {
        let checks_sources = self.mover().is_some() && self.is_inspection_due();
        let rehearse = move |outbox: &mut Outbox| {
            rehearse_claim(outbox)?;
            checks_sources.then(|| source_errors(outbox)).transpose()
        };
        if let Some(rehearsed) = self.outbox().lend_pool_and_wait(rehearse, || stop.requested()) {
            if let Some(errors) = rehearsed? {
                self.engine.report.found(subject::SOURCES, errors);
            }
        }
        Ok(())
    }

    pub(super) fn wait_for_next_look(&mut self, stop: &Stop) {
        let next = Instant::now() + self.engine.config.interval.clamp(LOOK_EVERY_MIN, LOOK_EVERY_MAX);
        self.wait_in_steps(stop, next, |until| stop.wait_until(until));
    }
}

fn source_errors(outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let late_after = alerts::usually_late_after(&outbox.config);
    let surveys = sources::survey(outbox, Counting::Late(late_after))?;
    Ok(surveys.iter().flat_map(|survey| grouped(&survey.findings)).filter(Finding::is_error).collect())
}
