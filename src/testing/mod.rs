//! Holds code that is compiled only for tests and fuzz targets.
//!
//! The public modules give the tests in `tests/` the few internals that they need. These modules have types of their
//! own, so that no internal type has to be public.

pub mod claims;
#[cfg(test)]
mod debug_output;
#[cfg(any(test, fuzzing))]
pub mod properties;
pub mod publishing;
pub mod questions;
#[cfg(test)]
pub(crate) mod remedies;
pub mod settles;
#[cfg(test)]
pub(crate) mod simulated;
pub mod sql;
#[cfg(test)]
pub(crate) mod watchdog;

/// The number of transactions after which a snapshot of unknown age counts as old.
pub const SNAPSHOT_TRANSACTIONS: u64 = crate::outbox::operate::SNAPSHOT_TRANSACTIONS;
