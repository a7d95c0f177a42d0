//! Transactions and replication slots that hold vacuum back. Reads only.

use std::fmt;
use std::time::Duration;

use postgres::{Client, Row};

use super::blocked::age;
use crate::error::Result;
use crate::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Run, bigint, from_row, seconds, values};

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

pub(super) fn old_snapshots(
    outbox: &mut Outbox,
    age: Duration,
    transactions: u64,
) -> Result<Vec<OldSnapshot>> {
    outbox.with_session(|ready| {
        ready.session.within_limits("looking for old snapshots", move |client| {
            read_old_snapshots(client, age, transactions)
        })
    })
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
    pub(crate) fn finding(&self) -> Finding {
        Finding::warning("snapshots", self.to_string(), self.remedy())
    }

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
                format!("for {}", crate::text::age(age))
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
    let age = age(row.try_get("seconds")?);
    let transactions = u64::try_from(row.try_get::<_, i64>("transactions")?).unwrap_or(0);
    Ok(from_row!(row => OldSnapshot { kind, name, application, state; age, transactions }))
}
