//! What the host and the log are told.

pub(super) mod digest;
pub(super) mod fold;
pub(super) mod health;
pub(super) mod line;
pub(super) mod link;
pub(super) mod observer;
pub(super) mod summary;
pub(super) mod trouble;
