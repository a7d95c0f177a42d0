//! Code that only tests and fuzzing are built with.

pub mod properties;
#[cfg(test)]
pub(crate) mod simulated;
