//! The relay as a library (`docs/rust.md`).

mod background;
mod examples;
mod manual;
mod stage1;
