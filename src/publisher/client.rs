//! The client's connection, with a deadline on every call.
//!
//! When the broker stalls or dies, the client may wait for ever. A watchdog thread then ends the socket under it.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use amiquip::{AmqpValue, Channel, Connection, ConnectionBlockedNotification};
use crossbeam_channel::{Receiver, bounded};

use super::socket::KillSwitch;

/// The longest wait for the broker's answer to one request on an open connection.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// How long the client has to tell why its connection ended.
const REASON_LIMIT: Duration = Duration::from_millis(500);

/// What the broker says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerInfo {
    /// Such as `RabbitMQ`.
    pub product: String,
    /// Such as `3.10.8`.
    pub version: String,
}

pub(super) struct Client {
    /// None after its end.
    connection: Option<Connection>,
    pub(super) alarms: Receiver<ConnectionBlockedNotification>,
    /// The largest frame that both sides agreed on, in bytes.
    pub(super) frame_max: u32,
    switch: Arc<KillSwitch>,
}

impl Client {
    pub(super) fn new(
        mut connection: Connection,
        switch: Arc<KillSwitch>,
        frame_max: u32,
    ) -> amiquip::Result<Self> {
        let alarms = connection.listen_for_connection_blocked()?;
        Ok(Self { connection: Some(connection), alarms, frame_max, switch })
    }

    /// What the broker has said of itself under this name.
    pub(super) fn property(&self, name: &str) -> Option<String> {
        match self.connection.as_ref()?.server_properties().get(name)? {
            AmqpValue::LongString(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Opens a channel and makes `call` on it, both within `limit`.
    pub(super) fn on_new_channel<T>(
        &mut self,
        limit: Duration,
        call: impl FnOnce(Channel) -> amiquip::Result<T>,
    ) -> amiquip::Result<T> {
        let connection = self.connection.as_mut().ok_or(amiquip::Error::EventLoopDropped)?;
        within(limit, &self.switch, || call(connection.open_channel(None)?))
    }

    /// Closes the connection in order, or by force after `limit`.
    pub(super) fn close(&mut self, limit: Duration) {
        if let Some(connection) = self.connection.take() {
            // An error changes nothing: every outcome is known.
            let _ = within(limit, &self.switch, || connection.close());
        }
    }

    /// Closes a connection that has failed, and returns the error that ended it.
    pub(super) fn end_reason(&mut self) -> Option<amiquip::Error> {
        let connection = self.connection.take()?;
        // On a thread of its own, because closing joins the client's thread, which may hang.
        let closed = aside("outboxd-broker-close", || connection.close()).ok()?;
        closed.recv_timeout(REASON_LIMIT).ok()?.err()
    }

    /// Ends the connection at once.
    pub(super) fn kill(&mut self) {
        self.switch.pull();
        self.end_reason();
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Makes `call`, and ends the connection under it should it take longer than `limit`.
fn within<T>(
    limit: Duration,
    switch: &Arc<KillSwitch>,
    call: impl FnOnce() -> amiquip::Result<T>,
) -> amiquip::Result<T> {
    let ((_calling, returned), watched) = (bounded::<()>(0), Arc::clone(switch));
    let watch = move || returned.recv_timeout(limit).is_err_and(|it| it.is_timeout()).then(|| watched.pull());
    if let Err(source) = aside("outboxd-watchdog", watch) {
        switch.pull();
        return Err(amiquip::Error::ForkFailed { source });
    }
    call()
}

/// Runs `work` on a thread of its own, so that the wait for its result can have a deadline.
pub(super) fn aside<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, result) = bounded(1);
    thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(work()))).map(|_| result)
}
