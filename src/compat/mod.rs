//! Holds released types that must not gain fields, and converts them to and from the internal types.

pub mod check;
pub(crate) mod config;
pub(crate) mod event;
pub mod problem;
pub(crate) mod routing;
mod session;
