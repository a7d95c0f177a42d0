//! What `status` warns of: keys that are blocked, and snapshots that hold vacuum back. Reads only.

use std::fmt;
use std::time::Duration;

use postgres::{Client, Row};

use super::query::Query;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Run, bigint, integer, seconds, values};

/// The search for blocked keys looks at this many keys, and at this many refused events.
pub const KEYS_MAX: u64 = 5_000;

/// Most blocked keys that are described.
const DESCRIBED: i64 = 20;

/// Most events that are counted behind one.
pub const DEPTH_MAX: u64 = 1_000;

/// Keys whose first unfinished event cannot be sent now.
#[derive(Debug, Clone, PartialEq)]
pub struct BlockedKeys {
    /// How many were found within the limit of [`KEYS_MAX`].
    pub count: u64,
    /// Whether there may be more than were looked at.
    pub more: bool,
    /// The first twenty: those of refused events before those of scheduled ones, the longest blocked first.
    pub heads: Vec<BlockedKey>,
}

/// A blocked key, and the event that blocks it.
#[derive(Debug, Clone, PartialEq)]
pub struct BlockedKey {
    /// The ordering key.
    pub key: String,
    /// The event's row.
    pub id: i64,
    /// Its event id.
    pub event_id: String,
    /// Its type.
    pub event_type: String,
    /// DEAD, FAILED (it backs off) or WAITING (it is scheduled).
    pub status: String,
    /// Its last error; none when it was never tried.
    pub last_error: Option<String>,
    /// Its due time in UTC, unless it is DEAD.
    pub due_at: Option<String>,
    /// How long ago its last attempt was, or its creation when there was none.
    pub age: Option<Duration>,
    /// Unfinished events behind it, counted up to [`DEPTH_MAX`] + 1.
    pub depth: u64,
}

/// Something that keeps vacuum from removing dead rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldSnapshot {
    /// `session`, `prepared transaction` or `replication slot`.
    pub kind: String,
    /// The process id, or the name of the transaction or the slot.
    pub name: String,
    /// The session's application; none when it says none.
    pub application: Option<String>,
    /// How long it has been there; none when that is not visible to us.
    pub age: Option<Duration>,
    /// Transactions that began since.
    pub transactions: u64,
    /// What a session is doing, such as `idle in transaction`; none when that is not visible to us.
    pub state: Option<String>,
}

impl Outbox {
    /// Which keys are blocked, by DEAD events too where `on_dead` says so.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn blocked_keys(&mut self) -> Result<BlockedKeys> {
        let parameters =
            values![keys_max = integer(KEYS_MAX), heads_max = DESCRIBED, depth_max = bigint(DEPTH_MAX + 1)];
        let query = Query::new("looking for blocked keys", sql::status::BLOCKED_KEYS, parameters);
        let rows = query.by_index().rows(self)?;
        let ids = rows.iter().filter_map(|row| row.get::<Option<i64>>("id").transpose());
        let heads = self.listed(&ids.collect::<Result<Vec<_>>>()?)?;
        let mut keys = BlockedKeys { count: 0, more: false, heads: Vec::new() };
        for row in rows {
            (keys.count, keys.more) = (row.count("blocked")?, row.get("more")?);
            let id: Option<i64> = row.get("id")?;
            let Some(head) = heads.iter().find(|it| Some(it.id) == id).cloned() else { continue };
            keys.heads.push(BlockedKey {
                key: head.ordering_key.unwrap_or_default(),
                id: head.id,
                event_id: head.event_id,
                event_type: head.event_type,
                due_at: head.available_at.filter(|_| head.status != "DEAD"),
                status: head.status,
                last_error: head.last_error,
                age: age(row.get("age")?),
                depth: row.count("depth")?,
            });
        }
        Ok(keys)
    }

    /// What has kept vacuum from removing dead rows for at least `age`. Where no time is visible (replication slots, or
    /// other roles' sessions without `pg_read_all_stats`), the limit is `transactions`.
    ///
    /// # Errors
    /// The database cannot be reached or refuses.
    pub fn old_snapshots(&mut self, age: Duration, transactions: u64) -> Result<Vec<OldSnapshot>> {
        self.with_session(|ready| {
            ready.session.within_limits("looking for old snapshots", move |client| {
                read_old_snapshots(client, age, transactions)
            })
        })
    }
}

pub(in crate::outbox) fn read_old_snapshots(
    client: &mut Client,
    age: Duration,
    transactions: u64,
) -> std::result::Result<Vec<OldSnapshot>, postgres::Error> {
    let least = values![seconds = seconds(age), transactions = bigint(transactions)];
    client.rows(sql::status::OLD_SNAPSHOTS, least)?.iter().map(old_snapshot).collect()
}

/// A snapshot is old when vacuum had to wait for it for this long.
pub const SNAPSHOT_AGE: Duration = Duration::from_secs(5 * 60);

/// A snapshot whose time is not visible is old after this many transactions.
pub const SNAPSHOT_TRANSACTIONS: u64 = 100_000;

/// The kind of snapshot that a session has.
const SESSION: &str = "session";

impl OldSnapshot {
    /// What ends it.
    pub fn remedy(&self) -> String {
        let name = self.name.replace('\'', "''");
        match self.kind.as_str() {
            SESSION => format!("end it with: select pg_terminate_backend({name})"),
            "replication slot" => format!("if nobody needs it: select pg_drop_replication_slot('{name}')"),
            _ => format!("end it with: rollback prepared '{name}'"),
        }
    }
}

impl fmt::Display for OldSnapshot {
    /// What it does, and whose it is.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, transactions, .. } = self;
        let application = self.application.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        let state = self.state.as_ref().map(|state| format!(", {state}")).unwrap_or_default();
        let age = match self.age {
            Some(age) => {
                format!("for {}", humantime::format_duration(Duration::from_secs(age.as_secs())))
            }
            None if kind == SESSION => "its age is not visible: grant pg_read_all_stats to the role".into(),
            None => "its age is not known".into(),
        };
        write!(
            f,
            "an old snapshot keeps vacuum from removing dead rows, and the relay slows down: {kind} \
             {name}{application}{state}, {age}, {transactions} transactions"
        )
    }
}

fn old_snapshot(row: &Row) -> std::result::Result<OldSnapshot, postgres::Error> {
    Ok(OldSnapshot {
        kind: row.try_get("kind")?,
        name: row.try_get("name")?,
        application: row.try_get("application")?,
        age: age(row.try_get("seconds")?),
        transactions: u64::try_from(row.try_get::<_, i64>("transactions")?).unwrap_or(0),
        state: row.try_get("state")?,
    })
}

fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok())
}
