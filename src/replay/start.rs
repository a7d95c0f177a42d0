//! Decides which rows a replay covers, and how far it trusts the checkpoint of an interrupted run. This file does no
//! I/O.

use super::{Replay, Rows, Stopped};
use crate::outbox::operate::checkpoint::Checkpoint;
use crate::outbox::operate::published::Span;

/// For this many seconds after a replay began, a resumed run assumes that the messages in the queue came from that
/// replay, and so accepts a queue that is not empty.
const TRUST_SECONDS: f64 = 24.0 * 3600.0;

pub(super) struct Start {
    pub(super) checkpoint: Checkpoint,
    /// The reason why the replay may not send anything, if there is one.
    pub(super) objection: Option<Stopped>,
}

impl Start {
    /// Decides how the replay starts. `stored` is the checkpoint of an interrupted run, and `fresh` is the range of
    /// rows that a new replay would cover. `depth` is the number of messages in the queue, if the broker reveals it.
    pub(super) fn new(replay: &Replay, stored: Option<Checkpoint>, fresh: Span, depth: Option<u32>) -> Self {
        let objection = match depth {
            _ if replay.allow_nonempty => None,
            Some(0) => None,
            Some(count) => Some(Stopped::QueueNotEmpty(count)),
            None => Some(Stopped::QueueHidden),
        };
        let Some(mut checkpoint) = stored else {
            return Self { checkpoint: Checkpoint { span: fresh, ..Checkpoint::default() }, objection };
        };

        let is_audit = replay.rows.as_ref().is_some_and(Rows::is_named);
        let is_old = fresh.began - checkpoint.span.began > TRUST_SECONDS;
        // A resumed run also covers newer rows, unless they come from an audit and the queue may hold messages. Events
        // that the audit newly reports as missing may then just be waiting in the queue.
        if !is_audit || objection.is_none() {
            checkpoint.span.last = fresh.last;
        }

        let objection = if is_old { objection } else { None };
        Self { checkpoint, objection }
    }
}
