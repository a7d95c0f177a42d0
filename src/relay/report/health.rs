//! Whether both servers are usable, and since when not.

use std::time::{Duration, Instant, SystemTime};

use crate::clock;
use crate::diagnosis::ServerState;
use crate::error::{Error, Kind, Server};

use super::line::Line;
use super::outage_log::OutageLog;

/// What keeps a server from being used, or the relay from using it. While it lasts nothing is claimed and no attempt is
/// spent.
#[derive(Debug, Clone)]
pub struct Trouble {
    /// The last error: what failed, and what to do about it where something can be done. Its
    /// [kind](Error::kind) says which server.
    pub error: Error,
    /// When this relay first met trouble with this server, by this machine's clock.
    pub since: SystemTime,
    first: Instant,
}

/// Between two tries while a server is in trouble that may pass.
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// What is known of both servers.
#[derive(Debug, Default)]
pub(crate) struct Health {
    broker: Record,
    database: Record,
    /// Whose trouble the last tick met.
    in_trouble: Option<Server>,
    failures_in_a_row: u32,
}

/// The trouble with one server, and what the log says of it.
#[derive(Debug, Default)]
struct Record {
    state: ServerState,
    trouble: Option<Trouble>,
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

    /// Takes in how a try went, and returns the lines for the log.
    pub(super) fn update(&mut self, error: Option<Error>) -> Vec<Line> {
        let now = clock::now();
        self.in_trouble = error.as_ref().map(|it| it.kind().server());
        self.failures_in_a_row = if error.is_some() { self.failures_in_a_row.saturating_add(1) } else { 0 };
        let (broker, database) = (&mut self.broker, &mut self.database);
        let lines = match error {
            None => [broker.ended(now), database.ended(now)],
            Some(error) if error.kind().server() == Server::Broker => [Some(broker.met(error, now)), None],
            Some(error) if broker.state == ServerState::Usable => {
                [broker.ended(now), Some(database.met(error, now))]
            }
            Some(error) => [None, Some(database.met(error, now))],
        };
        lines.into_iter().flatten().collect()
    }

    /// The trouble that the last tick met, if it met any.
    pub(crate) fn trouble(&self) -> Option<&Trouble> {
        match self.in_trouble? {
            Server::Broker => self.broker.trouble.as_ref(),
            Server::Database => self.database.trouble.as_ref(),
        }
    }

    /// How long to wait before the next try; none without trouble. What does not pass by itself waits for the next poll.
    pub(crate) fn retry_after(&self, interval: Duration) -> Option<Duration> {
        let trouble = self.trouble()?;
        // The broker's client cannot tell a refused login from one that a restart cut short.
        let may_pass = trouble.error.is_transient() || trouble.error.kind() == Kind::Denied(Server::Broker);
        if !may_pass {
            return Some(interval);
        }
        let doublings = self.failures_in_a_row.saturating_sub(1).min(10);
        Some(RETRY_FIRST.saturating_mul(1 << doublings).min(RETRY_MAX).min(interval))
    }
}

impl Record {
    fn met(&mut self, error: Error, now: Instant) -> Line {
        let line = self.log.met(&error, now);
        match &mut self.trouble {
            Some(trouble) => trouble.error = error,
            None => self.trouble = Some(Trouble { error, since: SystemTime::now(), first: now }),
        }
        line
    }

    fn ended(&mut self, now: Instant) -> Option<Line> {
        let trouble = self.trouble.take()?;
        self.log.ended(&trouble.error, now.saturating_duration_since(trouble.first))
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
    fn tries_slow_down_and_start_over() {
        let mut health = Health::default();
        let minute = Duration::from_secs(60);
        assert_eq!(health.retry_after(minute), None);
        health.update(broker());
        let since = health.trouble().map(|it| it.since);
        let mut waits = vec![health.retry_after(minute).unwrap()];
        for _ in 0..6 {
            health.update(broker());
            assert_eq!(health.trouble().map(|it| it.since), since, "the first time counts");
            waits.push(health.retry_after(minute).unwrap());
        }
        assert_eq!(
            waits.iter().map(Duration::as_millis).collect::<Vec<_>>(),
            [200, 400, 800, 1600, 3200, 5000, 5000]
        );
        health.update(None);
        assert!(health.trouble().is_none());
        assert_eq!(health.retry_after(minute), None);
    }

    #[test]
    fn what_does_not_pass_waits_for_the_beat() {
        let mut health = Health::default();
        health.update(Some(Error::new(Kind::Configuration, "no table")));
        assert_eq!(health.retry_after(Duration::from_secs(30)), Some(Duration::from_secs(30)));
    }

    /// One server's trouble neither ends another's nor hides it.
    #[test]
    fn each_server_has_its_own_trouble_and_its_own_end() {
        let database = || Some(Error::new(Kind::Unavailable(Server::Database), "refused"));
        let mut health = Health::default();
        let mut words = |result: Option<Error>, broker_is_usable: bool| -> Vec<String> {
            let state =
                if broker_is_usable { ServerState::Usable } else { ServerState::Unusable("gone".into()) };
            health.replace_state(Server::Broker, state);
            let lines = health.update(result);
            lines.iter().map(|line| line.to_string().split(" lasted=").next().unwrap().to_owned()).collect()
        };
        let began = |error: &str| format!("{BEGAN} error={error}");
        assert_eq!(words(database(), false), [began("refused")]);
        assert_eq!(words(broker(), false), [began("gone")]);
        assert_eq!(words(database(), false), ["outage continues error=refused"]);
        let back = "the broker is usable again after an outage";
        assert_eq!(words(database(), true), [back, "outage continues error=refused"]);
        assert_eq!(words(None, true), ["the database is usable again after an outage"]);
        assert_eq!(words(None, true), Vec::<String>::new());
    }
}
