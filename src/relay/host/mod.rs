//! The other ways in than `Relay::run`: a thread, stage 1, a preview; and the wake-up and retention beside it.

pub(super) mod background;
pub(super) mod preview;
pub(super) mod requests;
pub(super) mod retention;
pub(super) mod stage1;
pub(super) mod thread;
pub(super) mod wake;
