//! The connection to the broker from drain to drain: when another one is opened, and where.

use std::thread::JoinHandle;

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::publisher::{CLOSE_MAX, NodeOrder, State, TokenExpiry, blocked};

use super::broker::{Connection, Connector};

pub(super) struct BrokerLink<B: Connector> {
    broker: B,
    pub(super) connection: Option<B::Connection>,
    /// Opened on a thread of its own, so that a slow password command delays neither events nor a stop.
    successor: Option<JoinHandle<Result<B::Connection>>>,
    order: NodeOrder,
}

impl<B: Connector> BrokerLink<B> {
    pub(super) fn new(broker: B) -> Self {
        Self { broker, connection: None, successor: None, order: NodeOrder::Random }
    }

    /// Replaces a connection whose token ends soon. It serves until its successor is open, or until that end.
    pub(super) fn renew(&mut self, config: &Settings) {
        // A blocked one holds messages whose confirms are still to come.
        let is_due =
            |it: &mut B::Connection| it.needs_renewal() && !matches!(it.state(), State::Blocked { .. });
        // A loop, because a successor can grow old while a host does not tick.
        while let Some(mut old) = self.connection.take_if(is_due) {
            let is_valid = old.token_expiry().is_some_and(|token_expiry| clock::now() < token_expiry.ends);
            if !old.awaits_late() {
                if is_valid && self.successor.is_none() {
                    let order = old.node().map_or(NodeOrder::Random, |it| NodeOrder::First(it.node.clone()));
                    self.successor = self.broker.open_aside(config, order);
                }
                self.connection = self.take_successor();
            }
            if self.connection.is_none() && is_valid {
                let wait =
                    if self.successor.is_some() { TokenExpiry::look_again } else { TokenExpiry::postpone };
                old.token_expiry().into_iter().for_each(|token_expiry| wait(token_expiry, clock::now()));
                self.connection = Some(old);
                return;
            }
            log::debug!("closing the broker connection because its password expires");
            self.successor = None;
            old.close(CLOSE_MAX);
        }
    }

    fn take_successor(&mut self) -> Option<B::Connection> {
        let opened = self.successor.take_if(|it| it.is_finished())?.join().ok()?;
        opened
            .inspect_err(|error| {
                log::warn!("the broker connection is kept until its password expires: {error}")
            })
            .ok()
    }

    /// The live connection, or a new one. A blocked one is kept, to hear when the alarm ends.
    pub(super) fn usable(&mut self, config: &Settings) -> Result<&mut B::Connection> {
        match self.connection.as_mut().map(Connection::state) {
            Some(State::Blocked { reason, .. }) => return Err(blocked(reason)),
            Some(State::Lost(reason)) => {
                log::debug!("the broker's connection was lost: {reason}");
                let node = self.connection.take().and_then(|it| Some(it.node()?.node.clone()));
                self.order = node.map_or(NodeOrder::Random, NodeOrder::Last);
                self.successor = None;
            }
            Some(State::Open) | None => {}
        }
        match &mut self.connection {
            Some(connection) => Ok(connection),
            slot => Ok(slot.insert(self.broker.open_in(config, self.order.clone())?)),
        }
    }
}
