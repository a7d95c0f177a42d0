//! What the relay needs of either server, as traits, so that the simulation can put models in their place. The real ones
//! are [`Outbox`] and the publisher's [`Session`], where each method is documented.

use std::collections::HashMap;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::clock;
use crate::error::Result;
use crate::outbox::{Batch, Claim, Confirmed, Identity, Late, Outbox, Settled, Settling, Wanted};
use crate::policy::Settlement;
use crate::publisher::{Heard, Job, Order, Session, Site, State, Term};
use crate::settings::Settings;

pub(super) trait Table {
    /// Dropped, it frees its rows.
    type Claim;
    type Settling;

    fn has_session(&mut self) -> bool;
    fn claim_batch(&mut self, wanted: &Wanted) -> Result<(Option<Self::Claim>, Batch)>;
    fn probe(claim: &mut Self::Claim) -> Result<()>;
    fn takes_any_confirm(claim: &mut Self::Claim) -> Result<bool>;
    fn touch(claim: &mut Self::Claim, after: Duration) -> Result<()>;
    fn begin_settle(claim: Self::Claim, settlements: Vec<(i64, Settlement)>) -> Self::Settling;
    fn settled(
        &mut self,
        settling: &mut Self::Settling,
        until: Instant,
    ) -> Option<Result<(Settled, Duration)>>;
    fn write_confirms(&mut self, confirmed: &[Confirmed], identities: &[Identity]) -> Result<Late>;
    fn identities(&mut self, rows: &[i64]) -> Result<HashMap<i64, Identity>>;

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
    type Settling = Settling;

    fn has_session(&mut self) -> bool {
        Self::has_session(self)
    }

    fn claim_batch(&mut self, wanted: &Wanted) -> Result<(Option<Self::Claim>, Batch)> {
        Self::claim_batch(self, wanted)
    }

    fn probe(claim: &mut Self::Claim) -> Result<()> {
        claim.probe()
    }

    fn takes_any_confirm(claim: &mut Self::Claim) -> Result<bool> {
        claim.takes_any_confirm()
    }

    fn touch(claim: &mut Self::Claim, after: Duration) -> Result<()> {
        claim.touch(after)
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

    fn write_confirms(&mut self, confirmed: &[Confirmed], identities: &[Identity]) -> Result<Late> {
        Self::write_confirms(self, confirmed, identities)
    }

    fn identities(&mut self, rows: &[i64]) -> Result<HashMap<i64, Identity>> {
        Self::identities(self, rows)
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
