//! Where a replay begins and ends, and how far it trusts the checkpoint of an interrupted run. Pure.

use super::{Replay, Rows, Stopped};
use crate::outbox::checkpoint::Checkpoint;
use crate::outbox::published::Span;

/// For so long after a replay began, the messages in its queue are taken to be its own.
const TRUST_SECONDS: f64 = 24.0 * 3600.0;

pub(super) struct Start {
    pub(super) checkpoint: Checkpoint,
    /// Why nothing may be sent.
    pub(super) objection: Option<Stopped>,
    /// How many events may be skipped without a sign that some were lost.
    pub(super) skipped_max: u64,
}

impl Start {
    /// `fresh` is what a new replay would cover. `depth` is the number of messages in the queue, if the broker tells it.
    pub(super) fn new(replay: &Replay, stored: Option<Checkpoint>, fresh: Span, depth: Option<u32>) -> Self {
        let objection = match depth {
            _ if replay.allow_nonempty => None,
            Some(0) => None,
            Some(count) => Some(Stopped::QueueNotEmpty(count)),
            None => Some(Stopped::QueueHidden),
        };
        let Some(mut checkpoint) = stored else {
            return Self {
                checkpoint: Checkpoint { span: fresh, ..Checkpoint::default() },
                objection,
                skipped_max: 0,
            };
        };
        let is_audit = replay.rows.as_ref().is_some_and(Rows::is_named);
        let is_old = fresh.began - checkpoint.span.began > TRUST_SECONDS;
        // What an audit has found since may just be waiting in the queue.
        if !is_audit || objection.is_none() {
            checkpoint.span.last = fresh.last;
        }
        // An audit lists only unhandled events, so those that were sent must still be in the queue.
        let skipped_max = if is_audit || is_old { depth.unwrap_or(0).into() } else { u64::MAX };
        Self { checkpoint, objection: objection.filter(|_| is_old), skipped_max }
    }
}
