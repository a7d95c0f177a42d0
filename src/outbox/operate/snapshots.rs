//! Finds the transactions and replication slots that keep vacuum from removing dead rows. This file only reads.

use std::fmt;
use std::time::Duration;

use postgres::Row;

use super::blocked::age;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::error::remedy::{Command, Remedy};
use crate::outbox::Outbox;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, bigint, from_row, seconds, values};

pub(in crate::outbox) const LOOKING_FOR_SNAPSHOTS: &str = "looking for old snapshots";

/// A session, standby, prepared transaction or replication slot that keeps vacuum from removing dead rows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OldSnapshot {
    /// The kind of the snapshot's holder: `session`, `standby`, `prepared transaction` or `replication slot`.
    pub kind: String,
    /// The process id of the session, or the name of the prepared transaction or the replication slot. A standby is
    /// named by the process id of its WAL sender.
    pub name: String,
    /// The session's `application_name`, if it has one.
    pub application: Option<String>,
    /// The age of the snapshot, or `None` if the server does not show it to this role.
    pub age: Option<Duration>,
    /// The number of transactions that have begun since the snapshot was taken.
    pub transactions: u64,
    /// The session's state, such as `idle in transaction`, or `None` if the server does not show it to this role.
    pub state: Option<String>,
    /// This is true if the snapshot is known to be old. It is false for a session whose start time is hidden from the
    /// role and that has no old transaction id, because such a session may have only just begun.
    pub is_certain: bool,
    /// This is false if the snapshot may be old only because another transaction is still open.
    pub(crate) is_own: bool,
}

/// Works like [`Outbox::old_snapshots`], but also returns the snapshots for which `is_own` is false.
pub(crate) fn snapshot_holders(
    outbox: &mut Outbox,
    age: Duration,
    transactions: u64,
) -> Result<Vec<OldSnapshot>> {
    let read = move |connection: &mut Connection<'_>| read_holders(connection, age, transactions);
    outbox.with_session(|pooled| pooled.session.on_connection(LOOKING_FOR_SNAPSHOTS, read))
}

pub(in crate::outbox) fn read_holders(
    connection: &mut Connection<'_>,
    age: Duration,
    transactions: u64,
) -> Result<Vec<OldSnapshot>> {
    let least = values![seconds = seconds(age), transactions = bigint(transactions)];
    let holders = connection
        .look_up(sql::status::OLD_SNAPSHOTS, least)
        .and_then(|rows| rows.iter().map(holder).collect());
    holders.map_err(|error| failure(LOOKING_FOR_SNAPSHOTS, &error))
}

/// A snapshot counts as old once it has held up vacuum for this long.
pub(crate) const SNAPSHOT_AGE: Duration = Duration::from_secs(5 * 60);

/// A snapshot whose age is not visible counts as old after this many transactions.
pub(crate) const SNAPSHOT_TRANSACTIONS: u64 = 100_000;

/// The value of [`OldSnapshot::kind`] for a session.
const SESSION: &str = "session";

const END_ON_STANDBY: &str =
    "end the long transaction on the standby, whose hot_standby_feedback holds the snapshot";

impl OldSnapshot {
    /// Describes the holder of the snapshot, such as `session 4711 (psql)`.
    pub(crate) fn owner(&self) -> String {
        let application = self.application.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        format!("{} {}{application}", self.kind, self.name)
    }

    /// Returns advice for the operator, with the SQL statement that releases the snapshot, if there is one.
    pub fn remedy(&self) -> String {
        self.steps().to_string()
    }

    pub(crate) fn finding(&self) -> Finding {
        if self.is_certain {
            return Finding::warning("snapshots", self.to_string(), self.steps());
        }
        let text = format!(
            "{} is a possible cause of vacuum failing to remove dead rows: its snapshot is {} \
             transactions old, but outboxd cannot see how long the session has held that snapshot",
            self.owner(),
            self.transactions
        );
        Finding::warning(
            "snapshots",
            text,
            "grant pg_read_all_stats to the role, to see how long the snapshot has been held",
        )
    }

    fn steps(&self) -> Remedy {
        let name = &self.name;
        match self.kind.as_str() {
            SESSION => Remedy::step(
                "wait until its transaction ends, or if its work may be lost, end the session with:",
                Command::Sql(format!("select pg_terminate_backend({name})")),
            ),
            // Ending the WAL sender would cut the replication, and the standby would come back with the same snapshot.
            "standby" => END_ON_STANDBY.into(),
            "replication slot" => Remedy::from(END_ON_STANDBY).then_step(
                "if the slot is no longer needed, drop it with:",
                Command::Sql(format!(
                    "select pg_drop_replication_slot({})",
                    crate::text::quote_literal(name)
                )),
            ),
            // The other participants may have committed already, so only the manager knows how the transaction must
            // end.
            _ => "have its transaction manager commit it or roll it back; without a manager, use \
                  COMMIT PREPARED or ROLLBACK PREPARED, as its other participants did"
                .into(),
        }
    }
}

impl fmt::Display for OldSnapshot {
    /// Writes a warning that says which harm the snapshot does, who holds it, and how old it is.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, transactions, .. } = self;
        let owner = self.owner();
        let state = self.state.as_ref().map(|state| format!(", {state}")).unwrap_or_default();
        let age = match self.age {
            Some(age) => {
                format!("for {}", crate::text::age(age))
            }
            None if kind == SESSION && self.state.is_none() => {
                "for an unknown time (to see how long, grant pg_read_all_stats to the role)".into()
            }
            None => "for an unknown time".into(),
        };
        write!(
            f,
            "an old snapshot keeps vacuum from removing dead rows, which slows the relay down; the snapshot \
             is {transactions} transactions old, and has been held by {owner}{state}, {age}"
        )
    }
}

fn holder(row: &Row) -> std::result::Result<OldSnapshot, postgres::Error> {
    let age = age(row.try_get("seconds")?);
    let transactions = u64::try_from(row.try_get::<_, i64>("transactions")?).unwrap_or(0);
    let snapshot = from_row!(row => OldSnapshot {
        kind, name, application, state, is_certain, is_own; age, transactions
    });
    Ok(snapshot)
}
