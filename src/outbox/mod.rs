//! Reads and writes the outbox table in PostgreSQL. This module appends, claims and settles events, reports the table's
//! status, and carries out an operator's commands.
//!
//! A *claim* is a transaction that locks a batch of due events. No other relay can send these events while it is open.
//! If the relay dies, the server releases the locks at once. If the relay freezes or its host vanishes, the server's
//! timeouts release them. A *settle* writes the outcome of each event and commits the claim.
//!
//! # For an application
//! [`append`] and [`append_all`] write events in the application's own transaction, to the table `event_outbox`. Use a
//! [`Writer`] for a table with another name. Consumers use [`inbox`] to detect duplicates.
//!
//! [`init_with`] creates the table, or adds the missing parts to an existing one. The function is meant for tests. In a
//! deployment, run `outboxd init` with a role that owns the table.
//!
//! # For an operator
//! An [`Outbox`] has methods for the operator's commands, such as `list`, `show`, `retry`, `skip`, `purge` and `audit`.
//! It opens a database session on first use. Once the session is open, it waits at most 20 s for each answer of the
//! server. [`Relay::outbox`](crate::relay::Relay::outbox) returns the `Outbox` of a relay.

// This module does not decide the outcome of an event.

pub(crate) mod append;
mod bisect;
pub(crate) mod claim;
pub(crate) mod connect;
mod copies;
pub mod inbox;
mod inspect;
mod lend;
mod listen;
pub(crate) mod operate;
pub(crate) mod pool;
mod read_only;
mod settle;
pub(crate) mod sql;
mod store;
pub(crate) mod table;

use std::sync::Arc;
use std::time::Instant;

use crate::config::Settings;
use crate::config::{Database, TableName};

pub use crate::audit::{Audit, Audited, Missing};
pub use append::{Writer, append, append_all, lock_keys};
pub use operate::backlog::{Backlog, ServerInfo, StatusCount, Unfinished};
pub use operate::{
    BlockedKey, BlockedKeys, Changes, Deadline, Filter, List, Listed, Listing, Moment, OldSnapshot, Purge,
    Reference, Retry, Show, Shown, Skip, Standing, Status, When,
};
pub use table::schema::{Initialised, init_notify_with, init_with, notify_sql, schema_sql};

pub(crate) use {
    append::enqueue,
    claim::batch::{Chain, Left},
    claim::lease::Claim,
    inspect::{Grants, Inspector, Kind as EventKind, Onlooker, Plan, Sees, ServerFacts},
    listen::Listener,
    operate::{DEPTH_MAX, KEYS_MAX, PURGEABLE, SKIPPABLE, SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS},
    settle::late::Late,
    settle::{Settled, Unsettled},
};

pub(crate) use claim::batch::{
    Batch, CHEAP_TIME, ClaimRequest, ClaimScope, ExcludedRows, Expected, FEW_EVENTS, Head, LeftEvent,
    PausedDestinations, SPAN_MAX, ScanKind, WriteProbe,
};
pub(crate) use claim::destination::DestinationText;
pub(crate) use claim::lease::Lease;
pub(crate) use copies::SuspectCopy;
pub(crate) use inspect::{Announcement, Conditions, Durability, Likeness, Peer, Peers, RelayFacts, StandBy};
pub(crate) use operate::alert_facts::{AlertFacts, Strays};
pub(crate) use operate::backlog::{
    Wait, are_many_scheduled, backoff_end, has_finished_before, sample_backlog,
};
pub(crate) use operate::refusals::{RefusalGroup, Refusals, refusals};
pub(crate) use operate::{
    ChangeScope, RETRYABLE, ShouldContinue, checkpoint, listed, published, purge, retry, skip,
    with_new_causes,
};
pub(crate) use settle::{confirms, late::LateConfirm, late::write_confirms};
pub(crate) use store::{ClaimResult, Store};

/// The PostgreSQL client whose transactions [`append`] takes. Use this re-export to be sure of a matching version.
pub use postgres;

use claim::timeouts::TimeoutLimit;
use operate::erase::Cues;
use pool::{Pool, PooledSession};
use settle::early::Attempts;
pub(crate) use table::row_security;

/// A handle to one outbox table, with a pool of idle database sessions.
///
/// Under row security, the methods that find, count and change events leave out the hidden rows without an error.
/// [`advice`](Self::advice) reports that.
pub struct Outbox {
    pub(crate) database: Database,
    pub(crate) config: Arc<Settings>,
    pub(crate) pool: Pool,
    /// The number of rows that are likely to fit into `batch_bytes`, estimated from the last claims.
    rows_fitting: usize,
    timeout_limit: TimeoutLimit,
    /// Until this time, claims assume that few events are scheduled, and do not ask the server.
    few_scheduled_until: Instant,
    /// The attempts that the current drain must not repeat, although the table may show them as due.
    early_attempts: Vec<Attempts>,
    pub(crate) cues: Cues,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("database", &self.database).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Makes an outbox with the settings of a relay, routes included. A session is opened when one is first needed.
    pub fn with(settings: &Settings) -> Self {
        Self {
            database: settings.database.clone(),
            config: Arc::new(settings.clone()),
            pool: Pool::default(),
            rows_fitting: usize::MAX,
            timeout_limit: TimeoutLimit::NONE,
            few_scheduled_until: Instant::now(),
            early_attempts: Vec::new(),
            cues: Cues::new(),
        }
    }

    /// Returns the table's name.
    pub fn table(&self) -> &TableName {
        &self.database.table
    }
}

#[cfg(test)]
pub(crate) mod tests;
