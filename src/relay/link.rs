//! Keeps the connection to the broker from drain to drain, and decides when another one is opened and on which node.

use std::thread::JoinHandle;

use crate::clock;
use crate::config::Settings;
use crate::error::Result;
use crate::publisher::{CLOSE_MAX, NodeOrder, State, TokenExpiry, blocked};

use super::broker::{Connection, Connector};

pub(super) struct BrokerLink<B: Connector> {
    connector: B,
    pub(super) connection: Option<B::Connection>,
    /// The thread that is opening a replacement for a connection whose token expires soon. This happens in the
    /// background, so that a slow password command delays neither events nor a stop.
    successor: Option<JoinHandle<Result<B::Connection>>>,
    order: NodeOrder,
}

impl<B: Connector> BrokerLink<B> {
    pub(super) fn new(connector: B) -> Self {
        Self { connector, connection: None, successor: None, order: NodeOrder::Random }
    }

    /// Replaces the connection if its password is a token that expires soon. The old connection stays in use until the
    /// new one is open, or until the token has expired.
    pub(super) fn renew(&mut self, config: &Settings) {
        // A connection that a broker alarm has blocked is not replaced, because closing it would lose the confirms that
        // come when the alarm ends.
        let is_due = |connection: &mut B::Connection| {
            connection.needs_renewal() && !matches!(connection.state(), State::Blocked { .. })
        };
        // Check the replacement too. If the application has not called `tick` for a long time, the replacement was opened
        // long ago, and its own token may be about to expire.
        while let Some(mut old) = self.connection.take_if(is_due) {
            let is_valid = old.token_expiry().is_some_and(|token_expiry| clock::now() < token_expiry.ends);
            if !old.awaits_late() {
                if is_valid && self.successor.is_none() {
                    let order = old.node().map_or(NodeOrder::Random, |it| NodeOrder::First(it.node.clone()));
                    self.successor = self.connector.open_in_background(config, order);
                }
                self.connection = self.take_successor();
            }
            if self.connection.is_none() && is_valid {
                let wait =
                    if self.successor.is_some() { TokenExpiry::check_again } else { TokenExpiry::postpone };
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

    /// Returns the open connection, or opens a new one. Fails if a broker alarm has blocked the connection. That
    /// connection is kept, because RabbitMQ announces the end of the alarm on it.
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
            slot => Ok(slot.insert(self.connector.open_in(config, self.order.clone())?)),
        }
    }
}
