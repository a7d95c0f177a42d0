//! Wraps the client library's connection so that every call has a deadline.
//!
//! When the broker stalls or dies, the client may wait for ever. A watchdog thread then shuts the socket down, which
//! makes the call return with an error.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use amiquip::{
    AmqpValue, Channel, Connection, ConnectionBlockedNotification, ExchangeDeclareOptions, FieldTable,
    QueueDeclareOptions,
};
use crossbeam_channel::{Receiver, bounded};
use serde_json::{Map, Value};

use crate::message::Message;
use crate::route::Declare;

use super::convert::{self, Closed};
use super::frame_filter::restore_close_reason;
use super::queue_counts::{self, QueueCounts};
use super::socket::KillSwitch;

/// How long to wait for the broker's answer to one request on an open connection.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// The numbers of a queue's ready messages and of its consumers, or `None` if the queue itself has not answered.
pub(in crate::publisher) type Counted = Result<Option<QueueCounts>, Closed>;

/// How long to wait for the client to report why its connection ended.
const REASON_LIMIT: Duration = Duration::from_millis(500);

/// The product name and version that the broker reports at login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerInfo {
    /// The broker's product name, such as `RabbitMQ`.
    pub(crate) product: String,
    /// The broker's version, such as `3.10.8`.
    pub(crate) version: String,
}

pub(in crate::publisher) struct Client {
    /// The client's connection, or `None` once it has been closed.
    connection: Option<Connection>,
    pub(in crate::publisher) alarms: Receiver<ConnectionBlockedNotification>,
    /// The maximum frame size in bytes, as negotiated with the broker.
    pub(in crate::publisher) frame_max: u32,
    switch: Arc<KillSwitch>,
    /// The answers that [`Client::look_up_queue`] has not waited for, by queue.
    late_answers: HashMap<String, Receiver<amiquip::Result<()>>>,
}

impl Client {
    pub(super) fn new(
        mut connection: Connection,
        switch: Arc<KillSwitch>,
        frame_max: u32,
    ) -> amiquip::Result<Self> {
        let alarms = connection.listen_for_connection_blocked()?;
        Ok(Self { connection: Some(connection), alarms, frame_max, switch, late_answers: HashMap::new() })
    }

    /// Returns the server property `name` that the broker sent at login, if that property is a string.
    pub(in crate::publisher) fn property(&self, name: &str) -> Option<String> {
        match self.connection.as_ref()?.server_properties().get(name)? {
            AmqpValue::LongString(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Opens a channel and runs `call` on it. If both together take longer than `limit`, the connection is killed.
    pub(in crate::publisher) fn on_new_channel<T>(
        &mut self,
        limit: Duration,
        call: impl FnOnce(Channel) -> amiquip::Result<T>,
    ) -> amiquip::Result<T> {
        let connection = self.connection.as_mut().ok_or(amiquip::Error::EventLoopDropped)?;
        with_deadline(limit, &self.switch, || call(connection.open_channel(None)?))
    }

    /// Asks the broker whether an exchange exists, without creating it.
    pub(in crate::publisher) fn declare_exchange_passively(&mut self, exchange: &str) -> Result<(), Closed> {
        self.on_temporary_channel(|channel| channel.exchange_declare_passive(exchange).map(drop))
    }

    /// Declares a durable exchange.
    pub(in crate::publisher) fn declare_exchange(
        &mut self,
        exchange: &str,
        kind: Declare,
    ) -> Result<(), Closed> {
        self.declare_exchange_with(exchange, kind, FieldTable::new())
    }

    /// Sends an `exchange.declare` that RabbitMQ always rejects, because its `alternate-exchange` argument is a number
    /// instead of a name. RabbitMQ checks the configure permission first, so it answers 403 if the user lacks that
    /// permission, and 406 otherwise.
    pub(in crate::publisher) fn declare_exchange_invalidly(
        &mut self,
        exchange: &str,
        kind: Declare,
    ) -> Result<(), Closed> {
        let arguments = FieldTable::from([("alternate-exchange".into(), AmqpValue::LongInt(0))]);
        self.declare_exchange_with(exchange, kind, arguments)
    }

    fn declare_exchange_with(
        &mut self,
        exchange: &str,
        kind: Declare,
        arguments: FieldTable,
    ) -> Result<(), Closed> {
        let kind = amiquip::ExchangeType::Custom(kind.name().into());
        let options =
            ExchangeDeclareOptions { durable: true, arguments, ..ExchangeDeclareOptions::default() };
        self.on_temporary_channel(|channel| channel.exchange_declare(kind, exchange, options).map(drop))
    }

    /// Declares a durable queue. The broker refuses if the queue exists with other arguments.
    pub(in crate::publisher) fn declare_queue(
        &mut self,
        queue: &str,
        arguments: &Map<String, Value>,
    ) -> Result<(), Closed> {
        let arguments = convert::table(arguments);
        let options = QueueDeclareOptions { durable: true, arguments, ..QueueDeclareOptions::default() };
        self.on_temporary_channel(|channel| channel.queue_declare(queue, options).map(drop))
    }

    pub(in crate::publisher) fn bind_queue(
        &mut self,
        queue: &str,
        exchange: &str,
        routing_key: &str,
    ) -> Result<(), Closed> {
        self.on_temporary_channel(|channel| {
            channel.queue_bind(queue, exchange, routing_key, FieldTable::new())
        })
    }

    /// Asks the broker whether a queue exists, without creating it. Returns the numbers of the queue's ready messages
    /// and of its consumers, if the broker reports them.
    pub(in crate::publisher) fn declare_queue_passively(
        &mut self,
        queue: &str,
    ) -> Result<Option<QueueCounts>, Closed> {
        self.on_temporary_channel(|channel| {
            let queue = channel.queue_declare_passive(queue)?;
            Ok(QueueCounts::of(&queue))
        })
    }

    /// Works like [`Client::declare_queue_passively`], but does not wait. The answer comes through the returned
    /// channel, or never if the queue is silent.
    pub(in crate::publisher) fn count_queue(&mut self, queue: &str) -> Result<Receiver<Counted>, Closed> {
        let channel = self.on_new_channel(ANSWER_LIMIT, Ok).map_err(|error| Closed::of(&error))?;
        let queue = queue.to_owned();
        let declare = move || {
            let answer = queue_counts::believable(&channel, &queue);
            let closed = channel.close();
            answer.and_then(|counts| closed.map(|()| counts)).map_err(|error| Closed::of(&error))
        };
        spawn_with_result("outboxd-broker-ask", declare)
            .map_err(|source| Closed::of(&amiquip::Error::ForkFailed { source }))
    }

    /// Returns whether a queue has answered, and fails if the broker says that it is missing. A silent queue never
    /// answers. So this method waits only for `limit`, and leaves the question open instead of ending the connection.
    pub(in crate::publisher) fn look_up_queue(
        &mut self,
        queue: &str,
        limit: Duration,
    ) -> Result<bool, Closed> {
        // Each open question keeps a channel and a thread, so a queue has only one.
        if self.late_answers.get(queue).is_some_and(Receiver::is_empty) {
            return Ok(false);
        }
        let channel = self.on_new_channel(ANSWER_LIMIT, Ok).map_err(|error| Closed::of(&error))?;
        let name = queue.to_owned();
        let declare = move || {
            let answer = channel.queue_declare_passive(name).map(drop);
            answer.and(channel.close())
        };
        let answer = spawn_with_result("outboxd-broker-ask", declare)
            .map_err(|source| Closed::of(&amiquip::Error::ForkFailed { source }))?;

        let Ok(found) = answer.recv_timeout(limit) else {
            self.late_answers.insert(queue.into(), answer);
            return Ok(false);
        };
        found.map(|()| true).map_err(|error| Closed::of(&error))
    }

    /// Publishes a message that reaches no queue, to see whether the broker closes the channel because of that message.
    pub(in crate::publisher) fn publish_test_message(&mut self) -> Result<(), Closed> {
        self.on_temporary_channel(|channel| {
            convert::publish(channel, &Message::test_message())?;
            // The broker does not reply to a publish. Switching on confirms is only a way to get a reply: that call
            // fails if the broker has closed the channel because of the message.
            channel.enable_publisher_confirms()
        })
    }

    /// Makes `request` on a channel of its own, because the broker closes the channel when a request fails, for example
    /// when the exchange that was asked for does not exist.
    fn on_temporary_channel<T>(
        &mut self,
        request: impl FnOnce(&Channel) -> amiquip::Result<T>,
    ) -> Result<T, Closed> {
        let answer = self.on_new_channel(ANSWER_LIMIT, |channel| {
            let answer = request(&channel);
            let closed = channel.close();
            answer.and_then(|answer| closed.map(|()| answer))
        });
        answer.map_err(|error| Closed::of(&error))
    }

    /// Closes the connection gracefully, or kills it if the broker has not answered within `limit`.
    pub(in crate::publisher) fn close(&mut self, limit: Duration) {
        if let Some(connection) = self.connection.take() {
            // An error while closing is ignored, because it cannot change any job's outcome.
            let _ = with_deadline(limit, &self.switch, || connection.close());
        }
    }

    /// Closes a connection that has failed, and returns the error that ended it.
    pub(in crate::publisher) fn end_reason(&mut self) -> Option<amiquip::Error> {
        let connection = self.connection.take()?;
        // The close runs on a thread of its own, because it joins the client's I/O thread, which may hang.
        let closed = spawn_with_result("outboxd-broker-close", || connection.close()).ok()?;
        closed.recv_timeout(REASON_LIMIT).ok()?.err().map(restore_close_reason)
    }

    /// Closes the connection after opening a channel failed with `error`, and returns the most helpful error. When its
    /// limit on channels is reached, the broker closes the whole connection. The client library reveals that reason
    /// only when we close the connection too.
    pub(in crate::publisher) fn root_cause(&mut self, error: amiquip::Error) -> amiquip::Error {
        match self.end_reason() {
            Some(closed @ amiquip::Error::ServerClosedConnection { .. }) => closed,
            _ => error,
        }
    }

    /// Resets the connection at once, without waiting for the broker.
    pub(in crate::publisher) fn kill(&mut self) {
        self.switch.pull();
        self.end_reason();
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs `call`. If the call takes longer than `limit`, a watchdog thread kills the connection, which makes the call
/// return.
fn with_deadline<T>(
    limit: Duration,
    switch: &Arc<KillSwitch>,
    call: impl FnOnce() -> amiquip::Result<T>,
) -> amiquip::Result<T> {
    // Returning from this function drops `_calling`, which wakes the watchdog and ends it.
    let (_calling, returned) = bounded::<()>(0);
    let watched = Arc::clone(switch);
    let watch = move || {
        if returned.recv_timeout(limit).is_err_and(|error| error.is_timeout()) {
            watched.pull();
        }
    };
    if let Err(source) = spawn_with_result("outboxd-watchdog", watch) {
        switch.pull();
        return Err(amiquip::Error::ForkFailed { source });
    }
    call()
}

/// Runs `work` on a new thread and returns a receiver for its result, so that the caller can wait with a deadline.
pub(in crate::publisher) fn spawn_with_result<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, result) = bounded(1);
    thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(work()))).map(|_| result)
}
