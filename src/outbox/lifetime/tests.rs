//! Simulates a day of the two pools of a relay with metrics, on the simulated clock.

use super::*;
use crate::testing::simulated::{Chance, set_clock};

const SECOND: Duration = Duration::from_secs(1);
const DAY_SECONDS: u64 = 86_400;

/// A server, whose origin changes at each failover or change of a setting.
#[derive(Default)]
struct Server {
    /// The times at which the origin has changed.
    changes: Vec<Instant>,
    last_login: LastLogin,
    logins: usize,
    sessions: usize,
}

/// Does with the lifetime of one session what `expiry.rs` does.
struct Session {
    lifetime: Lifetime,
    /// The number of changes before the session's login.
    changes: usize,
    opened: Instant,
    checked: Instant,
    rows: usize,
}

impl Server {
    fn log_in(&mut self) -> Origin {
        let origin = Origin::named(self.changes.len());
        self.logins += 1;
        self.last_login.record(origin.clone());
        origin
    }

    fn open(&mut self, origin: Origin) -> Session {
        self.sessions += 1;
        let (lifetime, now) = (Lifetime::new(Some(origin)), clock::now());
        Session { lifetime, changes: self.changes.len(), opened: now, checked: now, rows: 0 }
    }

    /// Uses a session, after it has been kept or replaced if that is due.
    fn work(&mut self, session: &mut Session, rows: usize) {
        let keep = |session: &mut Session, login: &LastLogin| {
            let Some(lifetime) = session.lifetime.extended(login) else { return false };
            assert!(clock::since(session.checked) < 90 * SECOND, "a firewall may have dropped the session");
            (session.lifetime, session.checked) = (lifetime, clock::now());
            true
        };
        if session.lifetime.has_expired() && !keep(session, &self.last_login) {
            let origin = self.log_in();
            if !keep(session, &self.last_login) {
                *session = self.open(origin);
            }
        }

        let is_recent = |moment: &Instant| clock::since(*moment) < 30 * SECOND;
        assert!(self.changes.get(session.changes).is_none_or(is_recent), "a change was not noticed");
        assert!(is_recent(&session.checked), "the table was not checked");
        assert!(session.rows < 1_000 || is_recent(&session.opened), "an old session serves a backlog");
        assert!(clock::since(session.opened) < 31 * 60 * SECOND, "the session never ends");
        session.rows += rows;
        session.lifetime.add_rows(rows);
    }
}

/// Runs a day in which the relay polls every `interval` seconds, and the metrics tend their session every second.
/// `each_poll` may change the server, and returns the number of rows that the poll finds.
fn day(interval: u64, mut each_poll: impl FnMut(&mut Server) -> usize) -> Server {
    set_clock(Some(Instant::now()));
    let mut server = Server::default();
    let origin = server.log_in();
    let [mut relay, mut metrics] = [(); 2].map(|()| server.open(origin.clone()));
    for second in 1..DAY_SECONDS {
        set_clock(Some(clock::after(SECOND)));
        if second % interval == 0 {
            let rows = each_poll(&mut server);
            server.work(&mut relay, rows);
        }
        server.work(&mut metrics, 0);
    }
    server
}

#[test]
fn an_idle_relay_and_its_metrics_share_one_login_in_30_seconds_and_keep_their_sessions_for_half_an_hour() {
    let server = day(1, |_| 0);
    assert!((2_880..3_000).contains(&server.logins), "{} logins", server.logins);
    assert!((94..=96).contains(&server.sessions), "{} sessions", server.sessions);
}

#[test]
fn no_session_is_used_for_30_seconds_after_a_change_or_for_long_in_a_backlog() {
    for (seed, interval) in (1..).zip([1, 7, 29, 30, 45, 100, 900]) {
        let mut chance = Chance::new(seed);
        day(interval, |server| {
            if chance.one_in(200) {
                server.changes.push(clock::now());
            }
            if chance.one_in(300) { 1_000 } else { usize::from(chance.one_in(5)) }
        });
    }
}

#[test]
fn a_session_that_opens_while_the_relays_next_login_is_due_may_be_kept() {
    set_clock(Some(Instant::now()));
    let mut server = Server::default();
    assert!(!server.last_login.is_being_repeated(), "a command has recorded no login");
    server.log_in();
    for expected in [true, false] {
        set_clock(Some(clock::after(LOGIN_EVERY + SECOND)));
        assert_eq!(server.last_login.is_being_repeated(), expected);
    }
}
