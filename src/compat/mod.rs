//! Keeps released types, which must not gain fields, and released method names. It converts those types to and from the
//! internal ones.

pub mod check;
pub(crate) mod config;
pub(crate) mod event;
pub mod problem;
pub(crate) mod routing;
mod session;
