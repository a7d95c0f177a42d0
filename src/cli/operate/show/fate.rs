//! Says what has become of an event where its standing alone would mislead, such as whether a relay is there to send
//! it. This file does no I/O.

use std::time::Duration;

use crate::config::TableName;
use crate::diagnosis::peers;
use crate::error::remedy::Remedy;
use crate::outbox::inspect::SeenRelay;
use crate::outbox::operate::backlog::usual_wait_max;
use crate::outbox::{Shown, Standing, Status};
use crate::{shell, text};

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
