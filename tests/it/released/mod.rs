//! Released programs, command lines, configuration files and tables keep working. `tests/released` holds the frozen
//! files of each release.
//!
//! `tests/compat` includes `cargo`, `messages`, `operating`, `releases` and `scene` too, so they hold no tests.

#[path = "../../released/cb5e2dd0/api.rs"]
mod api;
pub mod cargo;
mod check;
mod claims;
mod command_line;
mod config;
mod jobs;
mod messages;
mod operating;
pub mod releases;
mod replay;
mod scene;
mod slow;
mod table;
