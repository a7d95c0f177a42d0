//! Publishes a few events twice, so that the consumer gets duplicates as it would after a relay's crash.

use std::error::Error;
use std::time::Duration;

use outboxd::error::Kind;
use outboxd::outbox::{Deadline, Filter, Reference, Retry, Status};
use outboxd::postgres::Client;
use outboxd::relay::Answer;
use outboxd::{NewEvent, Outbox, Settings, Stage1, append_all};
use serde_json::json;

/// Stage 1 waits at most this long for the broker's confirms.
const LIMIT: Duration = Duration::from_secs(10);

/// Appends the events of three paid orders, and publishes each of them twice.
pub(crate) fn send(client: &mut Client, settings: &Settings, event_type: &str) -> Result<(), Box<dyn Error>> {
    let paid = (1..=3).map(|order| NewEvent::new(event_type).payload(json!({ "order": order })));
    let mut tx = client.transaction()?;
    let ids = append_all(&mut tx, &paid.collect::<Vec<_>>())?;
    tx.commit()?;

    let stage1 = Stage1::start_with(settings.clone())?;
    published(&stage1, &ids)?;
    // This makes the events due again, as `outboxd retry --status published` does. It may take several tries, because
    // stage 1 answers before it has unlocked the rows, and `retry` fails if it has to leave a locked row.
    let events: Vec<_> = ids.iter().cloned().map(Reference::Event).collect();
    let filter = Filter { events, statuses: vec![Status::Published], ..Filter::default() };
    let again = Retry { filter, deadline: Deadline::Keep, rate: None, limit: None, dry_run: false };
    let mut outbox = Outbox::with(settings);
    while let Err(error) = outbox.retry(&again, |_| true) {
        if error.kind() != Kind::Unchanged {
            return Err(error.into());
        }
    }
    published(&stage1, &ids)
}

fn published(stage1: &Stage1, ids: &[String]) -> Result<(), Box<dyn Error>> {
    match stage1.publish_now(ids, LIMIT).into_iter().find(|answer| *answer != Answer::Published) {
        Some(answer) => Err(format!("an event was not published: {answer:?}").into()),
        None => Ok(()),
    }
}
