//! Asks the broker about an exchange or a queue whose name is not in Latin-1, on a connection of its own.
//!
//! RabbitMQ 3.12 to 4.0.4 cannot format an error text that contains such a name. Instead of closing one
//! channel, they end the whole connection with 541 (INTERNAL_ERROR). On the publishing connection, one missing exchange
//! would then keep the events of all routes from being sent.

use crate::config::Settings;

use super::amiquip::client::Client;
use super::amiquip::convert::{self, ChannelError, Closed};
use super::{CLOSE_MAX, NodeOrder, Session};

impl Session {
    /// Makes a request about the exchange or queue `name`. If the broker ends the connection because it cannot format
    /// its error text, this method returns `usual_error` instead: the error with which the request usually fails.
    pub(super) fn request_about(
        &mut self,
        name: &str,
        usual_error: ChannelError,
        mut request: impl FnMut(&mut Client) -> Result<(), Closed>,
    ) -> Result<(), Closed> {
        let Some(mut other) = self.connection_for(name) else { return request(&mut self.client) };
        match request(&mut other.client) {
            Err(Closed::Connection(why)) => match convert::is_internal_error(&other.on_connection_end(why)) {
                true => Err(Closed::Channel(usual_error)),
                false => request(&mut self.client),
            },
            answer => {
                other.close(CLOSE_MAX);
                answer
            }
        }
    }

    /// Opens a second connection to the same node if `name` has characters outside Latin-1. Returns `None` if the name
    /// has none, or if connecting fails.
    pub(super) fn connection_for(&self, name: &str) -> Option<Self> {
        if is_latin(name) {
            return None;
        }
        let config = Settings { workers: 1, ..self.config.clone() };
        Self::open_in(&config, NodeOrder::First(self.connected_to.node.clone())).ok()
    }
}

/// Returns whether all characters of `name` are in Latin-1.
pub(super) fn is_latin(name: &str) -> bool {
    name.chars().all(|c| u8::try_from(c).is_ok())
}
