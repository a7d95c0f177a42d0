//! Documented command lines and configuration files keep working, and stored data opens. `tests/released` holds the
//! snapshots and the stored data.
//!
//! `tests/compat` includes `cargo`, `messages`, `operating`, `releases` and `scene` too, so they hold no tests.

pub mod cargo;
mod command_line;
mod messages;
mod operating;
pub mod releases;
mod replay;
mod scene;
mod table;
