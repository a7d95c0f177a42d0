//! Lets a test publish on one connection to the broker, without a table and without a relay.

use std::time::Instant;

use serde_json::{Map, Value};

use crate::config::Settings;
use crate::error::Result;
use crate::event;
use crate::message::Message;
use crate::publisher::{self, JobId, JobResult, Session, State};

/// A message to publish.
#[derive(Debug, Clone, Default)]
pub struct Job {
    /// The number of the job's claim and of its row, which is also its message id.
    pub number: u16,
    /// The exchange, which is the default exchange if empty.
    pub exchange: String,
    /// The routing key. A message that reaches no queue is confirmed too.
    pub routing_key: String,
    /// The message's headers.
    pub headers: Map<String, Value>,
    /// The size of the body.
    pub body_bytes: usize,
    /// If true, the message is published only while no other message is unconfirmed on its channel.
    pub isolated: bool,
}

/// The outcome of a job, without its reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The broker confirmed the message.
    Confirmed,
    /// The broker did not take the message.
    Refused,
    /// The message was sent, and no answer came.
    Unknown,
    /// The message was not sent.
    Unsent,
}

/// A connection to the broker, with its channel workers.
pub struct Publisher(Session);

impl Publisher {
    /// Connects to the broker.
    ///
    /// # Errors
    /// The broker cannot be reached, or refuses the login.
    pub fn open(settings: &Settings) -> Result<Self> {
        Session::with(settings).map(Self)
    }

    /// Hands the jobs to the workers, and returns without waiting.
    pub fn send(&mut self, jobs: impl IntoIterator<Item = Job>) {
        self.0.send(jobs.into_iter().map(internal_job).collect());
    }

    /// Returns the next outcome with the number of its job, or `None` if none comes before the deadline or the
    /// connection's state changes. Late confirms are left out.
    pub fn next_outcome(&mut self, deadline: Instant) -> Option<(u64, Outcome)> {
        loop {
            let JobResult::Outcome(id, outcome) = self.0.receive(deadline)? else { continue };
            let outcome = match outcome {
                event::Outcome::Confirmed(_) => Outcome::Confirmed,
                event::Outcome::Unknown { .. } => Outcome::Unknown,
                event::Outcome::Unsent | event::Outcome::Expired => Outcome::Unsent,
                event::Outcome::Refused(..) | event::Outcome::Nacked { .. } | event::Outcome::Invalid(_) => {
                    Outcome::Refused
                }
            };
            return Some((id.claim, outcome));
        }
    }

    /// Cancels every job that waits to be published.
    pub fn cancel_unsent(&mut self) {
        self.0.cancel_unsent();
    }

    /// Cancels the unsent jobs, and stops waiting for the confirms of the others.
    pub fn abandon(&mut self) {
        self.0.abandon(&event::last_error::MissingConfirm::HadToGoOn);
    }

    /// Returns the number of confirm times that were measured since the last call.
    pub fn take_confirm_times(&mut self) -> usize {
        self.0.confirm_times().len()
    }

    /// Returns why the connection was lost, if it was.
    pub fn lost(&mut self) -> Option<String> {
        match self.0.state() {
            State::Lost(why) => Some(why.to_string()),
            _ => None,
        }
    }
}

fn internal_job(job: Job) -> publisher::Job {
    let message = Message {
        exchange: job.exchange,
        routing_key: job.routing_key,
        message_id: job.number.to_string(),
        headers: job.headers,
        body: vec![0; job.body_bytes],
        ..Message::test_message()
    };
    let mut internal =
        publisher::Job::new(JobId { claim: job.number.into(), row: job.number.into() }, message);
    internal.isolated = job.isolated;
    internal
}
