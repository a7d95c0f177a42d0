//! The state of a server as a running relay knows it. This file does no I/O.
//!
//! The log, the metrics, `/readyz` and the status page all read [`ServerState`]. Two types convert to it:
//! `publisher::State` describes one connection to the broker, and `relay::Contact` describes a change of the state to
//! an observer.

use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Kind, Server};
use crate::publisher::State;
use crate::shell;

/// Says whether the relay can use a server, and if not, why.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum ServerState {
    /// The relay has not tried to use the server yet.
    #[default]
    Unknown,
    /// The server accepts work.
    Usable,
    /// The broker is connected, but blocks publishers for the given reason.
    Blocked(String),
    /// The server cannot be used, for the given reason.
    Unusable(String),
}

impl From<&State> for ServerState {
    fn from(state: &State) -> Self {
        match state {
            State::Open => Self::Usable,
            State::Blocked { reason, .. } => Self::Blocked(reason.clone()),
            State::Lost(reason) => Self::Unusable(reason.clone()),
        }
    }
}

impl ServerState {
    /// Returns a finding that describes the outage, or `None` if this state is not an outage.
    pub(crate) fn finding(&self, server: Server, table: &TableName) -> Option<Finding> {
        let (text, see) = match self {
            Self::Unknown | Self::Usable => return None,
            Self::Blocked(reason) => (
                format!("the broker blocks publishers ({reason})"),
                ShellCommand::new("rabbitmq-diagnostics alarms"),
            ),
            Self::Unusable(reason) => {
                (format!("the {server} is not usable: {reason}"), shell::outboxd("status", table))
            }
        };
        let remedy = Remedy::step("the relay resumes by itself; see:", see);
        Some(Finding::error("server", Kind::Unavailable(server), text).with_remedy(remedy))
    }
}
