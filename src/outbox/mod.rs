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
//! An [`Outbox`] has what the commands do: `list`, `show`, `retry`, `skip`, `purge`, `audit` and the like. It opens a
//! session when it is first asked, and waits 20 s at most for each answer of the server, besides what opening takes. A
//! [`Relay`](crate::relay::Relay::outbox) lends its own.

pub(crate) mod append;
mod bisect;
pub(crate) mod claim;
pub(crate) mod connect;
pub mod inbox;
mod inspect;
mod listen;
pub(crate) mod operate;
pub(crate) mod pool;
mod settle;
pub(crate) mod sql;
mod store;
pub(crate) mod table;

use std::sync::Arc;
use std::time::Instant;

use crate::config::Settings;
use crate::config::{self, Database, Fallback, TableName};

pub use crate::audit::{Audit, Audited, Missing};
pub use append::{Writer, append, append_all};
pub use operate::backlog::{Backlog, ServerInfo, StatusCount, Unfinished};
pub use operate::{
    BlockedKey, BlockedKeys, Changes, Deadline, Filter, List, Listed, Listing, Moment, OldSnapshot, Purge,
    Reference, Retry, Show, Shown, Skip, Standing, Status, Way, When,
};
pub use table::schema::{
    Initialised, init, init_notify, init_notify_with, init_with, notify_sql, schema_sql,
};

// Public for the binary and the benchmark. They are released, and stay.
#[doc(hidden)]
pub use {
    crate::compat::check::Suggestion,
    crate::compat::event::{Claimed, Confirmed, Look, LostClaim, Scope},
    append::enqueue,
    claim::batch::{Chain, Left},
    claim::lease::Claim,
    inspect::{Grants, Inspector, Kind as EventKind, Onlooker, Plan, Sees, ServerFacts},
    listen::Listener,
    operate::{DEPTH_MAX, KEYS_MAX, PURGEABLE, RETRYABLE, SKIPPABLE, SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS},
    settle::late::Late,
    settle::{Settled, Unsettled},
    table::advice::advice,
};

pub(crate) use claim::batch::{
    Batch, ClaimRequest, ClaimScope, DestinationText, ExcludedRows, PausedDestinations, SPAN_MAX, WriteProbe,
};
pub(crate) use claim::lease::Lease;
pub(crate) use operate::backlog::{BacklogSample, are_many_scheduled, backoff_end, sample_backlog};
pub(crate) use operate::refusals::{RefusalGroup, Refusals, refusals};
pub(crate) use operate::{
    RETRY_STATUSES, SnapshotHolder, checkpoint, list::statuses, listed, newest_match, published, purge,
    with_new_causes,
};
pub(crate) use settle::{confirms, late::LateConfirm, late::write_confirms};
pub(crate) use store::{ClaimResult, Store};

/// The client whose transactions [`append`] takes: hosts that use it from here have the same version.
pub use postgres;

use crate::config::url::database::DatabaseAddress;
use pool::{Pool, PooledSession};
use settle::early::Attempts;
pub(crate) use table::row_security;

/// The outbox, with the sessions that are open on it and at rest.
pub struct Outbox {
    pub(crate) database: Database,
    pub(crate) config: Arc<Settings>,
    pub(crate) pool: Pool,
    /// How many rows are likely to fit into `batch_bytes`, by the last claims.
    rows_fitting: usize,
    /// Claims do not ask for scheduled events until then.
    few_scheduled_until: Instant,
    /// The attempts that the current drain must not repeat, although the table may show them as due.
    early_attempts: Vec<Attempts>,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("database", &self.database).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Makes an outbox from two parts of a [`Config`](config::Config). Every other setting has its default.
    ///
    /// This outbox knows neither the routes nor `retention`, so its [`audit`](Self::audit) judges events by the default
    /// route and may report the wrong ones as missing. Prefer [`Outbox::with`].
    pub fn new(database: Database, claim: config::Claim) -> Self {
        Self::with(&Settings { database, ..claim.over(Settings::defaults()) })
    }

    /// Makes an outbox with the settings of a relay, routes included. A session is opened when one is first needed.
    ///
    /// [`Settings`] come from [`Config::builder`](config::Config::builder), or from `Settings::from(config)`.
    pub fn with(settings: &Settings) -> Self {
        Self {
            database: settings.database.clone(),
            config: Arc::new(settings.clone()),
            pool: Pool::default(),
            rows_fitting: usize::MAX,
            few_scheduled_until: Instant::now(),
            early_attempts: Vec::new(),
        }
    }

    /// The table's name.
    pub fn table(&self) -> &TableName {
        &self.database.table
    }
}

/// Checks a database URL without using it; the fallbacks stand for what it leaves out.
///
/// # Errors
/// What is wrong with it, without repeating any of it.
#[doc(hidden)]
pub fn check_url(url: &str, fallbacks: &[Fallback]) -> std::result::Result<(), String> {
    DatabaseAddress::parse(url, fallbacks).map(|_| ())
}

/// The servers that the configuration names, as `host:port/database`.
#[doc(hidden)]
pub fn describe(database: &Database) -> String {
    config::url::database::describe(database)
}

#[cfg(test)]
pub(crate) mod tests;
