//! A model of the outbox table for the relay's simulation, with rows, locks, transactions and sessions in memory. The
//! model only answers statements; the steps of a claim are the product's own code.

pub(crate) mod rows;
pub(crate) mod sessions;
mod statements;
