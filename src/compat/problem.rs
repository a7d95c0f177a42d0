//! The released form of what `diagnosis` finds about the servers and the backlog. The program does not use it.

use std::time::Duration;

pub use crate::diagnosis::ServerState as Condition;
use crate::diagnosis::events::AGE_MAX;
use crate::error::{Result, Server};
use crate::outbox::Backlog;
use crate::publisher::Alarms;

impl Condition {
    /// From the result of a probe on an open session.
    pub fn of_broker(probe: &Result<Alarms>) -> Self {
        probe.as_ref().map_or_else(|error| Self::Blocked(error.to_string()), |_| Self::Usable)
    }

    fn problem(&self, server: Server) -> Option<Problem> {
        match self {
            Self::Unknown | Self::Usable => None,
            Self::Blocked(reason) => Some(Problem::Blocked(reason.clone())),
            Self::Unusable(reason) => Some(Problem::Unusable(server, reason.clone())),
        }
    }
}

/// What is known of the servers and the table. What is left at its default is no problem.
#[derive(Debug, Default)]
pub struct Observed<'a> {
    /// RabbitMQ.
    pub broker: Condition,
    /// PostgreSQL.
    pub database: Condition,
    /// Why the relay's last tick failed.
    pub tick_error: Option<&'a str>,
    /// What the unfinished events wait for.
    pub backlog: Option<&'a Backlog>,
    /// Confirmed events that the table refuses to mark.
    pub unmarked: u64,
    /// DEAD events.
    pub dead: u64,
    /// Keys that their first event blocks.
    pub blocked_keys: u64,
    /// The relay's interval, from a caller that does not know whether a relay runs.
    pub interval: Option<Duration>,
}

/// Something that an operator should look at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// The broker takes no messages, for this reason.
    Blocked(String),
    /// A server cannot be used, for this reason.
    Unusable(Server, String),
    /// The last tick failed although both servers can be used.
    TickFailed(String),
    /// The oldest due event has been due for this long.
    Overdue(Duration),
    /// Refused events are tried again, and the oldest has this age. A full queue shows only here: nothing stays due.
    Refused(Duration),
    /// The table refuses to mark so many confirmed events.
    Unmarked(u64),
    /// So many events are DEAD.
    Dead(u64),
    /// So many events back off.
    BackingOff(u64),
    /// So many keys are blocked.
    BlockedKeys(u64),
    /// Events stay due although both servers can be used: no relay seems to run.
    Unattended {
        /// How many.
        due: u64,
        /// How long the oldest has been due.
        oldest: Duration,
    },
}

impl Observed<'_> {
    /// All problems, in the order in which to look at them.
    pub fn problems(&self) -> Vec<Problem> {
        let broker = self.broker.problem(Server::Broker);
        let database = self.database.problem(Server::Database);
        let are_usable = broker.is_none() && database.is_none();
        let backlog = self.backlog.cloned().unwrap_or_default();
        let is_unattended = are_usable && self.interval.is_some_and(|it| backlog.is_left_lying(it));
        let any = |count: u64| (count > 0).then_some(count);
        let problems = [
            broker,
            database,
            self.tick_error.filter(|_| are_usable).map(|it| Problem::TickFailed(it.into())),
            backlog.oldest_due.filter(|age| *age > AGE_MAX).map(Problem::Overdue),
            backlog.oldest_refused.map(Problem::Refused),
            any(self.unmarked).map(Problem::Unmarked),
            any(self.dead).map(Problem::Dead),
            any(backlog.backing_off).map(Problem::BackingOff),
            any(self.blocked_keys).map(Problem::BlockedKeys),
            backlog
                .oldest_due
                .filter(|_| is_unattended)
                .map(|oldest| Problem::Unattended { due: backlog.due, oldest }),
        ];
        problems.into_iter().flatten().collect()
    }
}

impl Problem {
    /// Whether events do not get through. Other problems need a person, but not at once.
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::Refused(age) => *age > AGE_MAX,
            Self::Unmarked(_) | Self::Dead(_) | Self::BackingOff(_) | Self::BlockedKeys(_) => false,
            _ => true,
        }
    }

    /// The arguments of the `outboxd` command to run next.
    pub fn command(&self) -> &'static str {
        match self {
            Self::Dead(_) => "list --status dead",
            Self::Refused(_) | Self::BackingOff(_) => "list --status failed",
            Self::Unmarked(_) | Self::TickFailed(_) => "check",
            Self::Unattended { .. } => "once",
            _ => "status",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_in_trouble_explains_a_failed_tick_and_events_that_stay_due() {
        let oldest = Duration::from_secs(151);
        let backlog = Backlog { due: 2, oldest_due: Some(oldest), ..Backlog::default() };
        let interval = Some(Duration::from_secs(30));
        let mut observed =
            Observed { backlog: Some(&backlog), interval, tick_error: Some("no"), ..Observed::default() };
        assert_eq!(
            observed.problems(),
            [Problem::TickFailed("no".into()), Problem::Unattended { due: 2, oldest }]
        );
        observed.broker = Condition::Blocked("memory".into());
        assert_eq!(observed.problems(), [Problem::Blocked("memory".into())]);
        assert_eq!(Observed::default().problems(), []);
    }
}
