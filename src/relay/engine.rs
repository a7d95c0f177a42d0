//! Holds the state that outlives a single drain, such as the connections and the unwritten confirms, and maintains that
//! state between drains. Both the polling relay and [`Stage1`](super::Stage1) are built on it.

use std::time::Duration;

use crate::clock;
use crate::config::Settings;
use crate::diagnosis::split;
use crate::error::Result;
use crate::event::Outcome;
use crate::outbox::claimer::Claimer;
use crate::outbox::store::Store;
use crate::publisher::{CLOSE_MAX, ConnectedNode, JobId, JobResult, State};

use super::admission::Admission;
use super::broker::{Connection, Connector, RabbitMq};
use super::claim_size::ClaimSize;
use super::destinations::{Destinations, Revisit, State as DestinationState};
use super::limits::RunLimits;
use super::link::BrokerLink;
use super::pending::PendingWrites;
use super::report::Reporter;
use super::{Stop, Trouble};

/// While a run waits for the confirm of a probe, it checks for that confirm at this interval.
const PROBE_CHECK_EVERY: Duration = Duration::from_millis(20);

/// The connections to both servers, and all that is remembered between drains. The simulation replaces the servers with
/// models through the two type parameters.
pub(super) struct Engine<T: Store = Claimer, B: Connector = RabbitMq> {
    pub(super) config: Settings,
    pub(super) table: T,
    pub(super) link: BrokerLink<B>,
    pub(super) pending: PendingWrites,
    pub(super) destinations: Destinations,
    pub(super) limits: RunLimits,
    pub(super) claim_size: ClaimSize,
    /// The serial number of the latest claim that found events. The numbers start at 1 and continue across drains, so
    /// that a confirm which arrives after its drain has ended is not attributed to a newer claim.
    pub(super) last_claim_number: u64,
    pub(super) report: Reporter,
    pub(super) admission: Admission,
    /// A random id of this relay. To check that all relays use the same broker, each looks at the database sessions of
    /// the others. This id lets the relay recognise its own sessions and skip them.
    pub(super) id: String,
    /// The routes, in the form in which relays compare them.
    pub(super) routes_fact: String,
}

impl Engine {
    /// Creates an engine for the real servers, without connecting to them.
    pub(super) fn new(config: Settings) -> Self {
        Self::on(Claimer::with(&config), RabbitMq, config)
    }

    /// Implements [`Relay::check_alarms`](super::Relay::check_alarms).
    pub(super) fn check_alarms(&mut self) -> Option<Trouble> {
        let checked = self
            .link
            .connect_if_needed(&self.config, &Stop::new())
            .and_then(|connection| connection.alarms());
        self.report.record_result(checked.err());
        self.report.health.outage().cloned()
    }

    /// Closes the broker's connection with AMQP's closing handshake. The database sessions close when they are dropped.
    pub(super) fn close(mut self) {
        self.report.close();
        if let Some(connection) = self.link.connection.take() {
            connection.close(CLOSE_MAX.min(self.config.grace / 5));
        }
    }
}

impl<T: Store, B: Connector> Engine<T, B> {
    pub(super) fn on(table: T, connector: B, config: Settings) -> Self {
        Self {
            table,
            link: BrokerLink::new(connector),
            pending: PendingWrites::new(&config),
            destinations: Destinations::new(&config),
            limits: RunLimits::default(),
            claim_size: ClaimSize::new(&config),
            last_claim_number: 0,
            report: Reporter::new(&config.database.table),
            admission: Admission::Newcomer,
            id: ulid::Ulid::generate().to_string(),
            routes_fact: split::routes_fact(&config.routing),
            config,
        }
    }

    /// Connects to the broker unless the connection is open, reports its state, and returns its node.
    pub(super) fn connect_broker(&mut self, stop: &Stop) -> Result<Option<ConnectedNode>> {
        let broker = self.link.connect_if_needed(&self.config, stop)?;
        self.report.connected_to(broker.node());
        self.report.record_broker_state(broker.state());
        Ok(broker.node().cloned())
    }

    /// Returns whether any confirm is waiting to be written, or may still come from the broker.
    pub(super) fn has_pending_confirms(&self) -> bool {
        let awaits_late = self.link.connection.as_ref().is_some_and(Connection::awaits_late);
        self.pending.confirms.len() > 0 || awaits_late || self.destinations.rows_in_probes().next().is_some()
    }

    /// Collects the confirms that have come after their claim had ended, without waiting for any.
    pub(super) fn receive_late(&mut self) {
        if let Some(connection) = &mut self.link.connection {
            receive_late_confirms(connection, &mut self.pending, &mut self.destinations, Duration::ZERO);
        }
    }

    /// Collects the outcomes of probes between drains. Returns whether a probe has just ended, so that a tick should
    /// send its destination's events, or the next probe.
    pub(super) fn watch_probes(&mut self) -> bool {
        let before = self.destinations.rows_in_probes().count();
        if before > 0 {
            self.receive_late();
        }
        self.destinations.rows_in_probes().count() < before
    }

    /// Waits for the probes of the destinations that are in one of `states`. Returns true as soon as events that were
    /// left in the table may be sent, and false once all probes have timed out.
    pub(super) fn wait_for_probes(&mut self, states: &[DestinationState], stop: &Stop) -> bool {
        // The publisher suspends a probe's timeout during an alarm, so this wait needs a deadline of its own.
        let deadline = clock::after(2 * self.config.publish_timeout);
        while self.destinations.is_probing(states) {
            let is_last_check = clock::now() >= deadline || self.limits.are_reached();
            self.receive_late();
            if self.destinations.revisit == Some(Revisit::ToSend) {
                return true;
            }
            if is_last_check || stop.wait_until(clock::after(PROBE_CHECK_EVERY)) {
                break;
            }
        }
        self.report.silent(self.destinations.silences());
        false
    }

    /// Marks as PUBLISHED the events whose confirms are not in the table yet. Confirms that have just arrived are
    /// included.
    pub(super) fn write_pending(&mut self, stop: &Stop) -> Result<()> {
        self.receive_late();
        self.pending.write(&mut self.table, &mut self.report, stop)
    }

    /// Replaces the broker connection if its password is a token that expires soon. Returns whether the connection has
    /// ended since the last call.
    pub(super) fn maintain_broker(&mut self) -> bool {
        let Some(connection) = &mut self.link.connection else { return false };
        if connection.needs_renewal() {
            self.receive_late();
            self.link.renew(&self.config);
        }

        let Some(connection) = &self.link.connection else { return true };
        self.report.connected_to(connection.node());
        self.report_broker_state()
    }

    pub(super) fn is_connection_lost(&mut self) -> bool {
        matches!(self.link.connection.as_mut().map(Connection::state), Some(State::Lost(_)))
    }

    /// Reports the state of the broker's connection. Returns whether the connection was lost since the last report.
    pub(super) fn report_broker_state(&mut self) -> bool {
        let Some(state) = self.link.connection.as_mut().map(Connection::state) else { return false };
        self.report.record_broker_state(state) && matches!(state, State::Lost(_))
    }
}

/// Collects confirms that came after their claim had ended, such as those that a resource alarm delayed. Waits at most
/// `limit` for confirms that are still outstanding.
pub(super) fn receive_late_confirms(
    broker: &mut impl Connection,
    pending: &mut PendingWrites,
    destinations: &mut Destinations,
    limit: Duration,
) {
    let deadline = clock::after(limit);
    while let Some(result) = broker.receive(if broker.awaits_late() { deadline } else { clock::now() }) {
        match result {
            JobResult::Late(job, receipt) => pending.confirms.keep_late(job, receipt, None),
            JobResult::ProbeEnded(job, outcome) => end_probe(job, outcome, pending, destinations),
            JobResult::Outcome(..) => {}
        }
    }

    if !broker.awaits_late() {
        pending.confirms.expect_no_more();
    }
    destinations.end_lost_probes(|job| broker.is_probing(job));
}

/// Records the outcome of a probe whose claim has stopped waiting for it. If the broker confirmed the probe, the
/// confirm is stored in `pending`, and the relay marks the event as PUBLISHED later.
pub(super) fn end_probe(
    job: JobId,
    outcome: Outcome,
    pending: &mut PendingWrites,
    destinations: &mut Destinations,
) {
    let version = destinations.end_probe(job, &outcome);
    destinations.probes_ended_late += 1;
    if let (Outcome::Confirmed(receipt), Some(version)) = (outcome, version) {
        pending.confirms.keep_after_claim(job.row, receipt, version);
    }
}
