//! A host of outboxd at ae49f627, frozen. It uses `lock_keys` and `Error::sqlstate`, which are new in that release. It
//! compiles, exits with 0, and leaves the messages of `messages.json` in the queue.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queue `billing`.
#![deny(deprecated)]

use std::time::Duration;

use outboxd::config::{NewRoute, TableName};
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::Stopped;
use outboxd::{NewEvent, Relay, Settings, Writer};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL")?;
    let settings = Settings::builder(&database_url, &std::env::var("AMQP_URL")?)
        .route(NewRoute::to_queue("order.*", "billing"))
        .min_age(Duration::ZERO)
        .publish_timeout(PATIENCE)
        .grace(PATIENCE)
        .set("claim_max_idle", "5m")
        .set("open_timeout", "45s")
        .build()?;
    outboxd::outbox::init_with(&settings)?;

    let mut client = Client::connect(&database_url, NoTls)?;
    let mut tx = client.transaction()?;
    outboxd::lock_keys(&mut tx, &["order-7", "customer-3"])?;
    assert_is_locked(&database_url, "order-7")?;
    outboxd::append_all(&mut tx, &[event("paid"), event("shipped")])?;
    tx.commit()?;

    let duplicate = outboxd::append(&mut client.transaction()?, &event("paid")).unwrap_err();
    assert_eq!(duplicate.sqlstate(), Some("23505"));

    let relay = Relay::with(settings).spawn()?;
    relay.flush(PATIENCE)?;
    assert!(matches!(relay.stop(PATIENCE), Stopped::Ended(total) if total.published == 2));
    println!("the host of ae49f627 works");
    Ok(())
}

fn event(name: &str) -> NewEvent {
    let event = NewEvent::new(format!("order.{name}")).event_id(name).payload(r#"{"order":7}"#);
    event.ordering_key("order-7").ordered()
}

/// Asserts that a second writer waits for the key until its `lock_timeout` is over.
fn assert_is_locked(database_url: &str, key: &str) -> Result<()> {
    let writer = Writer::new(TableName::parse("event_outbox").ok_or("no table's name")?);
    let mut client = Client::connect(database_url, NoTls)?;
    let mut tx = client.transaction()?;
    tx.batch_execute("set local lock_timeout = '10ms'")?;
    let error = writer.lock_keys(&mut tx, &[key.to_owned()]).unwrap_err();
    assert_eq!(error.sqlstate(), Some("55P03"));
    Ok(())
}
