//! Holds code that is compiled only for tests and fuzz targets.

#[cfg(any(test, fuzzing))]
pub mod properties;
#[cfg(test)]
pub(crate) mod remedies;
#[cfg(test)]
pub(crate) mod simulated;
#[cfg(test)]
pub(crate) mod watchdog;
