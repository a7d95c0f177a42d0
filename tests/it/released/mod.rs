//! Released programs, command lines, configuration files and tables keep working. `tests/released` holds the frozen
//! files of each release.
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
