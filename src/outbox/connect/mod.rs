//! Sessions on the database: where it is, how one is opened, and what its errors mean.

pub(super) mod address;
pub(super) mod failure;
#[cfg(feature = "tls")]
mod late_tls;
mod parameters;
mod passfile;
pub(super) mod session;
pub(super) mod tls;
pub(super) mod words;
