//! A stand-in for `publisher::Session` that connects a simulated relay to the modelled broker.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::event::Attempt;
use crate::message::Message;
use crate::testing::simulated::{Pause, Wish};

use super::broker::ModelledBroker;
use super::connection::ModelledConnection;
use crate::publisher::preflight::{Presence, preflight_failure};
use crate::publisher::{Job, JobId, JobResult, State, lost};

/// The modelled broker, together with all connections that are open to it.
pub(crate) struct BrokerHub {
    pub(crate) broker: ModelledBroker,
    pub(crate) connections: BTreeMap<u64, ModelledConnection>,
    last: u64,
    pub(crate) now: u64,
}

impl BrokerHub {
    pub(crate) fn new(seed: u64) -> Self {
        Self { broker: ModelledBroker::new(seed), connections: BTreeMap::new(), last: 0, now: 0 }
    }

    /// Returns whether any connection can still make progress without a further call from a relay.
    pub(crate) fn is_busy(&self) -> bool {
        self.connections.values().any(|it| it.is_busy(&self.broker))
    }
}

/// If a relay calls `receive` this many times without simulated time passing, it is in a busy loop and the test fails.
/// A healthy relay needs far fewer calls.
const SPINS_MAX: u32 = 10_000;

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
    /// The number of times that `receive` has returned nothing since simulated time last passed in it.
    spins: u32,
}

impl<'y> ModelledConnector<'y> {
    pub(crate) fn open(&self, config: &Settings) -> Result<Session<'y>> {
        (self.pause)(Wish::Time(Duration::from_millis(5)));
        let mut hub = self.hub.borrow_mut();
        if !hub.broker.is_up {
            let what = "opening a modelled session failed";
            return Err(Error::new(Kind::Unavailable(Server::Broker), what));
        }
        hub.last += 1;
        let timeout = u64::try_from(config.publish_timeout.as_micros()).unwrap();
        let (number, now) = (hub.last, hub.now);
        let connection = ModelledConnection::new(self.relay, config.workers, config.window, timeout, now);
        hub.connections.insert(number, connection);
        let hub = Rc::clone(&self.hub);
        Ok(Session { hub, pause: self.pause, number, state: State::Open, spins: 0 })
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

    fn find_exchange(&mut self, exchange: &str) -> Result<Presence> {
        let known = self.with(|it, _, _| it.exchanges.known.get(exchange).cloned());
        if exchange.is_empty() || known.is_some() {
            return Ok(known.unwrap_or(Presence::There));
        }
        (self.pause)(Wish::Time(Duration::from_millis(1)));
        if let State::Lost(reason) = self.state() {
            return Err(lost(reason));
        }
        let message = Message { exchange: exchange.into(), ..Message::probe() };
        Ok(self.with(|it, broker, _| it.find_exchange(broker, &message)))
    }

    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) {
        jobs.retain(|job| {
            self.with(|it, _, _| it.exchanges.saw_claim(job.id.claim));
            let was_open = *self.state() == State::Open;
            let found = self.find_exchange(&job.message.exchange);
            self.with(|it, _, _| it.dispatcher.admits(job.id, preflight_failure(found, was_open)))
        });
        self.with(|it, broker, now| it.send(broker, jobs, now));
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
                self.spins += 1;
                assert!(self.spins < SPINS_MAX, "a relay calls `receive` in a busy loop");
                return None;
            }
            self.spins = 0;
            (self.pause)(Wish::News(deadline));
        }
    }

    pub(crate) fn recall(&mut self) {
        self.with(|it, _, _| it.recall());
    }

    pub(crate) fn forsake(&mut self, reason: &str) {
        self.with(|it, broker, _| it.forsake(broker, reason));
    }

    pub(crate) fn stop_waiting_for_probe(&mut self, id: JobId, attempt: Attempt) {
        self.with(|it, _, _| it.dispatcher.stop_waiting_for_probe(id, attempt));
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
