//! Keeps a database session during an outage of the broker, in which no tick gets as far as the database. If the
//! database restarted meanwhile, a stand-by would otherwise take this relay to be gone.

use std::time::Duration;

use super::{Chore, Round};
use crate::config::Settings;
use crate::error::{Result, Server};
use crate::outbox::inspect::stay_visible;

pub(super) struct Visibility;

impl Chore for Visibility {
    fn can_run(&self, round: &Round<'_>) -> bool {
        round.tick.has_trouble_at(Server::Broker) && round.engine.admission.is_working()
    }

    fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        round.on_outbox(stay_visible)
    }

    fn pause(&self, _: &Settings) -> Duration {
        Duration::ZERO
    }
}
