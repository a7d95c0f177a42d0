//! The table: claim, settle, append, status, and what an operator does by hand. The only user of the `postgres` crate;
//! decides nothing.
//!
//! A claim is one transaction. Its row locks are the lease: nobody else sends these events while it is open, a
//! relay that dies frees them at once, and one that freezes or vanishes loses them to the server's time limits.
//! Settling writes what became of them and commits.
//!
//! # For an application
//! [`append`] and [`append_all`] write events in the application's own transaction, to the table `event_outbox`; a
//! [`Writer`] to one of another name. [`inbox`] is for consumers. [`init()`] makes the table, or completes one that is
//! there: in a deployment `outboxd init` does it, with a role that owns the table; tests call the function.
//!
//! # For an operator
//! An [`Outbox`] has what the commands do: `list`, `show`, `retry`, `skip`, `purge`, `backlog` and the like. It opens a
//! session when it is first asked, and waits 20 s at most for each answer of the server, besides what opening takes. A
//! [`Relay`](crate::relay::Relay::outbox) lends its own.

mod append;
mod claim;
mod connect;
mod ids;
pub mod inbox;
mod inspect;
mod listen;
mod operate;
mod released;
mod settle;
mod sql;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::{Claim as ClaimConfig, Database, Fallback, TableName};
use crate::error::Result;

pub use append::{Writer, append, append_all};
pub use operate::backlog::{Backlog, StatusCount, Unfinished};
pub use operate::{
    BlockedKey, BlockedKeys, Changes, Deadline, Filter, List, Listed, Listing, Moment, Purge, Reference,
    Retry, Show, Shown, Skip, Standing, Status, Way, When,
};
pub use table::notify::notify_sql;
pub use table::schema::{Initialised, init, init_notify, schema_sql};

// Public for the binary and the benchmark. They are released, and stay.
#[doc(hidden)]
pub use {
    append::enqueue,
    claim::batch::{Left, Scope},
    claim::lease::Claim,
    claim::order::Chain,
    inspect::{Grants, Inspector, Kind as EventKind, Onlooker, Plan, Sees, ServerFacts, Suggestion},
    listen::Listener,
    operate::backlog::ServerInfo,
    operate::{
        DEPTH_MAX, KEYS_MAX, OldSnapshot, PURGEABLE, RETRYABLE, SKIPPABLE, SNAPSHOT_AGE,
        SNAPSHOT_TRANSACTIONS,
    },
    released::{Claimed, Look, LostClaim},
    settle::apart::{Settled, Unsettled},
    settle::late::{Confirmed, Late},
    table::advice::advice,
};

pub(crate) use claim::batch::{Batch, Identity, PassedOver, Wanted};
pub(crate) use claim::search::BARRED_MAX;
pub(crate) use settle::{Settling, apart::confirms};

/// The client whose transactions [`append`] takes: hosts that use it from here have the same version.
pub use postgres;

use connect::address::Address;
use connect::session::{DatabaseSession, Opening};
use sql::Statements;

/// How long a session is reused. A smart shutdown waits for all sessions to end. And only a new session notices that the
/// server has become read-only, or that its name leads elsewhere.
const SESSION_LIFE: Duration = Duration::from_secs(30);

/// The outbox, with the sessions that are open on it and at rest.
pub struct Outbox {
    database: Database,
    claim: ClaimConfig,
    resting: Vec<Ready>,
    opening: Opening,
    /// How many rows are likely to fit into `batch_bytes`, by the last claims.
    rows_fitting: usize,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("database", &self.database).finish_non_exhaustive()
    }
}

/// A session on a table that was looked at, with the statements that fit it.
struct Ready {
    session: DatabaseSession,
    statements: Arc<Statements>,
    opened: Instant,
}

impl Outbox {
    /// An outbox without a session; each is opened when it is needed.
    pub fn new(database: Database, claim: ClaimConfig) -> Self {
        Self { database, claim, resting: Vec::new(), opening: Opening::default(), rows_fitting: usize::MAX }
    }

    /// The table's name.
    pub fn table(&self) -> &TableName {
        &self.database.table
    }

    /// Does `work` on a session, which then goes back to rest.
    fn with_session<T>(&mut self, work: impl Fn(&mut Ready) -> Result<T>) -> Result<T> {
        let (ready, done) = self.take_session(work)?;
        self.resting.push(ready);
        Ok(done)
    }

    /// Does `work` on a session, and hands the session over. An error drops it, and with it any open transaction.
    ///
    /// A resting session may have been closed meanwhile. `work` is then done again on a new one, so it must be repeatable.
    fn take_session<T>(&mut self, work: impl Fn(&mut Ready) -> Result<T>) -> Result<(Ready, T)> {
        self.resting.retain(|ready| ready.opened.elapsed() < SESSION_LIFE);
        if let Some(mut ready) = self.resting.pop() {
            match work(&mut ready) {
                Ok(done) => return Ok((ready, done)),
                Err(error) if !error.is_transient() => return Err(error),
                // The others are as old, and not worth a try.
                Err(_) => self.resting.clear(),
            }
        }
        let mut ready = Ready::open(&self.database, Some(&self.claim), &mut self.opening)?;
        work(&mut ready).map(|done| (ready, done))
    }
}

impl Ready {
    /// Without a claim's configuration it is not for claiming.
    fn open(database: &Database, claim: Option<&ClaimConfig>, opening: &mut Opening) -> Result<Self> {
        let mut session = opening.open(database)?;
        let table = database.table.clone();
        let begin = session.begin();
        let fit =
            session.call("looking at the table", move |client| table::shape::fit(client, &begin, &table))?;
        let on_dead = claim.map(|it| it.on_dead).unwrap_or_default();
        let statements = Arc::new(Statements::new(database, on_dead, fit));
        Ok(Self { session, statements, opened: Instant::now() })
    }
}

/// Checks a database URL without using it; the fallbacks stand for what it leaves out.
///
/// # Errors
/// What is wrong with it, without repeating any of it.
#[doc(hidden)]
pub fn check_url(url: &str, fallbacks: &[Fallback]) -> std::result::Result<(), String> {
    Address::parse(url, fallbacks).map(|_| ())
}

/// The servers that the configuration names, as `host:port/database`.
#[doc(hidden)]
pub fn describe(database: &Database) -> String {
    Address::of(database).map(|address| address.to_string()).unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests;
