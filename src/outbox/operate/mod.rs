//! The operator's commands on events: list, show, retry, skip and purge. A command that changes events goes through the
//! table by id, with one short transaction for each batch. It skips the rows that a relay is sending.
//!
//! If the process dies, the committed batches stay committed. Running the command again changes the remaining rows.
//!
//! `api.rs` lists the public methods that only read, and `src/change` has the others.

pub(crate) mod alert_facts;
mod api;
pub(crate) mod backlog;
mod blocked;
mod by_time;
mod change;
pub(crate) mod checkpoint;
pub(crate) mod deadlines;
mod edit;
pub(crate) mod erase;
pub(crate) mod facts;
pub(crate) mod filter;
mod hidden;
pub(crate) mod list;
pub(crate) mod named;
pub(crate) mod published;
mod purge;
pub(crate) mod query;
pub(crate) mod refusals;
mod retry;
mod show;
mod skip;
mod snapshots;
mod standing;
pub(crate) mod unpublished;
mod walk;

pub use blocked::{BlockedKey, BlockedKeys};
pub use change::{Changes, Deadline, Purge, Retry, Skip};
pub use filter::{Filter, Reference, Status, When};
pub use list::{List, Listed, Listing};
pub use show::{Show, Shown};
pub use snapshots::OldSnapshot;
pub use standing::{Moment, Standing};

pub(super) use snapshots::{LOOKING_FOR_SNAPSHOTS, read_holders};
pub(crate) use {
    blocked::{DEPTH_MAX, KEYS_MAX, with_new_causes},
    change::{ChangeScope, EXAMPLES, PURGEABLE, RETRYABLE, SKIPPABLE},
    edit::ShouldContinue,
    hidden::{may_hide_rows, report_hidden_rows, warn_of_hidden_rows},
    list::listed,
    purge::{PURGE_GRANT, purge, purge_by_retention},
    retry::{erased::erased_among, retry},
    skip::skip,
    snapshots::{SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS, snapshot_holders},
    walk::FilterCursor,
};
