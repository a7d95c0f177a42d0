//! Provides the released types for problems with the servers and the backlog. The `outboxd` program uses `diagnosis`
//! instead.

use std::time::Duration;

pub use crate::diagnosis::ServerState as Condition;
use crate::diagnosis::alerts::WAIT_MAX;
use crate::error::{Result, Server};
use crate::outbox::Backlog;
use crate::publisher::Alarms;

impl Condition {
    /// Returns the broker's condition, given the result of a probe on an open connection.
    pub fn of_broker(probe: &Result<Alarms>) -> Self {
        match probe {
            Ok(_) => Self::Usable,
            Err(error) => Self::Blocked(error.to_string()),
        }
    }

    fn problem(&self, server: Server) -> Option<Problem> {
        match self {
            Self::Unknown | Self::Usable => None,
            Self::Blocked(reason) => Some(Problem::Blocked(reason.clone())),
            Self::Unusable(reason) => Some(Problem::Unusable(server, reason.clone())),
        }
    }
}

/// The known state of the servers and the table. A field that keeps its default value reports no problem.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Default)]
pub struct Observed<'a> {
    /// The condition of RabbitMQ.
    pub broker: Condition,
    /// The condition of PostgreSQL.
    pub database: Condition,
    /// The error of the relay's last tick, if that tick failed.
    pub tick_error: Option<&'a str>,
    /// The counts and ages of the unfinished events.
    pub backlog: Option<&'a Backlog>,
    /// The number of confirmed events whose update to PUBLISHED the table rejects.
    pub unmarked: u64,
    /// The number of DEAD events.
    pub dead: u64,
    /// The number of ordering keys that are blocked by their first event.
    pub blocked_keys: u64,
    /// The poll interval. Set it only if you do not know whether a relay is running; it enables
    /// [`Problem::Unattended`].
    pub interval: Option<Duration>,
}

/// A problem that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// The broker accepts no messages, for the given reason.
    Blocked(String),
    /// The server cannot be used, for the given reason.
    Unusable(Server, String),
    /// The last tick failed although both servers can be used.
    TickFailed(String),
    /// The oldest due event has been due for this long.
    Overdue(Duration),
    /// Failed events are being retried, and the oldest has this age. A full queue causes only this problem and not
    /// `Overdue`, because its events back off instead of staying due.
    Refused(Duration),
    /// The table rejects the update to PUBLISHED for this number of confirmed events.
    Unmarked(u64),
    /// This number of events are DEAD.
    Dead(u64),
    /// This number of events are waiting for their retry delay to end.
    BackingOff(u64),
    /// This number of ordering keys are blocked.
    BlockedKeys(u64),
    /// Events stay due although both servers can be used, so probably no relay is running.
    Unattended {
        /// The number of due events.
        due: u64,
        /// The time for which the oldest event has been due.
        oldest: Duration,
    },
}

impl Observed<'_> {
    /// Returns all problems, in the order in which an operator should address them.
    pub fn problems(&self) -> Vec<Problem> {
        let broker = self.broker.problem(Server::Broker);
        let database = self.database.problem(Server::Database);
        let are_usable = broker.is_none() && database.is_none();
        let backlog = self.backlog.cloned().unwrap_or_default();
        let is_unattended =
            are_usable && self.interval.is_some_and(|interval| backlog.is_left_lying(interval));

        let tick_error = if are_usable { self.tick_error } else { None };
        let oldest_unattended = if is_unattended { backlog.oldest_due } else { None };
        let nonzero = |count: u64| (count > 0).then_some(count);
        let problems = [
            broker,
            database,
            tick_error.map(|error| Problem::TickFailed(error.into())),
            backlog.oldest_due.filter(|age| *age > WAIT_MAX).map(Problem::Overdue),
            backlog.oldest_refused.map(Problem::Refused),
            nonzero(self.unmarked).map(Problem::Unmarked),
            nonzero(self.dead).map(Problem::Dead),
            nonzero(backlog.backing_off).map(Problem::BackingOff),
            nonzero(self.blocked_keys).map(Problem::BlockedKeys),
            oldest_unattended.map(|oldest| Problem::Unattended { due: backlog.due, oldest }),
        ];
        problems.into_iter().flatten().collect()
    }
}

impl Problem {
    /// Returns whether the problem keeps events from being published. Other problems need an operator too, but not at
    /// once.
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::Refused(age) => *age > WAIT_MAX,
            Self::Unmarked(_) | Self::Dead(_) | Self::BackingOff(_) | Self::BlockedKeys(_) => false,
            _ => true,
        }
    }

    /// Returns the arguments of the `outboxd` command that the operator should run next.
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
    fn a_blocked_broker_is_reported_instead_of_the_failed_tick_and_the_due_events() {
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

    #[test]
    fn a_failed_probe_of_the_broker_counts_as_an_alarm() {
        assert_eq!(Condition::of_broker(&Ok(Alarms::NotKnown)), Condition::Usable);
        let error = crate::publisher::blocked("low on memory");
        assert_eq!(Condition::of_broker(&Err(error.clone())), Condition::Blocked(error.to_string()));
    }

    #[test]
    fn an_unusable_server_is_reported_with_its_reason() {
        let observed = Observed { database: Condition::Unusable("gone".into()), ..Observed::default() };
        assert_eq!(observed.problems(), [Problem::Unusable(Server::Database, "gone".into())]);
    }

    #[test]
    fn each_problem_has_its_urgency_and_the_command_that_shows_more() {
        for (problem, is_urgent, command) in [
            (Problem::Refused(WAIT_MAX), false, "list --status failed"),
            (Problem::Refused(2 * WAIT_MAX), true, "list --status failed"),
            (Problem::Dead(1), false, "list --status dead"),
            (Problem::Unmarked(1), false, "check"),
            (Problem::Unattended { due: 1, oldest: WAIT_MAX }, true, "once"),
            (Problem::Overdue(2 * WAIT_MAX), true, "status"),
        ] {
            assert_eq!((problem.is_urgent(), problem.command()), (is_urgent, command), "{problem:?}");
        }
    }
}
