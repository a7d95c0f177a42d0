//! Whether a session is open, blocked by an alarm of the broker, or lost.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::TryRecvError;

use crate::error::{Error, Kind, Result, Server};
use crate::event::Outcome;
use crate::message::Message;

use super::amiquip::AlarmNotification::{self, Blocked, Unblocked};
use super::{Job, JobId, News, Session};

/// The longest wait for the answer to a probe. The broker tells of an alarm within milliseconds.
const PROBE_MAX: Duration = Duration::from_secs(2);

/// What the session knows of its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// It takes messages, as far as is known.
    Open,
    /// The broker has stopped reading from it: a memory or disk alarm.
    Blocked {
        /// When we were told.
        since: Instant,
        /// The broker's words.
        reason: String,
    },
    /// It is gone, and why.
    Lost(String),
}

/// What a probe tells of the broker's alarms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alarms {
    /// It takes messages.
    None,
    /// It did not say.
    NotKnown,
}

/// The error of a broker that has stopped taking messages.
pub fn blocked(reason: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Broker), format!("the broker blocks publishers ({reason})"))
        .with_remedy("free its memory or disk, see rabbitmq-diagnostics alarms")
}

/// The error of a connection that has ended.
pub fn lost(reason: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Broker), format!("the broker's connection was lost: {reason}"))
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Session {
    /// The state, after reading the alarms that have come meanwhile.
    pub fn state(&mut self) -> &State {
        while !matches!(self.state, State::Lost(_)) {
            match self.client.alarms.try_recv() {
                Err(TryRecvError::Empty) => break,
                alarm => self.on_alarm(alarm.ok()),
            }
        }
        &self.state
    }

    /// Learns whether the broker takes messages, by publishing one for no queue. That needs the right to write to the
    /// default exchange.
    ///
    /// # Errors
    /// The broker blocks publishers, or the connection is lost.
    pub fn probe(&mut self) -> Result<Alarms> {
        // Claims are numbered from 1, so no event has this id.
        self.send(vec![Job::new(JobId { claim: 0, row: 0 }, Message::probe())]);
        let answer = self.wait(Instant::now() + PROBE_MAX);
        match self.state() {
            State::Open => match answer {
                Some(News::Outcome(_, Outcome::Confirmed(_))) => Ok(Alarms::None),
                Some(_) => Ok(Alarms::NotKnown),
                None => Err(Error::new(
                    Kind::Unavailable(Server::Broker),
                    format!("the broker gave no answer to a message within {PROBE_MAX:?}"),
                )),
            },
            State::Blocked { reason, .. } => Err(blocked(reason)),
            State::Lost(reason) => Err(lost(reason)),
        }
    }

    /// An alarm began or ended. `None` means that the connection ended.
    pub(super) fn on_alarm(&mut self, alarm: Option<AlarmNotification>) {
        self.state = match (alarm, &self.state) {
            (None, _) => return drop(self.on_connection_end("the connection ended".into())),
            (Some(Unblocked), _) => State::Open,
            // A second alarm: the broker blocks since the first.
            (Some(Blocked(reason)), State::Blocked { since, .. }) => State::Blocked { since: *since, reason },
            (Some(Blocked(reason)), _) => State::Blocked { since: Instant::now(), reason },
        };
        self.last_update = Instant::now(); // the lanes' deadlines start over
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
