//! Publishes messages to RabbitMQ and reports exactly one outcome for each. This module decides nothing about
//! retries, which is the job of `policy`, and none of its calls waits without a deadline.
//!
//! A [`Session`] is one connection to the broker, and a [`Job`] is one message to publish. Each channel worker is a
//! thread with its own channel in confirm mode. The main path is `session.rs`, where jobs go in and outcomes come
//! out, and `worker.rs`, where a worker publishes and reads confirms.
//!
//! **`recover.rs` explains what happens to a message whose confirm never comes.**
//!
//! | file | job |
//! |---|---|
//! | `dispatcher.rs` | tracks where each job is, so that the job gets exactly one outcome |
//! | `window.rs` | decides how many messages may be unconfirmed on a channel |
//! | `preflight.rs` | checks before sending that the exchange exists and is writable, and that headers fit a frame |
//! | `declare.rs` | declares a missing exchange, if a route asks for that |
//! | `non_latin.rs` | asks about a name that some brokers cannot put into an error |
//! | `queue_counts.rs` | asks for the numbers of queues' messages and consumers |
//! | `returns.rs` | finds the message that the broker returned as unroutable |
//! | `recover.rs` | handles a missing confirm, a closed channel and a lost connection |
//! | `suspects.rs` | decides how many messages are resent at once while looking for a faulty one |
//! | `nacks.rs` | replaces a channel that nacks every message |
//! | `state.rs` | tracks whether the connection is open, blocked by an alarm, or lost |
//! | `open.rs` | opens and closes a connection |
//! | `nodes.rs` | chooses the cluster node to connect to |
//! | `token_expiry.rs` | schedules a new connection before the login token expires |
//! | `amiquip/` | works around the faults of the AMQP client library |

mod amiquip;
mod declare;
mod dispatcher;
mod nacks;
mod nodes;
mod non_latin;
mod open;
mod preflight;
mod queue_counts;
mod recover;
mod returns;
mod session;
mod state;
mod suspects;
mod token_expiry;
pub(crate) mod topology;
mod window;
mod worker;

pub(crate) use self::amiquip::client::{ANSWER_LIMIT, BrokerInfo};
pub(crate) use self::amiquip::queue_counts::QueueCounts;
pub(crate) use nodes::NodeOrder;
pub(crate) use open::{ConnectedNode, NodeSurvey};
pub(crate) use preflight::LookupResult;
pub(crate) use queue_counts::QueueState;
pub(crate) use session::Session;
pub(crate) use state::{Alarms, State, blocked, lost};
pub(crate) use token_expiry::TokenExpiry;

#[cfg(any(test, fuzzing))]
pub(crate) use {self::amiquip::convert::table, ::amiquip::FieldTable};

use std::time::{Duration, Instant};

use crate::clock;
use crate::config::url::broker::{self, BrokerAddress};
use crate::confirm::{Ledger, Receipt, Verdict};
use crate::event::Reason;
use crate::event::last_error::{self, MissingConfirm};
use crate::event::{Event, Outcome};
use crate::message::{Message, POSSIBLE_DUPLICATE, expiration_ms};
use crate::policy;

/// How long [`Session::close`] should wait for the broker to acknowledge the close.
pub(crate) const CLOSE_MAX: Duration = Duration::from_secs(2);

/// Identifies a job, which is one message to publish. The id names the event's outbox row, and the claim (the batch of
/// rows that the relay took from the table) that the row belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct JobId {
    /// The number of the claim. A relay numbers its claims in rising order.
    pub(crate) claim: u64,
    /// The id of the event's row in the outbox table.
    pub(crate) row: i64,
}

/// A message to publish, with the flags that decide how the message is sent.
#[derive(Debug)]
pub(crate) struct Job {
    /// The claim and row that the message comes from. No two jobs on one connection may have the same id.
    pub(crate) id: JobId,
    /// The message to publish.
    pub(crate) message: Message,
    /// If true, the message is published only while no other message is unconfirmed on its channel.
    pub(crate) isolated: bool,
    /// If true, all other channels pause while this message is in flight, because the message may have ended an earlier
    /// connection. The flag has an effect only if `isolated` or `is_suspect` is set too.
    pub(crate) exclusive: bool,
    /// If true, the message is a suspect: it may be the reason why a channel closed or a connection ended. Suspects are
    /// published on a separate channel, so that they cannot disturb other messages.
    is_suspect: bool,
    /// If set, the message is a probe, which shows whether its destination confirms. A probe gets a channel to itself
    /// and waits this long for its confirm. If none comes, the connection stays open if it confirms other messages.
    probe_wait: Option<Duration>,
    /// If true, the message was published before on this connection, and may already be in a queue.
    in_doubt: bool,
    /// If true, the broker has already nacked the message once on this connection.
    was_nacked: bool,
    /// If true, the message was already resent on this connection because its exchange may have been missing.
    met_missing_exchange: bool,
    /// The time at which the message expires. No worker publishes it after that.
    deadline: Option<Instant>,
    /// The time at which a worker published the message. It is used to measure how long the confirm takes.
    sent_at: Option<Instant>,
}

impl Job {
    /// Creates an ordinary job, whose message may be in flight together with other messages on the same channel.
    /// The message's expiration counts from now.
    pub(crate) fn new(id: JobId, message: Message) -> Self {
        Self {
            id,
            deadline: message.expiration_ms.map(|ms| clock::after(Duration::from_millis(ms))),
            message,
            isolated: false,
            exclusive: false,
            is_suspect: false,
            probe_wait: None,
            in_doubt: false,
            was_nacked: false,
            met_missing_exchange: false,
            sent_at: None,
        }
    }

    /// Creates the job for an event of `claim`. If the event was in flight on several lost connections in a row, its
    /// message may be the cause. The job is then marked as a suspect, so that it is published on a separate channel.
    pub(crate) fn of(claim: u64, event: &Event, message: Message) -> Self {
        let is_suspect = policy::is_suspect(event);
        Self { is_suspect, exclusive: is_suspect, ..Self::new(JobId { claim, row: event.id }, message) }
    }

    /// Makes the job a probe, which shows whether its destination confirms within `wait`.
    pub(crate) fn into_probe(self, wait: Duration) -> Self {
        Self { probe_wait: Some(wait), ..self }
    }

    /// Returns whether this job may be published on a channel whose unconfirmed messages are in `ledger`.
    fn may_join(&self, ledger: &Ledger<Self>) -> bool {
        // A job that is `isolated` is always the only unconfirmed message on its channel, so if the ledger holds such a
        // job, that job is the first entry.
        ledger.outstanding().next().is_none_or(|first| !first.isolated && !self.isolated)
    }

    /// Prepares the job to be published now, by taking the time that it has waited off its message's expiration.
    /// Returns the job's outcome instead if it must not be published: its deadline has passed, or the relay has stopped
    /// waiting for the claims below `abandoned_below`.
    fn prepare(&mut self, abandoned_below: u64) -> Result<(), Outcome> {
        if self.id.claim < abandoned_below {
            return Err(Outcome::Unsent);
        }
        let Some(deadline) = self.deadline else { return Ok(()) };
        let left = deadline.saturating_duration_since(clock::now());
        if left.is_zero() {
            // The row has to record that an earlier copy may be in a queue. A later claim then finds it expired.
            return Err(if self.was_nacked || self.in_doubt { self.cancelled() } else { Outcome::Expired });
        }
        self.message.expiration_ms = expiration_ms(left);
        Ok(())
    }

    /// Prepares the job to be published again, by marking its message as a possible duplicate.
    fn into_resend(mut self) -> Self {
        self.message.headers.insert(POSSIBLE_DUPLICATE.into(), true.into());
        self.in_doubt = true;
        self
    }

    /// Returns the outcome for a message that the broker did not accept, given that failure as `refusal`. If the
    /// message was published before and that copy may be in a queue, a note is added to the error text. The text is
    /// stored in the row, so the next attempt is known to be a possible duplicate.
    fn refused(&self, mut refusal: Outcome) -> Outcome {
        // An exchange or a binding may have been deleted after the first publish, so with these two errors the first
        // copy may be in a queue. Any other error, such as a message that is too large, would have stopped the first
        // copy too.
        if let Outcome::Refused(reason, why) = &mut refusal {
            let lost_its_route = matches!(reason, Reason::Unroutable | Reason::NoExchange);
            if self.was_nacked || (self.in_doubt && lost_its_route) {
                *why = last_error::in_doubt(why);
            }
        }
        refusal
    }

    /// Returns the outcome of this job if it is cancelled while it waits to be published or published again.
    fn cancelled(&self) -> Outcome {
        if self.was_nacked {
            worker::outcome(self, Verdict::Nacked)
        } else if self.in_doubt {
            Outcome::unknown(MissingConfirm::ChannelClosed)
        } else {
            Outcome::Unsent
        }
    }
}

/// A result that the publisher reports to the relay.
#[derive(Debug)]
pub(crate) enum JobResult {
    /// The outcome of a job. Each job gets exactly one.
    Outcome(JobId, Outcome),
    /// The broker confirmed a job after the relay had stopped waiting and the outcome was reported as unknown.
    Late(JobId, Receipt),
    /// A probe has ended with this outcome, after its claim had stopped waiting for it.
    ProbeEnded(JobId, Outcome),
}

/// Returns how long the broker keeps a connection whose client has gone silent, or `None` if the URL switches
/// heartbeats off. The broker closes the connection after two missed heartbeats, and notices them within a third
/// interval ("Detecting Dead TCP Connections with Heartbeats" in RabbitMQ's manual).
pub(crate) fn heartbeat_timeout(text: &str) -> Option<Duration> {
    let heartbeat_s = BrokerAddress::parse(text).ok()?.heartbeat_s;
    (heartbeat_s > 0).then(|| 3 * Duration::from_secs(heartbeat_s.into()))
}

/// Returns the user name in a broker URL, and whether the URL asks for TLS. The user is `None` if the login uses the
/// client certificate instead.
pub(crate) fn login(text: &str) -> (Option<String>, bool) {
    BrokerAddress::parse(text).map_or((None, false), |address| {
        let is_encrypted = address.tls.is_some();
        ((!address.external).then_some(address.user), is_encrypted)
    })
}

/// Returns the virtual host of a broker URL, or an empty string if the URL is invalid.
pub(crate) fn vhost(text: &str) -> String {
    BrokerAddress::parse(text).map(|address| address.vhost).unwrap_or_default()
}

/// Describes a broker URL without its credentials, as `host:port/vhost` or `host:port,host:port/vhost`.
pub(crate) fn describe_url(text: &str) -> String {
    broker::describe(text)
}

#[cfg(test)]
pub(crate) mod tests;
