//! The released types that cannot grow, and their conversion to the private ones that can.

pub(crate) mod config;
pub(crate) mod event;
mod routing;
