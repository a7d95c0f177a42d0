//! The released types that cannot grow, and their conversion to the private ones that can.

pub mod check;
pub(crate) mod config;
pub(crate) mod event;
pub mod problem;
pub(crate) mod routing;
