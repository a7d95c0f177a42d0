//! Holds the state that outlives a single drain, such as the connections and the unwritten confirms, and maintains that
//! state between drains. Both the polling relay and [`Stage1`](super::Stage1) are built on it.

use std::time::Duration;

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::outbox::{Outbox, Store};
use crate::publisher::{CLOSE_MAX, JobResult, State};

use super::broker::{Connection, Connector, RabbitMq};
use super::claim_size::ClaimSize;
use super::limits::RunLimits;
use super::link::BrokerLink;
use super::pending::PendingWrites;
use super::report::Reporter;
use super::{Stop, Trouble};

/// The poll interval is clamped to this range. The application that embeds the relay can assign any value to the field
/// `interval`, without going through the validation of settings.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The connections to both servers, and all that is remembered between drains. The simulation replaces the servers with
/// models through the two type parameters.
pub(super) struct Engine<T: Store = Outbox, B: Connector = RabbitMq> {
    pub(super) config: Settings,
    pub(super) table: T,
    pub(super) link: BrokerLink<B>,
    pub(super) pending: PendingWrites,
    pub(super) limits: RunLimits,
    pub(super) claim_size: ClaimSize,
    /// The serial number of the latest claim that found events. The numbers start at 1 and continue across drains, so
    /// that a confirm which arrives after its drain has ended is not attributed to a newer claim.
    pub(super) last_claim_number: u64,
    pub(super) report: Reporter,
    /// A random id of this relay. To check that all relays use the same broker, each looks at the database sessions of
    /// the others. This id lets the relay recognise its own sessions and skip them.
    pub(super) id: String,
}

impl Engine {
    /// Creates an engine for the real servers, without connecting to them.
    pub(super) fn new(config: Settings) -> Self {
        for (what, remedy) in crate::route::false_wildcards(&config.routing.routes) {
            log::warn!("{what}: {remedy}");
        }
        Self::on(Outbox::with(&config), RabbitMq, config)
    }

    /// Implements [`Relay::probe_broker`](super::Relay::probe_broker).
    pub(super) fn probe_broker(&mut self) -> Option<Trouble> {
        let probed = self.link.usable(&self.config).and_then(|connection| connection.probe());
        self.report.record_result(probed.err());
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
    pub(super) fn on(table: T, connector: B, mut config: Settings) -> Self {
        config.interval = config.interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        Self {
            table,
            link: BrokerLink::new(connector),
            pending: PendingWrites::new(&config),
            limits: RunLimits::default(),
            claim_size: ClaimSize::new(&config),
            last_claim_number: 0,
            report: Reporter::new(&config.database.table),
            id: ulid::Ulid::generate().to_string(),
            config,
        }
    }

    /// Returns whether any confirm is waiting to be written, or may still come from the broker.
    pub(super) fn has_pending_confirms(&self) -> bool {
        self.pending.confirms.len() > 0 || self.link.connection.as_ref().is_some_and(Connection::awaits_late)
    }

    /// Marks as PUBLISHED the events whose confirms are not in the table yet. Confirms that have just arrived are
    /// included.
    pub(super) fn write_pending(&mut self, stop: &Stop) -> Result<()> {
        if let Some(connection) = &mut self.link.connection {
            receive_late_confirms(connection, &mut self.pending, Duration::ZERO);
        }
        self.pending.write(&mut self.table, &mut self.report, stop)
    }

    /// Replaces the broker connection if its password is a token that expires soon. Returns whether the connection has
    /// ended since the last call.
    pub(super) fn maintain_broker(&mut self) -> bool {
        let Some(connection) = &mut self.link.connection else { return false };
        if connection.needs_renewal() {
            receive_late_confirms(connection, &mut self.pending, Duration::ZERO);
            self.link.renew(&self.config);
        }
        let Some(connection) = &self.link.connection else { return true };
        self.report.connected_to(connection.node());
        self.report_broker_state()
    }

    /// Reports the state of the broker's connection. Returns whether the connection was lost since the last report.
    pub(super) fn report_broker_state(&mut self) -> bool {
        let Some(state) = self.link.connection.as_mut().map(Connection::state) else { return false };
        self.report.broker_is(state) && matches!(state, State::Lost(_))
    }
}

/// Collects confirms that came after their claim had ended, such as those that a resource alarm delayed. Waits at most
/// `limit` for confirms that are still outstanding.
pub(super) fn receive_late_confirms(
    broker: &mut impl Connection,
    pending: &mut PendingWrites,
    limit: Duration,
) {
    let deadline = clock::after(limit);
    while let Some(result) = broker.receive(if broker.awaits_late() { deadline } else { clock::now() }) {
        if let JobResult::Late(job, receipt) = result {
            pending.confirms.keep_late(job, receipt, None);
        }
    }
    if !broker.awaits_late() {
        pending.confirms.expect_no_more();
    }
}
