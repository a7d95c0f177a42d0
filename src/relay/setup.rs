//! Logs, once at the start of a relay, the warnings of `outboxd check` about a set-up that can lose or invent an event.
//! The relay goes on whatever is found.

use std::collections::BTreeMap;

use super::Stop;
use super::engine::Engine;
use crate::diagnosis::{broker, durability};
use crate::error::Result;
use crate::error::finding::State;
use crate::outbox::inspect::durability;

/// Asks both servers, on the relay's own connections. A check that fails is not repeated, so that it cannot slow every
/// poll.
pub(super) fn log_warnings(engine: &mut Engine, stop: &Stop) {
    for result in [check_exchanges(engine), check_durability(engine, stop)] {
        if let Err(error) = result {
            log::info!(
                "could not check whether the set-up can lose events: {}; run outboxd check",
                error.what()
            );
        }
    }
}

fn check_exchanges(engine: &mut Engine) -> Result<()> {
    let Some(session) = &mut engine.link.connection else { return Ok(()) };
    let declared: BTreeMap<_, _> = engine.config.routing.declared().collect();
    for (exchange, kind) in declared {
        if let Some(warning) = broker::declared_otherwise(session, exchange, kind)? {
            warning.log();
        }
    }
    Ok(())
}

fn check_durability(engine: &mut Engine, stop: &Stop) -> Result<()> {
    if let Some(facts) = engine.table.outbox.lend_pool_and_wait(durability, || stop.requested()) {
        for finding in durability::findings(&facts?) {
            if finding.state != State::Ok {
                finding.log();
            }
        }
    }
    Ok(())
}
