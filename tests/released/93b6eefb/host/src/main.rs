//! A host of outboxd at 93b6eefb, frozen. It gives its routes and its source in Rust, with `NewRoute` and the setters of
//! `Source`, which are new in that release. It compiles, exits with 0, and leaves the messages of `messages.json` in the
//! queues.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queues `billing` and `mails`.
#![deny(deprecated)]

use std::time::Duration;

use outboxd::config::{Declare, NewRoute, Source, Unroutable};
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::Stopped;
use outboxd::{NewEvent, Relay, Settings};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL")?;
    let settings = settings(&database_url, &std::env::var("AMQP_URL")?)?;
    outboxd::outbox::init_with(&settings)?;

    let mut client = Client::connect(&database_url, NoTls)?;
    client.batch_execute("create table mails as select 1 as id, 'hello' as body, false as sent")?;
    let mut tx = client.transaction()?;
    outboxd::append(&mut tx, &NewEvent::new("order.paid").event_id("paid").payload(r#"{"order":7}"#))?;
    // No queue is bound to this event's exchange, which its route declares and accepts.
    outboxd::append(&mut tx, &NewEvent::new("price.changed"))?;
    tx.commit()?;

    let relay = Relay::with(settings).spawn()?;
    relay.flush(PATIENCE)?;
    assert!(matches!(relay.stop(PATIENCE), Stopped::Ended(total) if total.published == 3));
    println!("the host of 93b6eefb works");
    Ok(())
}

fn settings(database_url: &str, amqp_url: &str) -> Result<Settings> {
    let orders = NewRoute::to_queue("order.*", "billing")
        .header("app", "shop")
        .body(r#"{"type": "{event_type}", "data": {payload}}"#);
    let prices = NewRoute::new("price.*", "prices")
        .routing_key("eu.{event_type}")
        .content_type("text/plain")
        .declare(Declare::Topic)
        .unroutable(Unroutable::Accept);
    let mails = Source::new("mails")
        .pending("not sent")
        .done("sent = true")
        .order_by("id")
        .event_id("'mail-' || id")
        .event_type("'mails'")
        .payload("body");
    let builder = Settings::builder(database_url, amqp_url)
        .route(orders)
        .route(prices)
        .source(mails)
        .min_age(Duration::ZERO)
        .publish_timeout(PATIENCE)
        .grace(PATIENCE)
        .set("claim_max_idle", "5m")
        .set("open_timeout", "45s");
    Ok(builder.build()?)
}
