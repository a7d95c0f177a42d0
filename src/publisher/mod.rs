//! The broker: one connection, a channel in confirm mode per worker, and one outcome for each message handed over.
//! The only user of `amiquip`; decides nothing about retries. No call waits without a deadline.
//!
//! The main path is `session.rs` (hand messages over, hear their outcomes) and `worker.rs` (a worker publishes and reads
//! confirms). Beside it:
//!
//! | file | job |
//! |---|---|
//! | `dispatcher.rs` | where each job is, so that it gets exactly one outcome |
//! | `window.rs` | how many messages may be unconfirmed |
//! | `screen.rs` | checks before sending: the exchange exists, the headers fit a frame |
//! | `returns.rs` | which message the broker returned, and what to do about it |
//! | `recover.rs` | closed channels, the trial of suspects, a lost connection |
//! | `suspects.rs` | how many suspects are sent at once |
//! | `nacks.rs` | a channel that nacks for ever is replaced |
//! | `state.rs` | open, blocked by an alarm, or lost |
//! | `open.rs`, `url.rs`, `handshake.rs`, `tls.rs`, `socket.rs` | opening and closing a connection |
//! | `nodes.rs` | which node of a cluster gets it |
//! | `token_expiry.rs` | when its token ends |
//! | `client.rs`, `wire.rs` | deadlines for the client's calls; its types and errors as ours |
//! | `guard.rs`, `content.rs` | our stream under the client, which corrects what it reads and writes |

mod amiquip;
mod dispatcher;
mod nacks;
mod nodes;
mod open;
mod preflight;
mod recover;
mod returns;
mod session;
mod state;
mod suspects;
mod token_expiry;
mod window;
mod worker;

pub use self::amiquip::client::BrokerInfo;
pub(crate) use nodes::NodeOrder;
pub(crate) use open::{ConnectedNode, NodeSurvey};
pub(crate) use preflight::Presence;
pub use session::Session;
pub use state::{Alarms, State, blocked, lost};
pub(crate) use token_expiry::TokenExpiry;

#[cfg(any(test, fuzzing))]
pub(crate) use {self::amiquip::convert::table, ::amiquip::FieldTable};

use std::time::{Duration, Instant};

use crate::config::url::broker::{self, BrokerAddress};
use crate::confirm::{Ledger, Receipt, Verdict};
use crate::event::last_error;
use crate::event::{Attempt, Reason};
use crate::event::{Event, Outcome};
use crate::message::{Message, POSSIBLE_DUPLICATE};
use crate::policy::{self, Suspicion};

/// How long to wait for the broker's goodbye in [`Session::close`].
pub const CLOSE_MAX: Duration = Duration::from_secs(2);

/// Which event of which claim a message carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct JobId {
    /// Numbers the claims of a relay.
    pub claim: u64,
    /// The event's row.
    pub row: i64,
}

/// A message to publish.
#[derive(Debug)]
pub struct Job {
    /// What it is for; unique among the jobs of a session.
    pub id: JobId,
    /// What to send.
    pub message: Message,
    /// Whether it goes with no other message in flight on its channel.
    #[doc(alias = "isolated")]
    pub alone: bool,
    /// Whether the other channels wait while it is in flight, because it may be what ended an earlier connection. This
    /// counts only for a message that goes `alone` or is a suspect.
    #[doc(alias = "exclusive")]
    pub risky: bool,
    /// Whether it goes on the suspects' channel: see `suspects.rs`.
    is_suspect: bool,
    /// Whether it was sent before and may have arrived.
    in_doubt: bool,
    /// Whether the broker has nacked it on this connection.
    was_nacked: bool,
    /// When it was handed to the client.
    sent_at: Option<Instant>,
}

impl Job {
    /// A message to publish, in a window with others.
    pub fn new(id: JobId, message: Message) -> Self {
        Self {
            id,
            message,
            alone: false,
            risky: false,
            is_suspect: false,
            in_doubt: false,
            was_nacked: false,
            sent_at: None,
        }
    }

    /// The job for an event of this claim.
    pub(crate) fn of(claim: u64, event: &Event, message: Message) -> Self {
        let job = Self::new(JobId { claim, row: event.id }, message);
        match policy::suspicion(event) {
            None => job,
            Some(Suspicion::NoConfirm) => Self { is_suspect: true, ..job },
            Some(Suspicion::EndsConnection) => Self { is_suspect: true, risky: true, ..job },
        }
    }

    /// Whether the message may be published on a channel whose unconfirmed messages are in `ledger`.
    fn may_join(&self, ledger: &Ledger<Self>) -> bool {
        // A message that goes alone is the only one in its ledger, so the first one tells.
        ledger.outstanding().next().is_none_or(|first| !first.alone && !self.alone)
    }

    /// Marks the message as a possible duplicate, before it is sent again.
    fn into_resend(mut self) -> Self {
        self.message.headers.insert(POSSIBLE_DUPLICATE.into(), true.into());
        self.in_doubt = true;
        self
    }

    /// A refusal as its outcome. The row must remember that an earlier try may have reached a queue.
    fn refused(&self, mut refusal: Attempt) -> Attempt {
        // A suspect that closes its channel when it goes alone was refused the first time too.
        let lost_its_route = matches!(refusal.reason, Some(Reason::Unroutable | Reason::NoExchange));
        let may_have_arrived = self.was_nacked || (self.in_doubt && lost_its_route);
        if let (true, Outcome::Refused(why)) = (may_have_arrived, &mut refusal.outcome) {
            *why = last_error::in_doubt(why);
        }
        refusal
    }

    /// Its outcome when it is not sent (again).
    fn cancelled(&self) -> Attempt {
        if self.was_nacked {
            worker::attempt(self, Verdict::Nacked)
        } else if self.in_doubt {
            Attempt::unknown(Reason::Connection, "its channel was closed before its confirm")
        } else {
            Attempt::UNSENT
        }
    }
}

/// What the relay hears from a session.
#[derive(Debug)]
pub(crate) enum JobResult {
    /// A job's one outcome, with its reason.
    Attempt(JobId, Attempt),
    /// The confirm of a job whose outcome was given as unknown before.
    Late(JobId, Receipt),
}

/// What [`Session::wait`] returns.
#[derive(Debug)]
#[doc(alias = "JobResult")]
pub enum News {
    /// A job's one outcome.
    Outcome(JobId, Outcome),
    /// The confirm of a job whose outcome was given as unknown before.
    Late(JobId, Receipt),
}

/// Checks a broker URL without using it.
///
/// # Errors
/// What is wrong with it, without repeating any of it.
pub fn check_url(text: &str) -> Result<(), String> {
    BrokerAddress::parse(text).map(|_| ())
}

/// How long the broker keeps a connection whose client has gone silent: it closes it after two missed heartbeats,
/// which it notices within a third ("Detecting Dead TCP Connections with Heartbeats" in its manual). None when the
/// URL switches heartbeats off.
#[doc(alias = "heartbeat_timeout")]
pub fn cut_off(text: &str) -> Option<Duration> {
    let heartbeat_s = BrokerAddress::parse(text).ok()?.heartbeat_s;
    (heartbeat_s > 0).then(|| 3 * Duration::from_secs(heartbeat_s.into()))
}

/// The user that a URL names, and whether it asks for TLS. No user when the client certificate names one.
pub fn login(text: &str) -> (Option<String>, bool) {
    BrokerAddress::parse(text).map_or((None, false), |address| {
        let is_encrypted = address.tls.is_some();
        ((!address.external).then_some(address.user), is_encrypted)
    })
}

/// The virtual host that a URL names.
pub fn vhost(text: &str) -> String {
    BrokerAddress::parse(text).map(|address| address.vhost).unwrap_or_default()
}

/// The broker that a URL names, as `host:port/vhost` or `host:port,host:port/vhost`.
pub fn describe_url(text: &str) -> String {
    broker::describe(text)
}

#[cfg(test)]
pub(crate) mod tests;
