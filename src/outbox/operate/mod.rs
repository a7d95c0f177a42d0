//! What an operator does with events by hand: list, show, retry, skip, purge. Each change is made in short
//! transactions of bounded batches, along the table in id order, and passes over what a relay is sending.
//!
//! If the process dies, finished batches stay done. Running the command again does the rest.

pub(super) mod backlog;
mod change;
mod filter;
mod list;
mod named;
mod query;
mod show;
mod standing;
mod trouble;
mod walk;

pub use change::{Changes, Deadline, PURGEABLE, Purge, RETRYABLE, Retry, SKIPPABLE, Skip};
pub use filter::{Filter, Reference, Status, When};
pub use list::{List, Listed, Listing};
pub use show::{Show, Shown, Way};
pub use standing::{Moment, Standing};
pub(super) use trouble::read_old_snapshots;
pub use trouble::{
    BlockedKey, BlockedKeys, DEPTH_MAX, KEYS_MAX, OldSnapshot, SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS,
};
