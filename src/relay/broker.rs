//! What the relay needs of the broker, as traits, so that the simulation can put a model in its place. The real one is the
//! publisher's [`Session`], where each method is documented.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::publisher::{ConnectedNode, Job, JobResult, NodeOrder, Session, State, TokenExpiry};

pub(super) trait Connector {
    type Connection: Connection;

    fn open_in(&self, config: &Settings, order: NodeOrder) -> Result<Self::Connection>;

    /// Opens on another thread, if there is one to be had.
    fn open_aside(
        &self,
        _config: &Settings,
        _order: NodeOrder,
    ) -> Option<JoinHandle<Result<Self::Connection>>> {
        None
    }
}

pub(super) trait Connection: Sized {
    fn state(&mut self) -> &State;
    fn publish(&mut self, jobs: Vec<Job>);
    fn receive(&mut self, deadline: Instant) -> Option<JobResult>;
    fn confirm_times(&mut self) -> Vec<Duration>;
    fn cancel_unsent(&mut self);
    fn abandon(&mut self, reason: &str);
    fn awaits_late(&self) -> bool;

    fn windows(&self) -> usize {
        0
    }

    fn node(&self) -> Option<&ConnectedNode> {
        None
    }

    fn token_expiry(&mut self) -> Option<&mut TokenExpiry> {
        None
    }

    /// Whether its token ends soon. The drain then takes no more claims, so that the connection can be replaced.
    fn needs_renewal(&mut self) -> bool {
        self.token_expiry().is_some_and(|token_expiry| clock::now() >= token_expiry.renew_at)
    }

    fn close(self, _limit: Duration) {}
}

/// RabbitMQ, as `publisher` speaks to it.
#[derive(Debug)]
pub(super) struct RabbitMq;

impl Connector for RabbitMq {
    type Connection = Session;

    fn open_in(&self, config: &Settings, order: NodeOrder) -> Result<Session> {
        Session::open_in(config, order)
    }

    fn open_aside(&self, config: &Settings, order: NodeOrder) -> Option<JoinHandle<Result<Session>>> {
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

    fn receive(&mut self, deadline: Instant) -> Option<JobResult> {
        Self::receive(self, deadline)
    }

    fn confirm_times(&mut self) -> Vec<Duration> {
        Self::answers(self)
    }

    fn cancel_unsent(&mut self) {
        Self::recall(self);
    }

    fn abandon(&mut self, reason: &str) {
        Self::forsake(self, reason);
    }

    fn awaits_late(&self) -> bool {
        Self::awaits_late(self)
    }

    fn windows(&self) -> usize {
        Self::windows(self)
    }

    fn node(&self) -> Option<&ConnectedNode> {
        Some(&self.site)
    }

    fn token_expiry(&mut self) -> Option<&mut TokenExpiry> {
        self.token_expiry.as_mut()
    }

    fn close(self, limit: Duration) {
        Self::close(self, limit);
    }
}
