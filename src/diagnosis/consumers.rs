//! Turns what the inboxes say about recent events into alerts. This file does no I/O.

use super::Alert;
use super::queues::{self, Queue};
use crate::audit::{Lag, LateQueue};
use crate::config::Settings;
use crate::config::queue::WAIT_MAX;
use crate::error::Error;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::shell;
use crate::text::{self, counted};

pub(super) const UNHANDLED: &str = "unhandled";
const INBOX: &str = "inbox";

/// The item of the findings of `check`.
const ITEM: &str = "consumer";

/// Returns the alerts on consumers. `queues` are what the broker has said, and only choose the remedy.
pub(super) fn alerts(lag: &Lag, queues: &[Queue], settings: &Settings) -> Vec<Alert> {
    let alert = |finding: Finding, queue| Alert { finding: finding.fatal_if(true), queue };
    let mut alerts = Vec::new();
    if lag.lacks_index {
        let text = "cannot look for unhandled events, because the outbox lacks its index on published_at";
        let init = shell::outboxd("init", &settings.database.table);
        alerts.push(alert(
            Finding::warning(UNHANDLED, text, Remedy::step("as the table's owner, run:", init)),
            None,
        ));
    }
    for late in &lag.late {
        alerts.push(alert(unhandled(late, queues, settings), Some(late.queue.clone())));
    }
    for (consumers, error) in &lag.unread {
        alerts.push(alert(unread(consumers, error), None));
    }
    alerts
}

/// Returns the findings of `check`, which also names the set-ups in which the alert cannot work.
pub(super) fn findings(lag: &Lag, queues: &[Queue], settings: &Settings) -> Vec<Finding> {
    let as_warning = |Alert { finding, .. }| Finding::warning(ITEM, finding.text, finding.steps);
    let mut findings = Vec::from_iter(alerts(lag, queues, settings).into_iter().map(as_warning));
    for consumer in &lag.without_rows {
        let text = format!(
            "events were published for consumer {consumer:?}, but its inbox has no row with that name"
        );
        let remedy = "until it has one, no alert reports its unhandled events; run outboxd declare and start \
            the consumer, or correct consumer or inbox_url_file in its [[queue]]";
        findings.push(Finding::warning(ITEM, text, remedy));
    }
    for queue in &lag.bound_later {
        let text = format!("a binding of queue {queue:?} has a since that is over an hour in the future");
        let remedy = "until then, no alert or audit expects its events; correct the time or its zone";
        findings.push(Finding::warning(ITEM, text, remedy));
    }
    for queue in settings.queues.iter().filter(|queue| queue.consumer.is_some()) {
        if settings.retention.is_some_and(|retention| retention < queue.max_wait.unwrap_or(WAIT_MAX)) {
            let text = format!(
                "retention deletes the events of queue {:?} before its max_wait has passed",
                queue.name
            );
            let remedy = "no alert or audit can report such an event, so raise retention, or give the queue \
                consumer = \"\"";
            findings.push(Finding::warning(ITEM, text, remedy));
        }
    }
    if findings.is_empty() && !settings.consumers().is_empty() {
        findings
            .push(Finding::ok(ITEM, "each inbox can be read, and lacks no event of the last hour's sample"));
    }
    findings
}

fn unhandled(late: &LateQueue, queues: &[Queue], settings: &Settings) -> Finding {
    let LateQueue { queue, consumer, events, oldest } = late;
    let events = counted(*events, "event", "events").unwrap_or_default();
    let text = format!(
        "consumer {consumer:?} has not handled at least {events} of queue {queue:?} in time; one is {}, \
         published {} ago",
        shell::row(oldest.row),
        text::age(oldest.time)
    );

    let seen = |name: &str| queues.iter().find(|seen| seen.name == name);
    let has_messages =
        |name: &str| seen(name).is_some_and(|seen| seen.counts.as_ref().is_ok_and(|counts| counts.ready > 0));
    let dead_letters = settings.queue(queue).and_then(|queue| queue.dead_letters.as_deref());
    let remedy = if seen(queue).is_some_and(|seen| seen.is_missing) {
        "the queue is missing, so follow \"A lost queue\" in docs/incident.md".into()
    } else if has_messages(queue) {
        "messages wait in the queue, so the consumer is stopped, hangs, keeps failing or is too slow; follow \"Get the \
         consumer going\" in docs/incident.md"
            .into()
    } else if dead_letters.is_some_and(has_messages) {
        "its dead-letter queue has messages, so follow \"Look at dead-lettered messages\" in docs/incident.md"
            .into()
    } else {
        // AMQP does not count the messages that a consumer holds.
        let list = queues::rabbitmqctl("list_queues", settings).words("name messages_unacknowledged");
        Remedy::step(
            "if the queue has unacknowledged messages, the consumer hangs or keeps failing; follow \"Get the consumer \
             going\" in docs/incident.md. If it has none, the messages are lost, as they are without a binding; follow \
             \"Lost messages\" there. To tell which, run:",
            list,
        )
    };
    Finding::warning(UNHANDLED, text, remedy)
}

fn unread(consumers: &[String], error: &Error) -> Finding {
    let names = Vec::from_iter(consumers.iter().map(|name| format!("{name:?}"))).join(", ");
    Finding::of(INBOX, &error.clone().after(&format!("cannot read the inbox of {names}")))
}
