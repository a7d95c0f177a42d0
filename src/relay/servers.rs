//! What the relay needs of either server, as traits, so that the simulation can put models in their place. The real ones
//! are [`Outbox`] and the publisher's [`Session`], where each method is documented.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::Result;
use crate::outbox::{Batch, Claim, Confirmed, Hold, Late, Outbox, Settled, Settling, Task, Wanted};
use crate::policy::Settlement;
use crate::publisher::{Heard, Job, Order, Session, Site, State, Term};
use crate::row::Identity;
use crate::settings::Settings;

/// A claim, if any events were due, and what it brought.
pub(super) type Taken<C> = (Option<C>, Batch);

pub(super) type Confirms = (Vec<Confirmed>, Vec<Identity>);

pub(super) trait Table {
    /// Dropped, it frees its rows.
    type Claim;
    type Claiming;
    type Settling;

    fn has_session(&mut self) -> bool;
    fn begin_claim(&mut self, wanted: Wanted) -> Self::Claiming;
    fn claimed(&mut self, task: &mut Self::Claiming, until: Instant) -> Option<Result<Taken<Self::Claim>>>;
    fn keep_alive(claim: &mut Self::Claim) -> Result<Hold>;
    fn begin_settle(claim: Self::Claim, settlements: Vec<(i64, Settlement)>) -> Self::Settling;
    fn settled(
        &mut self,
        settling: &mut Self::Settling,
        until: Instant,
    ) -> Option<Result<(Settled, Duration)>>;
    fn write_late(&mut self, due: Confirms, gives_up: &dyn Fn() -> bool) -> Option<Result<Late>>;

    fn show_to_peers(&mut self, _facts: Vec<String>) {}

    fn peers(&mut self) -> Option<Vec<(String, Vec<bool>)>> {
        None
    }
}

pub(super) trait Broker {
    type Connection: Connection;

    fn open(&self, config: &Settings) -> Result<Self::Connection>;

    /// A model has one node.
    fn open_in(&self, config: &Settings, _order: Order) -> Result<Self::Connection> {
        self.open(config)
    }

    /// Opens on another thread, if there is one to be had.
    fn open_aside(&self, _config: &Settings, _order: Order) -> Option<JoinHandle<Result<Self::Connection>>> {
        None
    }
}

pub(super) trait Connection: Sized {
    fn state(&mut self) -> &State;
    fn publish(&mut self, jobs: Vec<Job>);
    fn hear(&mut self, deadline: Instant) -> Option<Heard>;
    fn answers(&mut self) -> Vec<Duration>;
    fn recall(&mut self);
    fn forsake(&mut self, reason: &str);
    fn awaits_late(&self) -> bool;

    fn site(&self) -> Option<&Site> {
        None
    }

    fn term(&mut self) -> Option<&mut Term> {
        None
    }

    /// Whether its token ends soon. The drain then takes no more claims, so that the connection can be replaced.
    fn needs_renewal(&mut self) -> bool {
        self.term().is_some_and(|term| clock::now() >= term.renew_at)
    }

    fn close(self, _limit: Duration) {}
}

impl Table for Outbox {
    type Claim = Claim;
    type Claiming = Task<Taken<Claim>>;
    type Settling = Settling;

    fn has_session(&mut self) -> bool {
        Self::has_session(self)
    }

    fn begin_claim(&mut self, wanted: Wanted) -> Self::Claiming {
        self.start(|outbox| outbox.claim_batch(wanted))
    }

    fn claimed(&mut self, task: &mut Self::Claiming, until: Instant) -> Option<Result<Taken<Claim>>> {
        self.finished(task, until)
    }

    fn keep_alive(claim: &mut Claim) -> Result<Hold> {
        claim.keep_alive()
    }

    fn begin_settle(claim: Self::Claim, settlements: Vec<(i64, Settlement)>) -> Self::Settling {
        claim.begin_settle(settlements)
    }

    fn settled(
        &mut self,
        settling: &mut Self::Settling,
        until: Instant,
    ) -> Option<Result<(Settled, Duration)>> {
        Self::settled(self, settling, until)
    }

    fn write_late(&mut self, due: Confirms, gives_up: &dyn Fn() -> bool) -> Option<Result<Late>> {
        self.interruptible(move |outbox| outbox.write_confirms(&due.0, &due.1), gives_up)
    }

    fn show_to_peers(&mut self, facts: Vec<String>) {
        Self::show_to_peers(self, facts);
    }

    fn peers(&mut self) -> Option<Vec<(String, Vec<bool>)>> {
        Self::peers(self)
    }
}

/// RabbitMQ, as `publisher` speaks to it.
#[derive(Debug)]
pub(super) struct Rabbit;

impl Broker for Rabbit {
    type Connection = Session;

    fn open(&self, config: &Settings) -> Result<Session> {
        Session::with(config)
    }

    fn open_in(&self, config: &Settings, order: Order) -> Result<Session> {
        Session::open_in(config, order)
    }

    fn open_aside(&self, config: &Settings, order: Order) -> Option<JoinHandle<Result<Session>>> {
        let config = config.clone();
        thread::Builder::new()
            .name("outboxd-broker-open".into())
            .spawn(move || Session::open_in(&config, order))
            .ok()
    }
}

impl Connection for Session {
    fn state(&mut self) -> &State {
        Self::state(self)
    }

    fn publish(&mut self, jobs: Vec<Job>) {
        Self::publish(self, jobs);
    }

    fn hear(&mut self, deadline: Instant) -> Option<Heard> {
        Self::hear(self, deadline)
    }

    fn answers(&mut self) -> Vec<Duration> {
        Self::answers(self)
    }

    fn recall(&mut self) {
        Self::recall(self);
    }

    fn forsake(&mut self, reason: &str) {
        Self::forsake(self, reason);
    }

    fn awaits_late(&self) -> bool {
        Self::awaits_late(self)
    }

    fn site(&self) -> Option<&Site> {
        Some(&self.site)
    }

    fn term(&mut self) -> Option<&mut Term> {
        self.term.as_mut()
    }

    fn close(self, limit: Duration) {
        Self::close(self, limit);
    }
}
