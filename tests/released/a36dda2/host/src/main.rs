//! A host of outboxd at a36dda2, frozen. It undoes skips with `Outbox::retry`, which is new in that release. It compiles,
//! exits with 0, and leaves the messages of `messages.json` in the queue.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queue `billing`.
#![deny(deprecated)]

use std::time::Duration;

use outboxd::outbox::{self, Deadline, Filter, Reference, Retry, Skip, Status};
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::Stop;
use outboxd::{Config, NewEvent, Outbox, Relay, Result};
use serde_json::json;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let database_url = std::env::var("DATABASE_URL")?;
    let mut config = Config::new(&database_url, &std::env::var("AMQP_URL")?)?;
    config.database.open_timeout = PATIENCE;
    config.broker.open_timeout = PATIENCE;
    let builder = config.builder().set("min_age", "0s").set("publish_timeout", "45s");
    let settings = builder.set("claim_max_idle", "5m").build()?;
    outbox::init_with(&settings)?;

    let mut client = Client::connect(&database_url, NoTls)?;
    let mut tx = client.transaction()?;
    for event_id in ["by-id", "by-status"] {
        let event = NewEvent::new("billing").payload(json!({ "order": 7 })).ordering_key("order-7");
        outboxd::append(&mut tx, &event.event_id(event_id))?;
    }
    tx.commit()?;

    let mut outbox = Outbox::with(&settings);
    let skip = Skip { filter: Filter::default(), head_only: false, reason: None, limit: None, dry_run: false };
    assert_eq!(outbox.skip(&skip, |_| true)?.changed, 2);

    // A retry takes a skipped event only by its id or by its status.
    assert_eq!(retry(&mut outbox, Filter::default())?, 0);
    let by_id = Filter { events: vec![Reference::Event("by-id".into())], ..Filter::default() };
    assert_eq!(retry(&mut outbox, by_id)?, 1);
    assert_eq!(retry(&mut outbox, Filter { statuses: vec![Status::Skipped], ..Filter::default() })?, 1);

    let mut relay = Relay::with(settings);
    assert_eq!(relay.drain(&Stop::new(), PATIENCE).tally.published, 2);
    relay.close();
    println!("the host of a36dda2 works");
    Ok(())
}

fn retry(outbox: &mut Outbox, filter: Filter) -> Result<u64> {
    let retry = Retry { filter, deadline: Deadline::Keep, rate: None, limit: None, dry_run: false };
    Ok(outbox.retry(&retry, |_| true)?.changed)
}
