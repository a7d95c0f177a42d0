//! What was released goes on working: programs, the command line, configuration files and tables. `tests/released` holds
//! what of each release is promised, frozen.
//!
//! `tests/compat` includes `cargo`, `messages`, `releases` and `scene` too, so they hold no tests.

mod cargo;
mod command_line;
mod messages;
mod releases;
mod replay;
mod scene;
mod slow;
mod table;
