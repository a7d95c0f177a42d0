//! The connection to the broker from drain to drain: when another one is opened, and where.

use crate::config;
use crate::error::Result;
use crate::publisher::{Order, State, blocked};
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
