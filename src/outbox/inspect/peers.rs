//! Lets the relays of one table see each other. With one statement, a session announces a few facts about its relay
//! through advisory locks, and compares them with the facts that other relays announce. It does so after each check of
//! the table. `diagnosis/split.rs` judges the differences.

use std::time::{Duration, Instant};

use postgres::{Client, Row};

use crate::config::Database;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{self, ClientExt, Values, quoted_table, values};
use crate::outbox::table::QueryResult;

pub(super) const WHAT: &str = "looking for other relays";

/// The facts that a relay announces to the other relays on its table.
#[derive(Default)]
pub(crate) struct RelayFacts {
    /// The relay's random id.
    pub(crate) relay: String,
    pub(crate) vhost: String,
    pub(crate) cluster: String,
    /// True if the broker's cluster was given a name, and so does not report a default such as `rabbit@host`.
    pub(crate) is_cluster_named: bool,
    pub(crate) hosts: String,
    pub(crate) routes: Option<String>,
}

impl RelayFacts {
    /// Returns the facts in the order in which they are announced, and in which [`Likeness`] has them. Other versions
    /// of outboxd read this list too, as far as they know it, so its order must not change.
    pub(crate) fn into_list(self) -> Vec<String> {
        let Self { relay, vhost, cluster, is_cluster_named, hosts, routes } = self;
        let mut list = vec![relay, vhost, cluster, is_cluster_named.to_string(), hosts];
        list.extend(routes);
        list
    }
}

/// Says which facts of another relay are equal to this relay's. It has a bit for each fact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Likeness(pub(crate) i32);

impl Likeness {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..1 << 7).map(Self)
    }

    /// Returns whether the session is another one of this relay's own.
    pub(crate) fn same_relay(self) -> bool {
        self.has(0)
    }

    pub(crate) fn same_vhost(self) -> bool {
        self.has(1)
    }

    pub(crate) fn same_cluster(self) -> bool {
        self.has(2)
    }

    /// Returns whether both clusters were given a name, or neither was.
    pub(crate) fn same_naming(self) -> bool {
        self.has(3)
    }

    pub(crate) fn same_hosts(self) -> bool {
        self.has(4)
    }

    /// Returns whether the other relay announces routes, whichever they are. Stage 1 announces none.
    pub(crate) fn has_routes(self) -> bool {
        self.has(5)
    }

    /// Returns whether the other relay announces routes that this one does not.
    pub(crate) fn has_other_routes(self) -> bool {
        self.has(6)
    }

    fn has(self, bit: u32) -> bool {
        self.0 & (1 << bit) != 0
    }
}

/// A session of a relay that works on the same table.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The description of the database session, such as `session 42 of app from 10.0.0.7`.
    pub(crate) session: String,
    pub(crate) likeness: Likeness,
    /// This is `None` unless both relays announce their routes.
    pub(crate) same_routes: Option<bool>,
    /// A hash of the relay's routes.
    pub(crate) routes: Option<i64>,
    /// The relay's poll interval.
    pub(crate) interval: Duration,
    pub(crate) worked: Duration,
}

/// A session of a relay that stands by on the same table.
#[derive(Debug, Clone)]
pub(crate) struct StandBy {
    pub(crate) session: String,
    pub(crate) waited: Duration,
}

/// The sessions of the other relays on a table.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peers {
    pub(crate) working: Vec<Peer>,
    pub(crate) standing_by: Vec<StandBy>,
    /// The relays to which those sessions belong, without stage 1.
    pub(crate) relays: Vec<SeenRelay>,
}

/// A relay that has a session on the table.
#[derive(Debug, Clone)]
pub(crate) struct SeenRelay {
    /// A hash of the relay's id.
    id: i64,
    /// If this is false, the relay stands by.
    pub(crate) works: bool,
    /// The time for which the relay has worked, or has stood by.
    pub(crate) age: Duration,
    /// The relay's address, if the server shows it to this role.
    pub(crate) address: Option<String>,
    /// The process ids of the relay's sessions.
    pub(crate) sessions: Vec<i32>,
}

impl Peers {
    pub(crate) fn has_working_relay(&self) -> bool {
        self.relays.iter().any(|relay| relay.works)
    }

    /// Adds the session in `row` to its relay. A relay that has taken over may still have a session that stood by.
    fn add_relay(&mut self, row: &Row, works: bool, age: Duration) -> QueryResult<()> {
        // A session that is just taking its locks may not have that of the id yet.
        let Some(id) = row.try_get("relay")? else { return Ok(()) };
        let session = row.try_get("pid")?;
        match self.relays.iter_mut().find(|relay| relay.id == id) {
            Some(relay) => {
                (relay.works, relay.age) = (relay.works, relay.age).max((works, age));
                relay.sessions.push(session);
            }
            None => {
                let address = row.try_get("address")?;
                self.relays.push(SeenRelay { id, works, age, address, sessions: vec![session] });
            }
        }
        Ok(())
    }
}

/// The values that a working relay announces.
#[derive(Debug, Clone)]
pub(crate) struct Announcement {
    /// The list of [`RelayFacts::into_list`].
    pub(crate) facts: Vec<String>,
    pub(crate) interval: Duration,
    pub(crate) working_since: Instant,
}

/// The conditions on which a relay may announce that it works.
#[derive(Debug, Clone)]
pub(crate) struct Conditions {
    /// If this is false, the relay does not work even if it meets no obstacle.
    pub(crate) may_work: bool,
    /// A working relay with one of these values keeps this relay from working.
    pub(crate) obstacles: Vec<Likeness>,
    /// If the relay does not work, it announces that it has stood by for this time.
    pub(crate) waited: Option<Duration>,
}

impl Conditions {
    const NONE: Self = Self { may_work: true, obstacles: Vec::new(), waited: None };
}

/// The result of looking for other relays.
#[derive(Default)]
pub(crate) struct Meeting {
    pub(crate) peers: Peers,
    /// True if the relay's [`Conditions`] are met.
    pub(crate) works: bool,
    /// True if the session is known to reach the server without a pooler.
    is_direct: bool,
}

/// Announces that this relay works, if the `conditions` are met. No other relay can begin to work between the check
/// and the announcement.
pub(crate) fn meet_peers(
    outbox: &mut Outbox,
    own: &Announcement,
    conditions: &Conditions,
) -> Result<Meeting> {
    let database = outbox.config.database.clone();
    outbox.with_session(|pooled| pooled.meet(&database, own, conditions))
}

/// Returns the other relays, compared with `facts`, and announces nothing. A role that may not look finds none.
pub(crate) fn peers(outbox: &mut Outbox, facts: Vec<String>) -> Result<Peers> {
    let table = quoted_table(&outbox.config.database.table);
    outbox.with_session(|pooled| {
        let (table, facts) = (table.clone(), facts.clone());
        pooled.session.on_connection(WHAT, move |connection| {
            let peers = connection.ask_fact(|client| look(client, &table, facts));
            let peers = peers.map_err(|error| failure(WHAT, &error));
            peers.or_else(|error| if error.is_transient() { Err(error) } else { Ok(Peers::default()) })
        })
    })
}

/// Makes sure that this relay has a session, because only a session makes it visible to other relays.
pub(crate) fn stay_visible(outbox: &mut Outbox) -> Result<()> {
    // Only a query shows whether the server has closed an idle session.
    outbox.ask("checking the database session", |_| Ok(()))
}

/// Begins a claim and rolls it back, without locking a row. This fails if the relay could not claim events.
pub(crate) fn rehearse_claim(outbox: &mut Outbox) -> Result<()> {
    let what = "checking that events could be claimed";
    outbox.with_session(|pooled| {
        pooled.session.ensure_writable()?;
        let rehearsal = format!("{};\nrollback", pooled.statements.of(sql::claim::BEGIN));
        pooled
            .session
            .call(what, move |client| client.batch_execute(&rehearsal).map_err(|error| failure(what, &error)))
    })
}

impl PooledSession {
    /// Announces a working relay on this session, and returns the other relays.
    pub(in crate::outbox) fn announce(&mut self, database: &Database, own: &Announcement) -> Result<Peers> {
        Ok(self.meet(database, own, &Conditions::NONE)?.peers)
    }

    fn meet(&mut self, database: &Database, own: &Announcement, conditions: &Conditions) -> Result<Meeting> {
        let name = self.session.application_name.clone();
        let values = parameters(quoted_table(&database.table), own, conditions, Some(name));
        let conditions = conditions.clone();
        // A session that is kept may have announced a broker that the relay has left since.
        let is_outdated = self.announced.replace(own.facts.clone()).is_some_and(|facts| facts != own.facts);
        let meeting = self.session.on_connection(WHAT, move |connection| {
            let meet = || {
                if is_outdated {
                    connection.client()?.batch_execute(&sql::session::WITHDRAW.text())?;
                }
                // With obstacles, the statement takes a lock that must not outlast it.
                if connection.prepared.is_for_long() && conditions.obstacles.is_empty() {
                    connection.look_up(sql::peers::MEET, values)
                } else {
                    connection.client()?.rows(sql::peers::MEET, values)
                }
            };
            let meeting = match meet().and_then(Meeting::read) {
                Ok(meeting) => meeting,
                Err(error) => {
                    let error = failure(WHAT, &error);
                    if error.is_transient() && !conditions.obstacles.is_empty() {
                        return Err(error);
                    }
                    // A role that may not run this statement can still relay events, and a working relay goes on.
                    Meeting { works: conditions.may_work, ..Meeting::default() }
                }
            };
            if meeting.is_direct {
                connection.prepared.allow();
            }
            Ok(meeting)
        })?;
        self.is_direct = meeting.is_direct;
        self.has_announced = meeting.works;
        Ok(meeting)
    }
}

/// Returns the other relays, compared with `facts`, and announces nothing.
pub(super) fn look(client: &mut Client, table: &str, facts: Vec<String>) -> QueryResult<Peers> {
    let own = Announcement { facts, interval: Duration::ZERO, working_since: Instant::now() };
    let values = parameters(table.into(), &own, &Conditions::NONE, None);
    Ok(Meeting::read(client.rows(sql::peers::MEET, values)?)?.peers)
}

fn parameters(
    table: String,
    own: &Announcement,
    conditions: &Conditions,
    application_name: Option<String>,
) -> Values<'static> {
    let seconds = |time: Duration| i32::try_from(time.as_secs()).unwrap_or(i32::MAX);
    values![
        table,
        facts = own.facts.clone(),
        application_name,
        may_work = conditions.may_work,
        obstacles = Vec::from_iter(conditions.obstacles.iter().map(|likeness| likeness.0)),
        interval_s = seconds(own.interval),
        worked_s = seconds(own.working_since.elapsed()),
        waited_s = conditions.waited.map(seconds),
    ]
}

impl Meeting {
    fn read(rows: Vec<Row>) -> QueryResult<Self> {
        let mut meeting = Self::default();
        for row in rows {
            meeting.works = row.try_get("works")?;
            meeting.is_direct = row.try_get("is_direct")?;
            let session = row.try_get("who")?;
            // A session that has gone on to work still has the lock with which it stood by.
            if row.try_get::<_, Option<bool>>("is_working")? == Some(true) {
                let peer = Peer {
                    session,
                    likeness: Likeness(row.try_get("likeness")?),
                    same_routes: row.try_get("same_routes")?,
                    routes: row.try_get("routes")?,
                    interval: duration(row.try_get("interval_s")?),
                    worked: duration(row.try_get("worked_s")?),
                };
                if peer.likeness.has_routes() {
                    meeting.peers.add_relay(&row, true, peer.worked)?;
                }
                meeting.peers.working.push(peer);
            } else if let Some(waited_s) = row.try_get("waited_s")? {
                let waited = duration(waited_s);
                meeting.peers.add_relay(&row, false, waited)?;
                meeting.peers.standing_by.push(StandBy { session, waited });
            }
        }
        Ok(meeting)
    }
}

/// A negative number of seconds counts as zero, because the server's clock may have been set back.
fn duration(seconds: i64) -> Duration {
    Duration::from_secs(seconds.try_into().unwrap_or(0))
}
