//! Holds the ways to use the relay other than `Relay::run`: on a background thread, to publish events right after their
//! commit (stage 1), or as a dry run (preview).
//!
//! The listener that wakes the relay by LISTEN/NOTIFY is here too.

pub(super) mod answer;
pub(super) mod background;
mod flush;
mod held_keys;
pub(super) mod preview;
pub(super) mod progress;
pub(super) mod requests;
pub(super) mod stage1;
pub(super) mod thread;
pub(super) mod wake;
