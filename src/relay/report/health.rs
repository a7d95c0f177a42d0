//! Tracks the state and the current outage of each server, and decides how soon the relay retries during an outage.
//! This file returns log lines to its caller and does no I/O.

use std::time::{Duration, Instant, SystemTime};

use crate::clock;
use crate::diagnosis::ServerState;
use crate::error::{Error, Kind, Server};

use super::line::LogLine;
use super::outage_log::OutageLog;

/// An outage: a server is unusable, or an error keeps the relay from using it. During an outage the relay claims
/// nothing, and no event spends an attempt.
#[derive(Debug, Clone)]
#[doc(alias = "outage")]
pub struct Trouble {
    /// The latest error. It says what failed and, where possible, how to fix it.
    pub error: Error,
    /// When this relay first noticed the outage, by this machine's clock.
    pub since: SystemTime,
    /// The start of the outage on the monotonic clock, from which its duration is measured.
    began: Instant,
}

impl Trouble {
    /// Returns an error that was noticed just now.
    pub(crate) fn new(error: Error) -> Self {
        Self { error, since: SystemTime::now(), began: clock::now() }
    }
}

/// The pause before the first retry after a transient error. The pause doubles with each further failure.
const RETRY_FIRST: Duration = Duration::from_millis(200);
/// The longest pause between two retries after a transient error.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// The state and the current outage of both servers.
#[derive(Debug, Default)]
pub(crate) struct Health {
    broker: ServerHealth,
    database: ServerHealth,
    /// The server that made the last tick fail. This is `None` if the last tick succeeded.
    failing_server: Option<Server>,
    failures_in_a_row: u32,
}

/// The state of one server and its current outage. It also remembers which errors were logged, so that they are not
/// repeated.
#[derive(Debug, Default)]
struct ServerHealth {
    state: ServerState,
    outage: Option<Trouble>,
    log: OutageLog,
}

impl Health {
    /// Records the server's current state, and returns its previous state.
    pub(super) fn replace_state(&mut self, server: Server, state: ServerState) -> ServerState {
        let known = match server {
            Server::Broker => &mut self.broker.state,
            Server::Database => &mut self.database.state,
        };
        std::mem::replace(known, state)
    }

    /// Records the result of an attempt to use the servers, and returns the lines to log.
    ///
    /// Success ends the outages of both servers. A database error ends the broker's outage only if the broker is known
    /// to be usable. A broker error says nothing about the database, because a tick tries the broker first.
    pub(super) fn update(&mut self, error: Option<Error>) -> Vec<LogLine> {
        let now = clock::now();
        self.failing_server = error.as_ref().map(Error::server);
        self.failures_in_a_row = if error.is_some() { self.failures_in_a_row.saturating_add(1) } else { 0 };

        let Self { broker, database, .. } = self;
        let lines = match error {
            None => [broker.ended(now), database.ended(now)],
            Some(error) if error.server() == Server::Broker => [Some(broker.failed(error, now)), None],
            Some(error) if broker.state == ServerState::Usable => {
                [broker.ended(now), Some(database.failed(error, now))]
            }
            Some(error) => [None, Some(database.failed(error, now))],
        };
        lines.into_iter().flatten().collect()
    }

    /// Returns the outage that made the last tick fail, if that tick failed.
    pub(crate) fn outage(&self) -> Option<&Trouble> {
        match self.failing_server? {
            Server::Broker => self.broker.outage.as_ref(),
            Server::Database => self.database.outage.as_ref(),
        }
    }

    /// Returns how long to wait before the next attempt, or `None` if there is no outage. An error that will not go
    /// away by itself is retried only after the poll `interval`.
    pub(crate) fn retry_after(&self, interval: Duration) -> Option<Duration> {
        let trouble = self.outage()?;
        // Treat a failed broker login as transient: the AMQP client cannot distinguish wrong credentials from a login
        // that a broker restart interrupted.
        let may_be_transient =
            trouble.error.is_transient() || trouble.error.kind() == Kind::Denied(Server::Broker);
        if !may_be_transient {
            return Some(interval);
        }

        let doublings = self.failures_in_a_row.saturating_sub(1).min(10);
        Some(RETRY_FIRST.saturating_mul(1 << doublings).min(RETRY_MAX).min(interval))
    }
}

impl ServerHealth {
    fn failed(&mut self, error: Error, now: Instant) -> LogLine {
        let line = self.log.failed(&error, now);
        match &mut self.outage {
            Some(trouble) => trouble.error = error,
            None => self.outage = Some(Trouble { error, since: SystemTime::now(), began: now }),
        }
        line
    }

    fn ended(&mut self, now: Instant) -> Option<LogLine> {
        let trouble = self.outage.take()?;
        self.log.ended(&trouble.error, now.saturating_duration_since(trouble.began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::report::outage_log::BEGAN;

    fn broker() -> Option<Error> {
        Some(Error::new(Kind::Unavailable(Server::Broker), "gone"))
    }

    #[test]
    fn the_retry_pause_doubles_up_to_its_limit_and_ends_with_the_outage() {
        let mut health = Health::default();
        let minute = Duration::from_secs(60);
        assert_eq!(health.retry_after(minute), None);
        health.update(broker());
        let since = health.outage().map(|it| it.since);
        let mut waits = vec![health.retry_after(minute).unwrap()];
        for _ in 0..6 {
            health.update(broker());
            assert_eq!(health.outage().map(|it| it.since), since, "the first time counts");
            waits.push(health.retry_after(minute).unwrap());
        }
        assert_eq!(
            waits.iter().map(Duration::as_millis).collect::<Vec<_>>(),
            [200, 400, 800, 1600, 3200, 5000, 5000]
        );
        health.update(None);
        assert!(health.outage().is_none());
        assert_eq!(health.retry_after(minute), None);
    }

    #[test]
    fn a_permanent_error_is_retried_at_the_next_poll() {
        let mut health = Health::default();
        health.update(Some(Error::new(Kind::Configuration, "no table")));
        assert_eq!(health.retry_after(Duration::from_secs(30)), Some(Duration::from_secs(30)));
    }

    /// An outage of one server must neither end nor hide an outage of the other server.
    #[test]
    fn database_outages_and_broker_outages_are_logged_independently() {
        let database = || Some(Error::new(Kind::Unavailable(Server::Database), "refused"));
        let mut health = Health::default();
        let mut lines_after = |result: Option<Error>, broker_is_usable: bool| -> Vec<String> {
            let state =
                if broker_is_usable { ServerState::Usable } else { ServerState::Unusable("gone".into()) };
            health.replace_state(Server::Broker, state);
            let lines = health.update(result);
            lines.iter().map(|line| line.to_string().split(" lasted=").next().unwrap().to_owned()).collect()
        };
        let began = |error: &str| format!("{BEGAN} error={error}");
        assert_eq!(lines_after(database(), false), [began("refused")]);
        assert_eq!(lines_after(broker(), false), [began("gone")]);
        assert_eq!(lines_after(database(), false), ["outage continues error=refused"]);
        let back = "the broker is usable again after an outage";
        assert_eq!(lines_after(database(), true), [back, "outage continues error=refused"]);
        assert_eq!(lines_after(None, true), ["the database is usable again after an outage"]);
        assert_eq!(lines_after(None, true), Vec::<String>::new());
    }
}
