//! Keeps the released names of three methods of the publisher's [`Session`].

use std::time::Duration;

use crate::publisher::Session;

impl Session {
    /// Cancels every job that waits to be published. The relay calls this `cancel_unsent`.
    pub fn recall(&mut self) {
        self.cancel_unsent();
    }

    /// Stops waiting for confirms, so that every published job gets the outcome `Unknown` at once. The relay calls this
    /// `abandon`.
    pub fn forsake(&mut self, reason: &str) {
        self.abandon(reason);
    }

    /// Returns the latency of each message that the broker has answered since the last call. The relay calls this
    /// `confirm_times`.
    pub fn answers(&mut self) -> Vec<Duration> {
        self.confirm_times()
    }
}
