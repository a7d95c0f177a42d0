//! The client's connection, with a deadline on every call.
//!
//! When the broker stalls or dies, the client may wait for ever. A watchdog thread then ends the socket under it.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use amiquip::{AmqpValue, Channel, Connection, ConnectionBlockedNotification};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};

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
    watchdog: Watchdog,
}

impl Client {
    pub(super) fn new(
        mut connection: Connection,
        switch: Arc<KillSwitch>,
        frame_max: u32,
    ) -> amiquip::Result<Self> {
        let alarms = connection.listen_for_connection_blocked()?;
        let watchdog =
            Watchdog::new(Arc::clone(&switch)).map_err(|source| amiquip::Error::ForkFailed { source })?;
        Ok(Self { connection: Some(connection), alarms, frame_max, switch, watchdog })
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
        self.watchdog.within(limit, || call(connection.open_channel(None)?))
    }

    /// Closes the connection in order, or by force after `limit`.
    pub(super) fn close(&mut self, limit: Duration) {
        if let Some(connection) = self.connection.take() {
            // An error changes nothing: every outcome is known.
            let _ = self.watchdog.within(limit, || connection.close());
        }
    }

    /// Closes a connection that has failed, and returns the error that ended it.
    pub(super) fn end_reason(&mut self) -> Option<amiquip::Error> {
        let connection = self.connection.take()?;
        let (sender, closed) = bounded(1);
        // On a thread of its own, because closing joins the client's thread, which may hang.
        let closing = thread::Builder::new().name("outboxd-broker-close".into());
        closing.spawn(move || drop(sender.send(connection.close()))).ok()?;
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

/// A thread that pulls the kill switch when a call outlives its deadline. It ends when this is dropped.
struct Watchdog {
    deadlines: Sender<Option<Instant>>,
}

impl Watchdog {
    fn new(kill: Arc<KillSwitch>) -> std::io::Result<Self> {
        let (deadlines, received) = unbounded();
        thread::Builder::new().name("outboxd-watchdog".into()).spawn(move || watch(&received, &kill))?;
        Ok(Self { deadlines })
    }

    /// Makes `call`, and ends the connection under it should it take longer than `limit`.
    fn within<T>(&self, limit: Duration, call: impl FnOnce() -> T) -> T {
        // The thread lives as long as this sender, so it hears both.
        let _ = self.deadlines.send(Some(Instant::now() + limit));
        let result = call();
        let _ = self.deadlines.send(None);
        result
    }
}

fn watch(deadlines: &Receiver<Option<Instant>>, kill: &KillSwitch) {
    let mut deadline = None;
    loop {
        let heard = match deadline {
            None => deadlines.recv().map_err(RecvTimeoutError::from),
            Some(at) => deadlines.recv_deadline(at),
        };
        match heard {
            Ok(next) => deadline = next,
            Err(RecvTimeoutError::Timeout) => {
                kill.pull();
                deadline = None;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
