//! Database sessions: where the server is, how a session is opened, and what its errors mean.

pub(super) mod address;
pub(crate) mod failure;
mod keywords;
#[cfg(feature = "tls")]
mod late_tls;
mod parameters;
mod passfile;
pub(crate) mod session;
mod socket;
mod target;
mod tls;
pub(crate) mod words;
