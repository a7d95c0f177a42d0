//! The ways in which an application can use the relay apart from `Relay::run`: on a background thread, as stage 1, or
//! as a preview. Two tasks that run beside the polls are here too: the wake-up by LISTEN/NOTIFY, and the purge for
//! `retention`.

pub(super) mod background;
pub(super) mod preview;
pub(super) mod requests;
pub(super) mod retention;
pub(super) mod stage1;
pub(super) mod thread;
pub(super) mod wake;
