//! A stand-in for `publisher::Session` that connects a simulated relay to the modelled broker.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::config::url::broker::Host;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Outcome;
use crate::event::last_error::MissingConfirm;
use crate::message::Message;
use crate::publisher::ConnectedNode;
use crate::testing::simulated::{Pause, Wish};

use super::broker::ModelledBroker;
use super::connection::ModelledConnection;
use crate::publisher::preflight::{LookupResult, preflight_failure};
use crate::publisher::{Job, JobId, JobResult, State, lost};

/// The modelled broker, together with all connections that are open to it.
pub(crate) struct BrokerHub {
    pub(crate) broker: ModelledBroker,
    pub(crate) connections: BTreeMap<u64, ModelledConnection>,
    /// The number of connections that have been opened.
    pub(crate) opened: u64,
    pub(crate) now: u64,
}

impl BrokerHub {
    pub(crate) fn new(seed: u64) -> Self {
        Self { broker: ModelledBroker::new(seed), connections: BTreeMap::new(), opened: 0, now: 0 }
    }

    /// Restarts a silent queue. The broker nacks the messages that the queue has not confirmed.
    pub(crate) fn restart_queue(&mut self, queue: &str) {
        self.broker.restart(queue);
        self.connections.values_mut().for_each(|connection| connection.nack_unconfirmed(queue, self.now));
    }

    /// Returns whether any connection can still make progress without a further call from a relay.
    pub(crate) fn is_busy(&self) -> bool {
        self.connections.values().any(|it| it.is_busy(&self.broker))
    }
}

/// If a relay calls `receive` this many times without simulated time passing, it is in a busy loop and the test fails.
/// A healthy relay needs far fewer calls.
const SPINS_MAX: u32 = 10_000;

/// TCP, the login and the workers' channels take this many round trips.
const ROUND_TRIPS_TO_CONNECT: u64 = 5;

/// Blocks the relay for a number of round trips to the broker.
fn wait_for_broker(hub: &RefCell<BrokerHub>, pause: &Pause<'_>, round_trips: u64) {
    let round_trip = hub.borrow().broker.round_trip;
    pause(Wish::Time(Duration::from_micros(round_trips * round_trip)));
}

/// Opens modelled connections for one relay.
pub(crate) struct ModelledConnector<'y> {
    pub(crate) hub: Rc<RefCell<BrokerHub>>,
    pub(crate) pause: &'y Pause<'y>,
    pub(crate) relay: usize,
}

pub(crate) struct Session<'y> {
    hub: Rc<RefCell<BrokerHub>>,
    pause: &'y Pause<'y>,
    number: u64,
    state: State,
    pub(crate) connected_to: ConnectedNode,
    /// The simulated time at which `receive` last returned nothing, and how often it has done so at that time.
    spins: (u64, u32),
}

impl<'y> ModelledConnector<'y> {
    pub(crate) fn open(&self, config: &Settings) -> Result<Session<'y>> {
        wait_for_broker(&self.hub, self.pause, ROUND_TRIPS_TO_CONNECT);
        let mut hub = self.hub.borrow_mut();
        if !hub.broker.is_up {
            let what = "opening a modelled session failed";
            return Err(Error::new(Kind::Unavailable(Server::Broker), what));
        }
        hub.opened += 1;
        let timeout = u64::try_from(config.publish_timeout.as_micros()).unwrap();
        let (number, now) = (hub.opened, hub.now);
        let mut connection = ModelledConnection::new(self.relay, config.workers, config.window, timeout, now);
        connection.is_mute = hub.broker.mute_connections > 0;
        hub.broker.mute_connections = hub.broker.mute_connections.saturating_sub(1);
        hub.connections.insert(number, connection);
        let hub = Rc::clone(&self.hub);
        // Each host stands for a cluster without a name, although all lead to the one model of a broker.
        let name = config.amqp_url.expose().rsplit('@').next().unwrap();
        let host = Host { name: name.into(), port: 5672 };
        let cluster = format!("rabbit@{name}");
        let connected_to =
            ConnectedNode { node: host.clone().into(), hosts: vec![host], cluster, vhost: "/".into() };
        Ok(Session { hub, pause: self.pause, number, state: State::Open, connected_to, spins: (0, 0) })
    }
}

impl Session<'_> {
    fn with<T>(&self, work: impl FnOnce(&mut ModelledConnection, &mut ModelledBroker, u64) -> T) -> T {
        let mut hub = self.hub.borrow_mut();
        let BrokerHub { broker, connections, now, .. } = &mut *hub;
        work(connections.get_mut(&self.number).unwrap(), broker, *now)
    }

    pub(crate) fn state(&mut self) -> &State {
        self.state = self.with(|it, _, _| it.state.clone());
        &self.state
    }

    fn find_exchange(&mut self, exchange: &str) -> Result<LookupResult> {
        let known = self.with(|it, _, _| it.exchanges.known.get(exchange).cloned());
        if exchange.is_empty() || known.is_some() {
            return Ok(known.unwrap_or(LookupResult::Found));
        }
        // The question needs a channel, which is opened and closed. On a lost connection it fails at once.
        if !matches!(self.state(), State::Lost(_)) {
            wait_for_broker(&self.hub, self.pause, 3);
        }
        if let State::Lost(reason) = self.state() {
            return Err(lost(reason));
        }
        let message = Message { exchange: exchange.into(), ..Message::test_message() };
        Ok(self.with(|it, broker, _| it.find_exchange(broker, &message)))
    }

    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) -> Option<Vec<Job>> {
        let mut has_answered = false;
        jobs.retain(|job| {
            let exchange = &job.message.exchange;
            self.with(|it, _, _| it.exchanges.saw_claim(job.id.claim));
            let must_ask =
                !exchange.is_empty() && !self.with(|it, _, _| it.exchanges.known.contains_key(exchange));
            if must_ask && has_answered {
                return true;
            }
            let was_open = *self.state() == State::Open;
            let found = self.find_exchange(exchange);
            has_answered |= must_ask && found.is_ok();
            self.with(|it, _, _| it.dispatcher.admit_or_fail(job.id, preflight_failure(found, was_open)))
        });
        if has_answered {
            return Some(jobs);
        }
        let (probes, others): (Vec<Job>, Vec<Job>) =
            jobs.into_iter().partition(|job| job.probe_wait.is_some());
        self.with(|it, broker, now| it.send(broker, others, now));
        for probe in probes {
            // The relay's thread opens a channel for each probe.
            if *self.state() == State::Open {
                wait_for_broker(&self.hub, self.pause, 1);
            }
            self.with(|it, broker, now| it.send(broker, vec![probe], now));
        }
        None
    }

    pub(crate) fn receive(&mut self, deadline: Instant) -> Option<JobResult> {
        let before = discriminant(&self.state);
        loop {
            if let Some(news) = self.with(|it, _, _| it.news()) {
                return Some(news);
            }
            self.with(|it, _, _| it.has_changed = false);
            let state = self.state();
            let is_news = discriminant(state) != before || matches!(state, State::Lost(_));
            if is_news || clock::now() >= deadline {
                let now = self.hub.borrow().now;
                self.spins = (now, if self.spins.0 == now { self.spins.1 + 1 } else { 0 });
                assert!(self.spins.1 < SPINS_MAX, "a relay calls `receive` in a busy loop");
                return None;
            }
            (self.pause)(Wish::News(deadline));
        }
    }

    pub(crate) fn cancel_unsent(&mut self) {
        self.with(|it, _, _| it.cancel_unsent());
    }

    pub(crate) fn abandon(&mut self, why: &MissingConfirm) {
        self.with(|it, broker, _| it.abandon(broker, why));
    }

    pub(crate) fn stop_waiting_for_probe(&mut self, id: JobId, outcome: Outcome) {
        self.with(|it, broker, now| {
            // The probe's row is unlocked now, so another relay may send the event too.
            broker.duplicates_max += 1;
            it.dispatcher.stop_waiting_for_probe(id, outcome);
            it.dispatch(broker, now);
        });
    }

    pub(crate) fn is_probing(&self, id: JobId) -> bool {
        self.with(|it, _, _| it.dispatcher.is_probing(id))
    }

    pub(crate) fn awaits_late(&self) -> bool {
        self.with(|it, _, _| it.dispatcher.awaits_late())
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let mut hub = self.hub.borrow_mut();
        let BrokerHub { broker, connections, .. } = &mut *hub;
        if let Some(mut connection) = connections.remove(&self.number) {
            connection.lose(broker, "dropped");
        }
    }
}
