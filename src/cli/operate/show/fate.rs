//! Says what has become of an event beyond its row: whether a relay is there to send it, and which consumers have
//! handled it. This file does no I/O.

use std::time::Duration;

use serde_json::{Value, json};

use crate::audit::Records;
use crate::cli::layout::{Line, Tone};
use crate::config::TableName;
use crate::diagnosis::peers;
use crate::error::remedy::Remedy;
use crate::outbox::inspect::SeenRelay;
use crate::outbox::operate::backlog::usual_wait_max;
use crate::outbox::{Shown, Standing, Status};
use crate::{shell, text};

/// What the inbox says about a published event, or the reason why it could not be read.
pub(super) type Inbox = Result<Records, String>;

/// Returns the explanation of an event for which its standing alone would mislead.
pub(super) fn explanation(
    shown: &Shown,
    relays: &[SeenRelay],
    interval: Duration,
    table: &TableName,
) -> Option<Remedy> {
    match shown.standing {
        Standing::Due => {
            let due_for = shown.due_for.filter(|time| *time > usual_wait_max(interval))?;
            Some(overdue(shown, due_for, relays, table))
        }
        Standing::Finished(Status::Published) if shown.is_erased() => {
            Some("finished: PUBLISHED, and its secret payload was erased afterwards".into())
        }
        Standing::Finished(status @ (Status::Skipped | Status::Expired)) if shown.is_cancelled => {
            Some(format!("finished: {status}; the application has cancelled this event").into())
        }
        _ => None,
    }
}

fn overdue(shown: &Shown, due_for: Duration, relays: &[SeenRelay], table: &TableName) -> Remedy {
    let with_key = if shown.has_key() { ", including any wait for earlier events of its key" } else { "" };
    let relay = if relays.iter().any(|relay| relay.works) {
        "a relay is running, but has not sent it".into()
    } else if relays.is_empty() {
        format!("no relay is seen ({})", peers::UNSEEN)
    } else {
        "each relay that is seen stands by".into()
    };
    let words = format!("late: it has been due for {}{with_key}; {relay}", text::age(due_for));
    Remedy::step(format!("{words}; to find the cause, run:"), shell::outboxd("status", table))
}

pub(super) fn consumer_lines(inbox: &Inbox, table: &TableName) -> Vec<Line> {
    let Records { consumers, more, cutoff, hidden } = match inbox {
        Ok(records) => records,
        Err(why) => {
            let line = Line::default().toned(Tone::Warning, "the consumers are not known:");
            return vec![line.text(format_args!(" {why}")).after_gap()];
        }
    };
    if consumers.is_empty() {
        return vec![Line::new("the inbox has no record of any consumer").after_gap()];
    }

    let mut lines = vec![Line::heading("consumers in the inbox")];
    let width = consumers.iter().map(|record| record.consumer.chars().count() + 1).max().unwrap_or(0);
    for record in consumers {
        let line = Line::new("  ").label(Tone::Plain, &record.consumer, width);
        lines.push(match (&record.handled_at, &record.earlier_event_at) {
            (Some(at), _) => line.toned(Tone::Good, "handled").text(format_args!(" at {at}")),
            (None, Some(at)) => line.toned(Tone::Bad, "probably dropped as a duplicate").text(format_args!(
                ": its record of this event id is from {at}, over a day before this event was written"
            )),
            (None, None) => line.text("no record of this event"),
        });
    }
    if *more {
        lines.push(Line::new(format_args!("  and more; only the first {} are listed", consumers.len())));
    }
    if consumers.iter().all(|record| record.handled_at.is_some() || record.earlier_event_at.is_some()) {
        return lines;
    }

    if let Some(cutoff) = cutoff {
        let older = format!(
            "the event is older than the inbox's cutoff, {cutoff}, so a record may have been deleted"
        );
        lines.push(Line::new(older).after_gap());
    }
    lines.extend(hidden.iter().map(|hidden| Line::default().finding(hidden).after_gap()));
    let advice = Remedy::step(
        "a consumer without a record may still have the message in its queue, unacknowledged, or in its \
         dead-letter queue. Otherwise its queue was not bound for this event, or has lost it. To see the \
         queues that the setting alert_queues lists, run:",
        shell::outboxd("status", table),
    );
    lines.push(Line::default().advice(&advice).after_gap());
    lines
}

pub(super) fn inbox_json(inbox: &Inbox) -> Value {
    let Records { consumers, more, cutoff, hidden } = match inbox {
        Ok(records) => records,
        Err(why) => return json!({ "error": why }),
    };
    let consumers = consumers.iter().map(|record| {
        json!({
            "name": record.consumer,
            "handled_at": record.handled_at,
            "earlier_event_at": record.earlier_event_at,
        })
    });
    json!({
        "consumers": Value::from_iter(consumers),
        "more": more,
        "cutoff": cutoff,
        "warning": hidden.as_ref().map(ToString::to_string),
    })
}
