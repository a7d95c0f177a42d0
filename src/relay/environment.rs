//! Gives the poll of a real relay its sources, its chores and the machine's clock.

use std::time::{Duration, Instant};

use super::broker::RabbitMq;
use super::chores::{Chores, Eraser, Round};
use super::engine::Engine;
use super::poll::{Environment, Nudges};
use super::sources::Sources;
use super::walk::Walk;
use super::{Stop, Tick, subject};
use crate::clock::Throttle;
use crate::diagnosis::{alerts, sources};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::claimer::Claimer;
use crate::outbox::inspect::rehearse_claim;
use crate::source::{Counting, Mover, grouped};

/// The relay's host gets each tick through such a function.
pub(super) type OnTick<'a> = &'a dyn Fn(&Engine, &Mover, &Tick);

pub(super) struct Real<'a> {
    pub(super) sources: &'a mut Sources,
    pub(super) eraser: &'a Eraser,
    pub(super) chores: Chores,
    /// Limits how often a relay that stands by checks its sources.
    pub(super) source_checks: Throttle,
    pub(super) on_tick: OnTick<'a>,
}

impl Environment<Claimer, RabbitMq> for Real<'_> {
    fn tick(&mut self, engine: &mut Engine, walk: &mut Walk, stop: &Stop) -> Tick {
        self.sources.tick(engine, walk, stop)
    }

    fn rehearse(&mut self, engine: &mut Engine, stop: &Stop) -> Result<()> {
        let checks_sources = !engine.config.sources.is_empty() && self.source_checks.is_due();
        let rehearse = move |outbox: &mut Outbox| {
            rehearse_claim(outbox)?;
            checks_sources.then(|| source_errors(outbox)).transpose()
        };
        let rehearsed = engine.table.outbox.lend_pool_and_wait(rehearse, || stop.requested());
        if let Some(errors) = rehearsed.unwrap_or(Ok(None))? {
            engine.report.found(subject::SOURCES, errors);
            self.source_checks.ran(Duration::ZERO);
        }
        Ok(())
    }

    fn after_tick(
        &mut self,
        engine: &mut Engine,
        walk: &mut Walk,
        tick: &mut Tick,
        next_tick: Instant,
        stop: &Stop,
    ) {
        self.eraser.count_expired(tick, &mut engine.report);
        (self.on_tick)(engine, &self.sources.mover, tick);
        self.chores.run_due(&mut Round { engine, walk, tick, next_tick, stop });
    }

    fn wait(&self, stop: &Stop, until: Instant, nudges: Nudges) -> bool {
        stop.wait(until, nudges == Nudges::EndTheWait)
    }
}

fn source_errors(outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let late_after = alerts::usually_late_after(&outbox.config);
    let surveys = sources::survey(outbox, Counting::Late(late_after))?;
    Ok(surveys.iter().flat_map(|survey| grouped(&survey.findings)).filter(Finding::is_error).collect())
}
