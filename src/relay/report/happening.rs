//! The notifications that an application can observe: each event's outcome, each tick, and each outage. All types here
//! are public API.

use std::time::Duration;

use crate::diagnosis::ServerState;
use crate::error::finding::Finding;
use crate::error::{Error, Server};
use crate::event::Reason;
use crate::event::{Event, Tally};
use crate::policy::Settlement;

/// A notification from the relay, which an application may count or log. It holds no payload, no URL and no password.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
#[doc(alias = "event")]
pub enum Happening<'a> {
    /// The relay has decided an event's outcome, such as PUBLISHED or FAILED. The outcome is not written to the table
    /// yet. If that write fails, the same event may be reported again later.
    Decided {
        /// The event, without its payload.
        event: &'a Event,
        /// The change that the relay will write to the event's row.
        settlement: &'a Settlement,
    },
    /// The relay has claimed a batch of events.
    Claimed {
        /// The number of events in the claim.
        events: u64,
        /// How long it took to lock and fetch the events.
        took: Duration,
    },
    /// The broker has answered a message, whether it accepted the message or not.
    Answered {
        /// The time from handing the message to the AMQP client until the broker's answer.
        took: Duration,
    },
    /// Every event of a claim has its outcome. The relay writes the outcomes to the table next.
    Completed {
        /// The number of events in the claim.
        events: u64,
        /// The time from taking the claim until its last outcome.
        took: Duration,
    },
    /// The outcomes of a claim's events are committed to the table.
    Settled {
        /// The number of events that were written with each outcome.
        tally: &'a Tally,
        /// How long it took to write and commit the outcomes.
        took: Duration,
    },
    /// A tick, which is one round of claiming and publishing due events, has ended. A long backlog takes several ticks,
    /// of about one `interval` each. During an outage, each retry counts as a tick.
    Ticked {
        /// The number of events that the tick settled with each outcome.
        tally: &'a Tally,
        /// How long the tick took.
        took: Duration,
        /// The error that ended the tick, if the tick failed.
        trouble: Option<&'a Error>,
    },
    /// Reports how many events the broker has confirmed but the relay cannot mark PUBLISHED, because the database
    /// rejects the update. This is emitted with each tick, even if the number is zero.
    Unmarked {
        /// The current number of confirmed events that cannot be marked.
        events: u64,
        /// The error with which the table rejects the update, if there are such events.
        reason: Option<&'a Error>,
    },
    /// An outage has begun, or the kind of its error has changed.
    TroubleBegan(&'a Error),
    /// Both servers are usable again.
    TroubleEnded,
    /// The state of a server has changed. The relay watches the broker connection all the time, and checks the database
    /// at each tick.
    Contact {
        /// The server whose state has changed.
        server: Server,
        /// How the server's state has changed.
        contact: Contact<'a>,
    },
    /// The relay polls early, because [`Stop::nudge`](crate::relay::Stop::nudge) was called, for example after a
    /// NOTIFY.
    Woken,
    /// The relay is alive, whether busy or idle. This is emitted about once a second or more often, except while the
    /// relay waits for a server to answer, and between your calls of `tick`.
    Alive,
    /// An attempt to publish an event did not end in a confirm. This follows the event's [`Happening::Decided`].
    Unpublished {
        /// The event, without its payload.
        event: &'a Event,
        /// Why the event was not confirmed.
        reason: Reason,
    },
    /// The relay is now connected to this RabbitMQ node, given as `host:port`. This is emitted only if the URL leads to
    /// several nodes.
    BrokerNode(&'a str),
    /// Another relay on this table publishes to another broker, so each broker gets only a part of the events. This
    /// happens only if the two relays could not see each other when the second one started, or if one has changed its
    /// broker since. It is emitted each time the other relay is seen.
    OtherBroker {
        /// True if the other relay certainly uses another broker or virtual host. False if the two relays may only be
        /// connected to different nodes of one cluster, which cannot be ruled out unless the cluster was given a name.
        is_certain: bool,
        /// A text that names the other relay, says how the brokers differ, and gives the remedy.
        reason: &'a str,
    },
    /// The relay that published to another broker is no longer seen.
    OtherBrokerGone,
    /// The relay has checked the outbox table, the source tables or the broker, and reports all problems that it found.
    /// An observer should discard the previous list that had the same `about`. Only `run` and `spawn` check the outbox
    /// table and the routes.
    Findings {
        /// Says what was checked: `"table"` for the outbox table, `"sources"` for the application's own tables from
        /// which the relay moves rows into the outbox, `"routes"` for a configuration without a usable destination,
        /// `"destinations"` for queues that confirm nothing, and `"other relays"` for a relay that stands by or has
        /// different routes.
        about: &'static str,
        /// The problems that were found. The list is empty if there are none.
        findings: &'a [Finding],
    },
    /// The list of destinations that confirm nothing has changed. Each is an exchange and a routing key, in which `*`
    /// stands for an id that differs from event to event. Their events wait in the table, while the others are sent.
    SilentDestinations(&'a [(String, String)]),
}

/// A change in the state of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "server state change")]
pub enum Contact<'a> {
    /// The server has become usable, for the first time or after an outage.
    Connected,
    /// The broker blocks publishers because of a memory or disk alarm. The text is the broker's reason. This is emitted
    /// again when the reason changes.
    Blocked(&'a str),
    /// The broker accepts messages again after an alarm.
    Unblocked,
    /// The server is unusable, for the given reason. This is emitted again when the reason changes.
    Lost(&'a str),
}

impl<'a> Contact<'a> {
    /// Returns the change to report when a server's state goes from `before` to `now`, or `None` if there is nothing to
    /// report.
    pub(super) fn between(before: &ServerState, now: &'a ServerState) -> Option<Self> {
        match now {
            _ if before == now => None,
            ServerState::Unknown => None,
            ServerState::Usable if matches!(before, ServerState::Blocked(_)) => Some(Self::Unblocked),
            ServerState::Usable => Some(Self::Connected),
            ServerState::Blocked(reason) => Some(Self::Blocked(reason)),
            ServerState::Unusable(reason) => Some(Self::Lost(reason)),
        }
    }

    /// Returns the state that the server is in after this change.
    pub(crate) fn state(self) -> ServerState {
        match self {
            Self::Connected | Self::Unblocked => ServerState::Usable,
            Self::Blocked(reason) => ServerState::Blocked(reason.into()),
            Self::Lost(reason) => ServerState::Unusable(reason.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServerState::{Blocked, Unknown, Unusable, Usable};
    use super::*;

    #[test]
    fn a_servers_state_is_reported_only_when_it_changes() {
        let mut before = Unknown;
        for (now, expected) in [
            (Unusable("refused".into()), Some(Contact::Lost("refused"))),
            (Unusable("refused".into()), None),
            (Unusable("gone".into()), Some(Contact::Lost("gone"))),
            (Usable, Some(Contact::Connected)),
            (Usable, None),
            (Blocked("low on memory".into()), Some(Contact::Blocked("low on memory"))),
            (Blocked("low on memory".into()), None),
            (Blocked("low on disk".into()), Some(Contact::Blocked("low on disk"))),
            (Usable, Some(Contact::Unblocked)),
        ] {
            assert_eq!(Contact::between(&before, &now), expected, "{before:?} to {now:?}");
            before = now;
        }
    }
}
