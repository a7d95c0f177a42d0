//! Holds the ways to use the relay other than `Relay::run`: on a background thread, to publish events right after their
//! commit (stage 1), or as a dry run (preview).
//!
//! Three tasks that accompany the polls are here too: waking the relay by LISTEN/NOTIFY, erasing secret events, and
//! deleting finished events after `retention`.

pub(super) mod answer;
pub(super) mod background;
pub(super) mod eraser;
mod flush;
mod held_keys;
pub(super) mod preview;
pub(super) mod progress;
pub(super) mod requests;
pub(super) mod retention;
pub(super) mod stage1;
pub(super) mod thread;
pub(super) mod wake;
