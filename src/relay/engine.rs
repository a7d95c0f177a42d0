//! What a relay and stage 1 keep from drain to drain: the sessions on both servers, what is owed, and the report.

mod link;

use std::time::Duration;

use crate::clock;
use crate::config::Settings;
use crate::diagnosis::split;
use crate::error::Result;
use crate::outbox::{Outbox, Store};
use crate::publisher::{CLOSE_MAX, JobResult, State};

use super::broker::{Broker, Connection, Rabbit};
use super::cursor::Cursor;
use super::drain::{Drain, drain};
use super::leases::Leases;
use super::owed::given_up;
use super::phase::{End, FLIGHTS_MAX, Phase};
use super::report::Report;
use super::{Stop, Tick, Trouble};
use link::Link;

/// How often a tick replaces a connection that is lost under way. The search for a message that ends connections at least
/// halves the suspects before that message with each one, so this is enough for the largest windows.
const RECONNECTS_MAX: u32 = 16;

/// How many connections in a row a tick replaces that were lost before they published anything.
const IN_VAIN_MAX: u32 = 3;

/// How long late confirms are waited for before their events are claimed again. They come all at once when an alarm ends.
const LATE_MAX: Duration = Duration::from_secs(2);

/// The limits of `interval`, applied here too because a host may set the field itself.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Engine<T: Store = Outbox, B: Broker = Rabbit> {
    pub(super) config: Settings,
    pub(super) leases: Leases<T>,
    pub(super) report: Report,
    link: Link<B>,
    /// Tells its own database sessions from those of other relays.
    id: String,
}

impl Engine {
    pub(super) fn new(config: Settings) -> Self {
        for (what, remedy) in crate::route::false_wildcards(&config.routing.routes) {
            log::warn!("{what}: {remedy}");
        }
        Self::on(Outbox::with(&config), Rabbit, config)
    }

    /// See [`Relay::probe_broker`](super::Relay::probe_broker).
    pub(super) fn probe_broker(&mut self) -> Option<Trouble> {
        let probed = self.link.usable(&self.config).and_then(|it| it.probe());
        self.report.tried(probed.err());
        self.report.health.trouble().cloned()
    }

    /// Closes the broker's connection in order. The database's sessions need no goodbye.
    pub(super) fn close(mut self) {
        self.report.close();
        if let Some(connection) = self.link.connection.take() {
            connection.close(CLOSE_MAX.min(self.config.grace / 5));
        }
    }
}

impl<T: Store, B: Broker> Engine<T, B> {
    pub(super) fn on(table: T, broker: B, mut config: Settings) -> Self {
        config.interval = config.interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        let leases = Leases::new(table, &config);
        Self {
            report: Report::of(&config.database.table),
            config,
            leases,
            link: Link::to(broker),
            id: ulid::Ulid::generate().to_string(),
        }
    }

    /// One drain, and another on a new connection if the broker's was lost under way.
    pub(super) fn tick(&mut self, cursor: &mut dyn Cursor, stop: &Stop) -> Tick {
        self.tick_with(cursor, stop, |engine, cursor| drain(engine, cursor, stop))
    }

    /// The same, with `first` in place of the first drain.
    pub(super) fn tick_with(
        &mut self,
        cursor: &mut dyn Cursor,
        stop: &Stop,
        first: impl FnOnce(&mut Self, &mut dyn Cursor) -> Result<End>,
    ) -> Tick {
        let began = clock::now();
        let mut end = first(self, cursor);
        let (mut published, mut in_vain) = (0, 0);
        for _ in 0..RECONNECTS_MAX {
            in_vain = if self.report.published() > published { 0 } else { in_vain + 1 };
            published = self.report.published();
            let may_go_on = end.is_err() && in_vain <= IN_VAIN_MAX && !stop.requested();
            match self.link.connection.as_mut().map(Connection::state) {
                Some(State::Lost(reason)) if may_go_on => {
                    self.leases.budget.refund(self.report.reconnecting(reason));
                }
                _ => break,
            }
            end = drain(self, cursor, stop);
        }
        // The process may end after this tick, so owed confirms get one more try.
        if end != Err(given_up()) {
            let unwritten = self.write_owed(stop).err().filter(|it| end.is_ok() || *it == given_up());
            end = unwritten.map_or(end, Err);
        }
        self.look_at_broker();
        if let Some(peers) = self.leases.table.peers() {
            self.report.saw_peers(&peers);
        }
        let (stopped, more) = (end == Ok(End::Stopped), end == Ok(End::TimeUp));
        let tally =
            self.report.ticked(end.err(), self.link.connection.is_some(), self.leases.owed.refused(), began);
        Tick { tally, stopped, more, trouble: self.report.health.trouble().cloned() }
    }

    /// Begins a drain: makes sure of the broker, and writes the confirms that earlier drains still owe.
    pub(super) fn connect<'a>(
        &'a mut self,
        cursor: &'a mut dyn Cursor,
        stop: &Stop,
    ) -> Result<Drain<'a, T, B::Connection>> {
        self.tend_broker();
        let Self { config, leases, report, link, id } = self;
        // A lost connection may still hold confirms.
        link.connection.iter_mut().for_each(|it| hear_late(it, leases, Duration::ZERO));
        let broker = link.usable(config)?;
        report.session_is_at(broker.site());
        leases.table.show_to_peers(broker.site().map(|site| split::facts(site, id)).unwrap_or_default());
        report.broker_is(broker.state());
        hear_late(broker, leases, LATE_MAX);
        leases.owed.write(&mut leases.table, report, stop)?;
        cursor.begin();
        let (flights, phase, began) =
            (Vec::new(), Phase::Claiming { flights_max: FLIGHTS_MAX }, clock::now());
        Ok(Drain { config, leases, broker, cursor, report, flights, settling: Vec::new(), phase, began })
    }

    /// Whether confirms are owed to the table, or may still come.
    pub(super) fn owes_confirms(&self) -> bool {
        self.leases.owed.confirms.len() > 0
            || self.link.connection.as_ref().is_some_and(Connection::awaits_late)
    }

    /// Writes the confirms that are owed by now.
    pub(super) fn write_owed(&mut self, stop: &Stop) -> Result<()> {
        if let Some(connection) = &mut self.link.connection {
            hear_late(connection, &mut self.leases, Duration::ZERO);
        }
        self.leases.owed.write(&mut self.leases.table, &mut self.report, stop)
    }

    /// Between drains: replaces a connection whose token ends soon. Returns whether the connection has just ended.
    pub(super) fn tend_broker(&mut self) -> bool {
        let Some(connection) = &mut self.link.connection else { return false };
        if connection.needs_renewal() {
            hear_late(connection, &mut self.leases, Duration::ZERO);
            self.link.renew(&self.config);
        }
        let Some(connection) = &self.link.connection else { return true };
        self.report.session_is_at(connection.site());
        self.look_at_broker()
    }

    /// Reports the state of the broker's connection. Returns whether it has just been lost.
    pub(super) fn look_at_broker(&mut self) -> bool {
        let Some(state) = self.link.connection.as_mut().map(Connection::state) else { return false };
        self.report.broker_is(state) && matches!(state, State::Lost(_))
    }
}

/// Takes in confirms that came after their claim was settled, such as those that an alarm held back.
fn hear_late<T: Store>(broker: &mut impl Connection, leases: &mut Leases<T>, limit: Duration) {
    let deadline = clock::after(limit);
    while let Some(heard) = broker.receive(if broker.awaits_late() { deadline } else { clock::now() }) {
        if let JobResult::Late(job, receipt) = heard {
            leases.confirmed_late(job, receipt);
        }
    }
    if !broker.awaits_late() {
        leases.owed.confirms.expected.clear();
    }
}
