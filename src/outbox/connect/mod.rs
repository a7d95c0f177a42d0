//! Database sessions: how a session is opened, and what its errors mean.

pub(crate) mod cause;
pub(crate) mod failure;
mod login;
mod passfile;
pub(crate) mod session;
mod target;
#[cfg(feature = "tls")]
mod tls;
pub(crate) mod words;
