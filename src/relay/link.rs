//! Keeps the connection to the broker from drain to drain, and decides when another one is opened and on which node.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};

use crate::clock;
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::publisher::{CLOSE_MAX, NodeOrder, State, blocked};

use super::Stop;
use super::broker::{Connection, Connector};

/// While a connection is being opened, the relay checks this often whether it should stop.
const STOP_CHECK_EVERY: Duration = Duration::from_millis(50);

pub(super) struct BrokerLink<B: Connector> {
    connector: B,
    pub(super) connection: Option<B::Connection>,
    /// The result of the thread that is opening a replacement for a connection whose token expires soon. This happens
    /// in the background, so that a slow password command delays neither events nor a stop.
    successor: Option<Receiver<Result<B::Connection>>>,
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
        // Check the replacement too. If the application has not called `tick` for a long time, the replacement was
        // opened long ago, and its own token may be about to expire.
        while let Some(mut old) = self.connection.take_if(is_due) {
            let is_valid = old.token_expiry().is_some_and(|token_expiry| clock::now() < token_expiry.ends);
            if !old.awaits_late() {
                if is_valid && self.successor.is_none() {
                    let order = match old.node() {
                        Some(connected) => NodeOrder::First(connected.node.clone()),
                        None => NodeOrder::Random,
                    };
                    self.successor = self.connector.open_in_background(config, order);
                }
                self.connection = self.take_successor();
            }

            if self.connection.is_none() && is_valid {
                if let Some(token_expiry) = old.token_expiry() {
                    if self.successor.is_some() {
                        token_expiry.check_again(clock::now());
                    } else {
                        token_expiry.postpone(clock::now());
                    }
                }
                self.connection = Some(old);
                return;
            }

            log::debug!(
                "closing the broker connection because its password has expired or is about to expire"
            );
            self.successor = None;
            old.close(CLOSE_MAX);
        }
    }

    fn take_successor(&mut self) -> Option<B::Connection> {
        let successor = self.successor.take_if(|successor| !successor.is_empty())?;
        match successor.try_recv().ok()? {
            Ok(connection) => Some(connection),
            Err(error) => {
                log::warn!(
                    "renewing the broker connection failed; \
                     keeping the old one until its password expires: {error}"
                );
                None
            }
        }
    }

    /// Returns the open connection, or opens a new one. Fails if a broker alarm has blocked the connection. That
    /// connection is kept, because RabbitMQ announces the end of the alarm on it.
    pub(super) fn connect_if_needed(&mut self, config: &Settings, stop: &Stop) -> Result<&mut B::Connection> {
        match self.connection.as_mut().map(Connection::state) {
            Some(State::Blocked { reason, .. }) => return Err(blocked(reason)),
            Some(State::Lost(reason)) => {
                log::debug!("the broker's connection was lost: {reason}");
                let node = self.connection.take().and_then(|lost| Some(lost.node()?.node.clone()));
                self.order = node.map_or(NodeOrder::Random, NodeOrder::Last);
                self.successor = None;
            }
            Some(State::Open) | None => {}
        }

        match &mut self.connection {
            Some(connection) => Ok(connection),
            slot => Ok(slot.insert(open(&self.connector, config, &self.order, stop)?)),
        }
    }
}

/// Opens a connection on another thread, so that a stop need not wait for a broker that does not answer. A thread that
/// is left behind ends within `open_timeout`.
fn open<B: Connector>(
    connector: &B,
    config: &Settings,
    order: &NodeOrder,
    stop: &Stop,
) -> Result<B::Connection> {
    let Some(opened) = connector.open_in_background(config, order.clone()) else {
        return connector.open_in(config, order.clone());
    };
    loop {
        match opened.recv_timeout(STOP_CHECK_EVERY) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) if stop.requested() => {
                return Err(Error::stopped(
                    Server::Broker,
                    "the relay was stopped while it connected to the broker",
                ));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                return Err(Error::new(Kind::Internal, "the thread that connects to the broker panicked"));
            }
        }
    }
}
