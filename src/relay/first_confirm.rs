//! Keeps a misconfigured relay, which can publish nothing, from looking healthy. In a rollout, a relay with a mistyped
//! exchange would otherwise replace the working one, and then make every event DEAD.
//!
//! Until its first confirm, a polling relay asks the broker about the destinations of its configuration, as `check`
//! does. While all of them are rejected, it reports that as an error, and leaves their events in the table. After the
//! first confirm the configuration has proved itself, and a refusal counts against its event as usual.

use std::time::Duration;

use crate::clock::Throttle;
use crate::error::Result;
use crate::event::Tally;
use crate::outbox::store::Store;
use crate::publisher;

use super::Stop;
use super::broker::{Connection, Connector};
use super::destinations::Revisit;
use super::engine::Engine;
use super::subject;

/// The broker is asked at most this often, because it logs an error for each destination that it rejects.
const CHECK_THROTTLE: Throttle = Throttle::new(0, Duration::from_secs(2));

#[derive(Debug)]
pub(super) struct FirstConfirm {
    state: State,
    throttle: Throttle,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The broker has not been asked yet, or has rejected every destination.
    Checking,
    /// The broker has a usable destination, but has confirmed no event yet.
    Usable,
    Confirmed,
}

impl FirstConfirm {
    pub(super) fn new() -> Self {
        Self { state: State::Checking, throttle: CHECK_THROTTLE }
    }

    /// Asks the broker whether the configured destinations exist, unless it was asked recently or has a usable one. The
    /// caller reports an error from here as the error of the next tick.
    pub(super) fn before_tick(
        &mut self,
        engine: &mut Engine<impl Store, impl Connector>,
        stop: &Stop,
    ) -> Result<()> {
        if self.state != State::Checking || !self.throttle.is_due() {
            return Ok(());
        }

        engine.receive_late();
        let session = engine.link.connect_if_needed(&engine.config, stop)?;
        let mut rejected = session.rejected_destinations(&engine.config);
        // If the connection was lost, check once more on a new one; otherwise the tick would reconnect and send to
        // unchecked destinations. There is no third try, because a check that itself ends connections must not keep the
        // relay from sending for ever.
        if matches!(session.state(), publisher::State::Lost(_)) {
            engine.receive_late();
            let session = engine.link.connect_if_needed(&engine.config, stop)?;
            rejected = session.rejected_destinations(&engine.config);
        }
        let rejected = rejected?;

        self.throttle.ran(Duration::ZERO);
        if rejected.is_empty() {
            self.state = State::Usable;
        }
        let findings = rejected.iter().map(|destination| destination.finding.clone()).collect();
        engine.report.found(subject::ROUTES, findings);
        engine.destinations.reject(rejected);
        Ok(())
    }

    /// Updates the state from a tick's outcomes. Returns whether events that were left in the table may be sent now.
    pub(super) fn after_tick(
        &mut self,
        engine: &mut Engine<impl Store, impl Connector>,
        tally: &Tally,
    ) -> bool {
        match self.state {
            State::Confirmed => return false,
            _ if tally.published > 0 => {
                self.state = State::Confirmed;
                engine.report.found(subject::ROUTES, Vec::new());
                engine.destinations.reject(Vec::new());
                return engine.destinations.revisit == Some(Revisit::ToSend);
            }
            // The destination may have been deleted since the broker was asked.
            _ if tally.failed > 0 => self.state = State::Checking,
            State::Checking | State::Usable => {}
        }
        false
    }
}
