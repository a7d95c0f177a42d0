//! The relay as a library (`docs/rust.md`).

mod background;
pub mod compile;
mod connect;
mod debug;
mod examples;
mod manual;
mod remedies;
mod slow;
mod stage1;
