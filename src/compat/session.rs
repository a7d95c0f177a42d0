//! Keeps the released names of three methods of the publisher's [`Session`].

use std::time::Duration;

use crate::publisher::Session;

impl Session {
    /// Cancels every job that waits to be published. A job that was never published gets the outcome `Unsent`. A job
    /// that waits for a resend gets `Unknown`, or `Busy` if the broker has nacked it.
    pub fn recall(&mut self) {
        self.cancel_unsent();
    }

    /// Stops waiting for confirms. Unsent jobs are cancelled, and every published job gets the outcome `Unknown` at
    /// once. If the broker still acks such a job, the ack is reported as a late confirm.
    pub fn forsake(&mut self, reason: &str) {
        self.abandon(reason);
    }

    /// Returns the latency, from publish to confirm, of each message that the broker has answered since the last call.
    /// The list holds at most 20,000 entries.
    pub fn answers(&mut self) -> Vec<Duration> {
        self.confirm_times()
    }
}
