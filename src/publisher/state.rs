//! Tracks whether the connection is open, blocked by a resource alarm of the broker, or lost. Reconnecting is left to
//! the caller.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::TryRecvError;

use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result, Server};
use crate::event::last_error::ALARM;
use crate::event::{Outcome, Reason};
use crate::message::Message;

use super::amiquip::AlarmNotification::{self, Blocked, Unblocked};
use super::amiquip::convert;
use super::{CLOSE_MAX, Job, JobId, JobResult, LookupResult, Session};

/// How long to wait for the confirm of the test message that [`Session::alarms`] publishes. If the broker has a memory
/// or disk alarm, it reports that within milliseconds of the publish.
const TEST_MESSAGE_MAX: Duration = Duration::from_secs(2);

/// The last known state of the connection to the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// The broker accepts messages, as far as the publisher knows.
    Open,
    /// The broker has stopped reading from the connection because of a memory or disk alarm.
    Blocked {
        /// The time at which the broker's notification of the alarm was received.
        since: Instant,
        /// The reason that the broker gave, such as "low on memory".
        reason: String,
    },
    /// The connection has ended, for the reason given.
    Lost(String),
}

impl State {
    /// Returns whether the connection has ended because it needed more channels than the broker allows.
    pub(crate) fn has_met_channel_limit(&self) -> bool {
        matches!(self, Self::Lost(reason) if convert::names_limit(reason))
    }
}

/// The result of [`Session::alarms`] when the broker did not report an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Alarms {
    /// The broker confirmed or nacked the test message, so no alarm is active.
    None,
    /// The broker did not accept the test message, for example for lack of a permission, so an alarm cannot be ruled
    /// out.
    NotKnown,
}

/// Returns the error to report when the broker blocks publishers because of an alarm.
pub(crate) fn blocked(reason: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Broker), format!("{ALARM} ({reason})")).with_remedy(Remedy::step(
        "free memory or disk space on the broker; see",
        ShellCommand::new("rabbitmq-diagnostics alarms"),
    ))
}

/// Returns the error to report when the connection to the broker has been lost.
pub(crate) fn lost(reason: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Broker), format!("the broker's connection was lost: {reason}"))
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Session {
    /// Returns the connection's state, after processing any alarm notifications that have arrived.
    pub(crate) fn state(&mut self) -> &State {
        while !matches!(self.state, State::Lost(_)) {
            match self.client.alarms.try_recv() {
                Err(TryRecvError::Empty) => break,
                alarm => self.on_alarm(alarm.ok()),
            }
        }
        &self.state
    }

    /// Finds out whether the broker accepts messages, by publishing a message that reaches no queue. The user needs
    /// the write permission on the default exchange for that.
    ///
    /// # Errors
    /// Fails if the broker blocks publishers, does not answer in time, or the connection is lost.
    pub(crate) fn alarms(&mut self) -> Result<Alarms> {
        Ok(if self.refusal_of_test_message()?.is_some() { Alarms::NotKnown } else { Alarms::None })
    }

    /// Works like [`Self::alarms`]. Returns the broker's answer if that leaves the alarms unknown.
    pub(crate) fn refusal_of_test_message(&mut self) -> Result<Option<Outcome>> {
        match self.answer_to(Message::test_message())? {
            // During an alarm the broker reads no message, so even a nack shows that there is none.
            Some(Outcome::Confirmed(_) | Outcome::Nacked { .. }) => Ok(None),
            Some(refusal @ Outcome::Refused(..)) => Ok(Some(refusal)),
            _ => Err(Error::new(
                Kind::Unavailable(Server::Broker),
                format!("the broker did not confirm a test message within {TEST_MESSAGE_MAX:?}"),
            )),
        }
    }

    /// Returns the broker's error if the user may not publish to `exchange`. No queue gets a message.
    ///
    /// # Errors
    /// Fails if the broker blocks publishers, or the connection is lost.
    pub(crate) fn write_denial(&mut self, exchange: &str) -> Result<Option<String>> {
        let Some(mut other) = self.connection_for(exchange) else { return self.try_to_write(exchange) };
        let denial =
            other.try_to_write(exchange).or_else(|error| match convert::is_internal_error(error.what()) {
                true => Ok(Some(format!("the broker refuses messages for exchange {exchange:?}"))),
                false => Err(error),
            });
        other.close(CLOSE_MAX);
        denial
    }

    fn try_to_write(&mut self, exchange: &str) -> Result<Option<String>> {
        let mut message = Message { exchange: exchange.into(), ..Message::test_message() };
        if !exchange.is_empty() {
            // Another product might accept the invalid message, and deliver it.
            if self.broker().product != "RabbitMQ" {
                return Ok(None);
            }
            // Any valid message might be routed to a queue. RabbitMQ rejects a `CC` header that is not a list, but
            // checks the write permission first, so it answers 403 if the user lacks that permission, and 406
            // otherwise.
            message.headers.insert("CC".into(), "outboxd tests its write permission".into());
        }

        self.answer_to(message)?;
        let refusal = self.exchanges.known.get(exchange).and_then(LookupResult::refusal);
        Ok(refusal.filter(|outcome| outcome.reason() == Some(Reason::Denied)).map(Outcome::into_text))
    }

    /// Publishes a message that belongs to no event, and returns its outcome if that comes within [`TEST_MESSAGE_MAX`].
    fn answer_to(&mut self, message: Message) -> Result<Option<Outcome>> {
        // The message needs a job id. Claims are numbered from 1, so claim 0 cannot clash with the id of a real event.
        self.last_test_message += 1;
        let id = JobId { claim: 0, row: self.last_test_message };
        self.send(vec![Job::new(id, message)]);

        let deadline = Instant::now() + TEST_MESSAGE_MAX;
        let latencies_before = self.confirm_times.len();
        let mut others = Vec::new();
        let answer = loop {
            match self.receive(deadline) {
                Some(JobResult::Outcome(job, outcome)) if job == id => break Some(outcome),
                Some(other) => others.push(other),
                None => break None,
            }
        };
        self.dispatcher.restore_results(others);
        self.confirm_times.truncate(latencies_before);

        match self.state() {
            State::Open => Ok(answer),
            State::Blocked { reason, .. } => Err(blocked(reason)),
            State::Lost(reason) => Err(lost(reason)),
        }
    }

    /// Updates the state when an alarm begins or ends. An `alarm` of `None` means that the connection has ended.
    pub(super) fn on_alarm(&mut self, alarm: Option<AlarmNotification>) {
        self.state = match (alarm, &self.state) {
            (None, _) => return drop(self.on_connection_end("the connection ended".into())),
            (Some(Unblocked), _) => State::Open,
            // A second alarm keeps the start time of the first, because the connection has been blocked since then.
            (Some(Blocked(reason)), State::Blocked { since, .. }) => State::Blocked { since: *since, reason },
            (Some(Blocked(reason)), _) => State::Blocked { since: Instant::now(), reason },
        };
        self.last_update = Instant::now(); // Workers that waited for an alarm to end are not stuck.

        let blocked = self.state != State::Open;
        self.shared.blocked.store(blocked, Ordering::Relaxed);
        self.dispatcher.set_open(!blocked);
        if blocked {
            self.take_back_unsent();
        } else {
            self.dispatch();
        }
    }
}
