//! Transactions and replication slots that hold vacuum back. Reads only.

use std::fmt;
use std::time::Duration;

use postgres::{Client, Row};

use super::blocked::age;
use crate::error::Result;
use crate::error::finding::Finding;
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

/// An old snapshot, and how sure it is that it holds vacuum back.
pub(crate) struct SnapshotHolder {
    pub(crate) snapshot: OldSnapshot,
    /// False for a session whose time is hidden and that has no old transaction id. It may have only just begun.
    pub(crate) is_certain: bool,
    /// False if the snapshot may be old only because of another open transaction.
    is_own: bool,
}

impl SnapshotHolder {
    /// The snapshots that the library reports. It leaves out those that another open transaction accounts for, because
    /// an [`OldSnapshot`] cannot say that it may be harmless.
    pub(in crate::outbox) fn own(holders: Vec<Self>) -> Vec<OldSnapshot> {
        holders.into_iter().filter(|it| it.is_own).map(|it| it.snapshot).collect()
    }

    pub(crate) fn finding(&self) -> Finding {
        let Self { snapshot, is_certain, .. } = self;
        if *is_certain {
            return Finding::warning("snapshots", snapshot.to_string(), snapshot.remedy());
        }
        let text = format!(
            "{} is a possible cause of dead rows that vacuum cannot remove: its snapshot is {} transactions old, but it may \
             have only just begun",
            snapshot.owner(),
            snapshot.transactions
        );
        Finding::warning("snapshots", text, "grant pg_read_all_stats to the role, to see the session's age")
    }
}

impl Outbox {
    /// As [`Outbox::old_snapshots`], with the sessions that are only a possible cause.
    pub(crate) fn snapshot_holders(
        &mut self,
        age: Duration,
        transactions: u64,
    ) -> Result<Vec<SnapshotHolder>> {
        self.with_session(|pooled| {
            pooled.session.within_limits("looking for old snapshots", move |client| {
                read_holders(client, age, transactions)
            })
        })
    }
}

pub(in crate::outbox) fn read_holders(
    client: &mut Client,
    age: Duration,
    transactions: u64,
) -> std::result::Result<Vec<SnapshotHolder>, postgres::Error> {
    let least = values![seconds = seconds(age), transactions = bigint(transactions)];
    client.rows(sql::status::OLD_SNAPSHOTS, least)?.iter().map(holder).collect()
}

/// A snapshot is old when vacuum had to wait for it for this long.
pub const SNAPSHOT_AGE: Duration = Duration::from_secs(5 * 60);

/// A snapshot whose time is not visible is old after this many transactions.
pub const SNAPSHOT_TRANSACTIONS: u64 = 100_000;

/// The kind of snapshot that a session has.
const SESSION: &str = "session";

impl OldSnapshot {
    /// Such as `session 4711 (psql)`.
    fn owner(&self) -> String {
        let application = self.application.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        format!("{} {}{application}", self.kind, self.name)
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
        let Self { kind, transactions, .. } = self;
        let owner = self.owner();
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
            "an old snapshot keeps vacuum from removing dead rows, and the relay slows down: \
             {owner}{state}, {age}, {transactions} transactions"
        )
    }
}

fn holder(row: &Row) -> std::result::Result<SnapshotHolder, postgres::Error> {
    let age = age(row.try_get("seconds")?);
    let transactions = u64::try_from(row.try_get::<_, i64>("transactions")?).unwrap_or(0);
    let snapshot = from_row!(row => OldSnapshot { kind, name, application, state; age, transactions });
    Ok(from_row!(row => SnapshotHolder { is_certain, is_own; snapshot }))
}
