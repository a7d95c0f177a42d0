//! Judges the watched queues, which are those of `[[queue]]` with their dead letters, and those of `alert_queues`. Only
//! `alerts`, `status` and `check` look at them, and the running relay never does.

use std::collections::HashSet;

use super::Alert;
use crate::config::Settings;
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::publisher::{self, QueueCounts, QueueState, Session};

/// The item of the findings of `check`, and of the alert about a queue whose counts are not known.
const ITEM: &str = "queue";

const NO_CONSUMER: &str = "no_consumer";
const QUEUE_LENGTH: &str = "queue_length";

/// A watched queue, as the broker has described it.
#[derive(Clone)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// The numbers of its ready messages and consumers, or the warning that says why they are not known.
    pub(crate) counts: Result<QueueCounts, Finding>,
    pub(super) is_missing: bool,
}

fn watched(settings: &Settings) -> Vec<String> {
    let declared =
        settings.queues.iter().flat_map(|queue| [&queue.name].into_iter().chain(&queue.dead_letters));
    let mut seen = HashSet::new();
    declared.chain(&settings.alert_queues).filter(|name| seen.insert(*name)).cloned().collect()
}

/// Asks for the queues. Call it before the session publishes anything.
pub(crate) fn read(session: &mut Session, settings: &Settings) -> Vec<Queue> {
    let names = watched(settings);
    let states = session.count_queues(&names);
    let queue = |(name, state): (String, _)| Queue {
        is_missing: matches!(state, QueueState::Missing(_)),
        counts: counts(&name, state, settings),
        name,
    };
    names.into_iter().zip(states).map(queue).collect()
}

/// Returns the queue's alert, if it raises one. `without_rows` are the consumers whose inbox cannot show a delay yet.
pub(super) fn alert(
    Queue { name, counts, .. }: &Queue,
    without_rows: &[String],
    settings: &Settings,
) -> Option<Alert> {
    let finding = match counts {
        Ok(counts) => backlog(name, *counts, without_rows, settings)?,
        Err(unknown) => unknown.clone(),
    };
    Some(Alert { finding: finding.fatal_if(true), queue: Some(name.clone()) })
}

/// Returns a finding for each queue. It is a warning if that queue would raise an alert.
pub(super) fn findings(queues: &[Queue], settings: &Settings) -> Vec<Finding> {
    let finding = |Queue { name, counts, .. }: &Queue| match counts {
        Ok(counts) => match backlog(name, *counts, &[], settings) {
            Some(warning) => Finding { item: ITEM, ..warning },
            None => Finding::ok(ITEM, described(name, *counts)),
        },
        Err(unknown) => unknown.clone(),
    };
    queues.iter().map(finding).collect()
}

/// Returns a warning if there is a limit, but no queue to which it applies.
pub(super) fn needless_max(settings: &Settings) -> Option<Finding> {
    let text =
        "alert_queue_max has no effect, because there is no [[queue]], and alert_queues names no queue";
    let is_needless = settings.alert_queue_max.is_some() && watched(settings).is_empty();
    is_needless.then(|| Finding::warning("alerts", text, "add a [[queue]] for each consumer"))
}

/// Returns the numbers of the queue's ready messages and consumers, or the warning that says why they are not known.
fn counts(queue: &str, state: QueueState, settings: &Settings) -> Result<QueueCounts, Finding> {
    let list = rabbitmqctl("list_queues", settings).words("name state");
    let (text, remedy) = match state {
        QueueState::Counted(counts) => return Ok(counts),
        QueueState::Missing(why) => (
            format!("is missing ({why})"),
            Remedy::step(
                "if it was deleted, follow \"A lost queue\" in docs/incident.md before you declare it; \
                 otherwise declare it, or correct its name in the configuration; see:",
                list,
            ),
        ),
        QueueState::Forbidden => (
            "cannot be counted, because the broker's user has no permission on it".into(),
            Remedy::step(
                "add the queue to the user's write permission, or on RabbitMQ 4.2.6 and 4.3.0 to its \
                 configure permission; see:",
                rabbitmqctl("list_permissions", settings),
            ),
        ),
        QueueState::Silent => {
            ("does not answer".into(), Remedy::step("bring the nodes that hold the queue back; see:", list))
        }
        QueueState::Failed(why) => (format!("cannot be counted ({why})"), Remedy::step("see:", list)),
    };
    Err(Finding::warning(ITEM, format!("queue {queue:?} {text}"), remedy))
}

/// Returns the alert about messages that nobody takes, or that are too many. An empty queue needs no consumer.
fn backlog(
    queue: &str,
    counts: QueueCounts,
    without_rows: &[String],
    settings: &Settings,
) -> Option<Finding> {
    let text = described(queue, counts);
    let list = rabbitmqctl("list_queues", settings).words("name messages_ready consumers");
    // A consumer that polls, as Symfony's does, is never listed. The alert `unhandled` watches it instead, if it can.
    let consumer =
        settings.queue(queue).filter(|queue| queue.is_parallel).and_then(|queue| queue.consumer.as_ref());
    let may_poll = consumer.is_some_and(|name| !without_rows.contains(name))
        && !settings.deletes_confirmed()
        && !settings.ignores_alert(super::consumers::UNHANDLED);
    // A site that has switched off the first alert still wants the second one for such a queue.
    if counts.ready > 0 && counts.consumers == 0 && !may_poll && !settings.ignores_alert(NO_CONSUMER) {
        let remedy = Remedy::step(
            "start its consumer, or read its log; if it is a dead-letter queue, fix the cause, and move the messages \
             back or delete them (docs/incident.md); see:",
            list,
        );
        return Some(Finding::warning(NO_CONSUMER, text, remedy));
    }

    let max = settings.alert_queue_max?;
    if counts.ready <= max || settings.ignores_alert(QUEUE_LENGTH) {
        return None;
    }
    let remedy = Remedy::step(
        "restart its consumers if they hang; if they are too slow, add more, or spread the events over more \
         queues if this one has x-single-active-consumer (docs/scaling.md); see:",
        list,
    );
    Some(Finding::warning(QUEUE_LENGTH, format!("{text}, and alert_queue_max is {max}"), remedy))
}

fn described(queue: &str, counts: QueueCounts) -> String {
    format!("queue {queue:?} has {}", in_words(counts))
}

pub(crate) fn in_words(QueueCounts { ready, consumers }: QueueCounts) -> String {
    let messages = if ready == 1 { "message" } else { "messages" };
    let consumers = match consumers {
        0 => "no consumer".into(),
        1 => "1 consumer".into(),
        count => format!("{count} consumers"),
    };
    format!("{ready} ready {messages} and {consumers}")
}

pub(super) fn rabbitmqctl(command: &'static str, settings: &Settings) -> ShellCommand {
    ShellCommand::new("rabbitmqctl").words(command).flag("-p", publisher::vhost(settings.amqp_url.expose()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_raises_an_alert_for_messages_without_a_consumer_or_above_the_maximum() {
        for (ready, consumers, max, ignored, expected) in [
            (0, 0, Some(0), "", None),
            (1, 0, None, "", Some("no_consumer")),
            (1_000_000, 1, None, "", None),
            (100, 1, Some(100), "", None),
            (101, 1, Some(100), "", Some("queue_length")),
            (101, 0, Some(100), "", Some("no_consumer")),
            (100, 0, Some(100), "no_consumer", None),
            (101, 0, Some(100), "no_consumer", Some("queue_length")),
        ] {
            let settings =
                Settings { alert_queue_max: max, alert_ignore: vec![ignored.into()], ..Settings::defaults() };
            let item = backlog("q", QueueCounts { ready, consumers }, &[], &settings).map(|alert| alert.item);
            assert_eq!(item, expected, "{ready} ready, {consumers} consumers, {max:?}, {ignored:?}");
        }
    }
}
