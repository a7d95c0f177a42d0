//! The connection to the broker from drain to drain: when another one is opened, and where.

use crate::clock;
use crate::config;
use crate::error::Result;
use crate::publisher::{CLOSE_MAX, Order, State, blocked};
use crate::relay::servers::{Broker, Connection};

pub(super) struct Link<B: Broker> {
    broker: B,
    pub(super) connection: Option<B::Connection>,
    order: Order,
}

impl<B: Broker> Link<B> {
    pub(super) fn to(broker: B) -> Self {
        Self { broker, connection: None, order: Order::Random }
    }

    /// Replaces a connection whose token ends soon. If no other can be opened, it is kept until that end.
    pub(super) fn renew(&mut self, config: &config::Broker) {
        // A blocked one holds messages whose confirms are still to come.
        let is_due =
            |it: &mut B::Connection| it.needs_renewal() && !matches!(it.state(), State::Blocked { .. });
        let Some(mut old) = self.connection.take_if(is_due) else { return };
        let is_valid = |it: &mut B::Connection| it.term().is_some_and(|term| clock::now() < term.ends);
        if is_valid(&mut old) && *old.state() == State::Open && !old.awaits_late() {
            let order = old.site().map_or(Order::Random, |it| Order::First(it.node.clone()));
            match self.broker.open_in(config, order) {
                Ok(new) => self.connection = Some(new),
                Err(error) => log::warn!("the broker's session is kept until its password expires: {error}"),
            }
        }
        if self.connection.is_none() && is_valid(&mut old) {
            old.term().into_iter().for_each(|term| term.postpone(clock::now()));
            self.connection = Some(old);
        } else {
            log::debug!("closing a session on the broker because its password expires");
            old.close(CLOSE_MAX);
        }
    }

    /// The live connection, or a new one. A blocked one is kept, to hear when the alarm ends.
    pub(super) fn usable(&mut self, config: &config::Broker) -> Result<&mut B::Connection> {
        match self.connection.as_mut().map(Connection::state) {
            Some(State::Blocked { reason, .. }) => return Err(blocked(reason)),
            Some(State::Lost(reason)) => {
                log::debug!("the broker's connection was lost: {reason}");
                let node = self.connection.take().and_then(|it| Some(it.site()?.node.clone()));
                self.order = node.map_or(Order::Random, Order::Last);
            }
            Some(State::Open) | None => {}
        }
        match &mut self.connection {
            Some(connection) => Ok(connection),
            slot => Ok(slot.insert(self.broker.open_in(config, self.order.clone())?)),
        }
    }
}
