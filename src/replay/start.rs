//! Decides which rows a replay covers, and how far it trusts the checkpoint of an interrupted run. This file does no
//! I/O.

use super::{Replay, Rows, Stopped};
use crate::audit;
use crate::config::queue::Queue;
use crate::error::{Error, Kind, Result};
use crate::outbox::operate::checkpoint::Checkpoint;
use crate::outbox::operate::published::Span;

/// For this many seconds after a replay began, a resumed run assumes that the messages in the queue came from that
/// replay, and so accepts a queue that is not empty.
const TRUST_SECONDS: f64 = 24.0 * 3600.0;

/// Fails if a replay that names no events reaches back before the `since` of one of the queue's bindings. A new mailer
/// must not get the earlier events, but a consumer whose route has changed has lost them, and only a person knows
/// which.
pub(super) fn refuse_period_before_since(replay: &Replay, queue: &Queue, now: f64) -> Result<()> {
    let Some(since) = queue.bindings.iter().filter_map(|binding| binding.since).max_by(f64::total_cmp) else {
        return Ok(());
    };
    // The printed time may be rounded down.
    let begins_in_time = replay.filter.published_since.is_some_and(|start| start.epoch(now) + 0.001 >= since);
    if replay.has_ids() || begins_in_time {
        return Ok(());
    }

    let since =
        audit::time(since).map(|time| humantime::format_rfc3339(time).to_string()).unwrap_or_default();
    let what = format!(
        "a binding of queue {:?} has since = {since}, and the replay reaches further back",
        queue.name
    );
    let for_other_bindings = match queue.consumer {
        Some(_) => "replay the events that an audit with --grace 0s lists (docs/audit.md)",
        None => {
            "replay their types with such a copy, and end your period at that time with --until; then replay all \
            types from that time on"
        }
    };
    let remedy = format!(
        "if the consumer is not meant to get any earlier event, replay with --since {since}. If it is meant to get all \
         of them, use a copy of the configuration without that since. If it is meant to get only those of its other \
         bindings, {for_other_bindings}"
    );
    Err(Error::new(Kind::Invalid, what).with_remedy(remedy))
}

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
