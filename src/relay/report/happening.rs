//! What a host may watch: each event's fate, each tick, and trouble as it comes and goes.

use std::time::Duration;

use crate::diagnosis::ServerState;
use crate::error::finding::Finding;
use crate::error::{Error, Server};
use crate::event::Reason;
use crate::event::{Event, Tally};
use crate::policy::Settlement;

/// Something that a host may want to count or to log. It holds no payload, no URL and no password.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
#[doc(alias = "event")]
pub enum Happening<'a> {
    /// What becomes of an event. It is not written yet: if that fails, the event is decided again later.
    Decided {
        /// The event, without its payload.
        event: &'a Event,
        /// What it becomes.
        settlement: &'a Settlement,
    },
    /// A claim was taken.
    Claimed {
        /// How many events it holds.
        events: u64,
        /// How long the claim took.
        took: Duration,
    },
    /// The broker has answered to a message, whatever it said.
    Answered {
        /// Since the message was handed to the broker's client.
        took: Duration,
    },
    /// Every event of a claim has its outcome. The settle comes next.
    Completed {
        /// How many events it holds.
        events: u64,
        /// Since it was taken.
        took: Duration,
    },
    /// What became of a claim's events is committed.
    Settled {
        /// What was written.
        tally: &'a Tally,
        /// How long writing it took.
        took: Duration,
    },
    /// A tick has ended, or a part of a long one: that is after `interval` at the latest. Also while a server is in
    /// trouble, at each try.
    Ticked {
        /// What it did.
        tally: &'a Tally,
        /// How long it took.
        took: Duration,
        /// What keeps it from working, if anything does.
        trouble: Option<&'a Error>,
    },
    /// How many events are confirmed while the table refuses to have them marked. Said with each tick.
    Unmarked {
        /// So many, as of now.
        events: u64,
        /// Why, where there are any.
        reason: Option<&'a Error>,
    },
    /// Trouble with a server has begun, or has changed its kind.
    TroubleBegan(&'a Error),
    /// Both servers are usable again.
    TroubleEnded,
    /// A server's connection has changed its state. The broker's is watched all the time, the database's at each tick.
    Contact {
        /// Which server.
        server: Server,
        /// What became of it.
        contact: Contact<'a>,
    },
    /// A nudge has ended the wait for the next poll.
    Woken,
    /// The relay goes on, working or waiting. Said at least every second, except while it waits for a server to answer.
    Alive,
    /// An attempt did not end in a confirm. Follows the event's [`Happening::Decided`].
    Unpublished {
        /// The event, without its payload.
        event: &'a Event,
        /// Why.
        reason: Reason,
    },
    /// The broker's session is on this node now, as `host:port`. Said only if the URL leads to several.
    BrokerNode(&'a str),
    /// Another relay on this table publishes to another broker, so each gets only a part of the events. Said whenever
    /// that relay is seen.
    OtherBroker {
        /// False if the two may be nodes of one cluster that has no name.
        is_certain: bool,
        /// Which relay, what differs, and what to do.
        reason: &'a str,
    },
    /// That relay is not seen any more.
    OtherBrokerGone,
    /// All that is wrong with one subject now. It replaces what was said of that subject before.
    Findings {
        /// `table` or `sources`.
        about: &'static str,
        /// Empty if all is well.
        findings: &'a [Finding],
    },
}

/// What became of the connection to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "server state change")]
pub enum Contact<'a> {
    /// The server is usable: for the first time, or again.
    Connected,
    /// The broker has stopped taking messages (a memory or disk alarm), in its own words. Said again when these change.
    Blocked(&'a str),
    /// The broker takes messages again.
    Unblocked,
    /// The server is not usable, and why. Said again when the reason is another one.
    Lost(&'a str),
}

impl<'a> Contact<'a> {
    /// What to tell of a server whose condition goes from `before` to `now`.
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
    fn only_a_change_of_state_is_a_contact() {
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
