//! Logs, once at the start of a relay, the warnings of `outboxd check` about a set-up that can lose or invent an event.
//! The relay goes on whatever is found.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Chore, NEVER_AGAIN, Round};
use crate::config::Settings;
use crate::diagnosis::{broker, durability};
use crate::error::finding::State;
use crate::error::{Error, Result};
use crate::outbox::inspect::durability;

/// Each kind of warning is a chore of its own, so that a failure of one server does not hide those of the other.
pub(super) enum Warnings {
    Exchanges,
    Durability,
}

impl Chore for Warnings {
    fn can_run(&self, round: &Round<'_>) -> bool {
        round.tick.trouble.is_none()
    }

    fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        match self {
            Self::Exchanges => check_exchanges(round),
            Self::Durability => check_durability(round),
        }
    }

    /// A check that fails is not repeated, so that it cannot slow every poll.
    fn pause(&self, _: &Settings) -> Duration {
        NEVER_AGAIN
    }

    fn log_failure(&self, error: &Error) {
        log::info!("could not check whether the set-up can lose events: {}; run outboxd check", error.what());
    }
}

fn check_exchanges(round: &mut Round<'_>) -> Result<()> {
    let Some(session) = &mut round.engine.link.connection else { return Ok(()) };
    let declared: BTreeMap<_, _> = round.engine.config.routing.declared().collect();
    for (exchange, kind) in declared {
        if let Some(warning) = broker::declared_otherwise(session, exchange, kind)? {
            warning.log();
        }
    }
    Ok(())
}

fn check_durability(round: &mut Round<'_>) -> Result<()> {
    for finding in durability::findings(&round.on_outbox(durability)?) {
        if finding.state != State::Ok {
            finding.log();
        }
    }
    Ok(())
}
