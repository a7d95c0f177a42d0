//! A host of outboxd at cb5e2dd0, frozen. It uses `Settings::builder` with its typed setters, `flush` and `Monitor`, which
//! are new in that release. It compiles, exits with 0, and leaves the messages of `messages.json` in the queue.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queue `billing`.
#![deny(deprecated)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use outboxd::config::OnDead;
use outboxd::error::Kind;
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::Stopped;
use outboxd::{Monitor, NewEvent, Relay, Settings};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

const HOUR: Duration = Duration::from_secs(3600);

fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL")?;
    let settings = settings(&database_url, &std::env::var("AMQP_URL")?)?;
    outboxd::outbox::init_with(&settings)?;

    let mut relay = Relay::with(settings);
    let monitor = Monitor::start(&mut relay)?;
    let address = monitor.serve("127.0.0.1:0".parse()?)?;
    let relay = relay.spawn()?;

    // The relay polls once an hour, so the flush itself has to wake it.
    let mut client = Client::connect(&database_url, NoTls)?;
    append(&mut client, NewEvent::new("billing").event_id("first").payload(r#"{"order":7}"#))?;
    append(&mut client, NewEvent::new("billing").event_id("second").payload(r#"{"order":8}"#))?;
    relay.flush(PATIENCE)?;
    let published = client.query("select from event_outbox where status = 'PUBLISHED'", &[])?;
    assert_eq!(published.len(), 2);

    wait_until(|| monitor.metrics().contains("\noutboxd_events_published_total 2\n"));
    wait_until(|| monitor.readiness().is_ok());
    assert_eq!(monitor.clone().health(), Ok(()));
    let answer = get(address, "/metrics")?;
    assert!(answer.contains(Monitor::METRICS_CONTENT_TYPE), "{answer}");
    assert!(get(address, "/healthz")?.starts_with("HTTP/1.1 200"));

    // No queue has this type's name, so the broker returns the event.
    append(&mut client, NewEvent::new("unknown").payload("{}"))?;
    assert_eq!(relay.flush(PATIENCE).map_err(|error| error.kind()), Err(Kind::Unpublished));

    assert!(matches!(relay.stop(PATIENCE), Stopped::Ended(_)));
    wait_until(|| monitor.health().is_err());
    println!("the host of cb5e2dd0 works");
    Ok(())
}

fn settings(database_url: &str, amqp_url: &str) -> Result<Settings> {
    let builder = Settings::builder(database_url, amqp_url)
        .table("event_outbox")
        .exchange("")
        .routing_key("{event_type}")
        .min_age(Duration::ZERO)
        .interval(HOUR)
        .listen(false)
        .publish_timeout(PATIENCE)
        .max_failures(3)
        .backoff_base(HOUR)
        .backoff_max(HOUR)
        .on_dead(OnDead::Block)
        .max_age(24 * HOUR)
        .retention(24 * HOUR)
        .grace(PATIENCE)
        .set("claim_max_idle", "5m")
        .set("open_timeout", "45s");
    Ok(builder.build()?)
}

fn append(client: &mut Client, event: NewEvent) -> Result<()> {
    let mut tx = client.transaction()?;
    outboxd::append(&mut tx, &event.ordering_key("customer-1"))?;
    Ok(tx.commit()?)
}

fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "waited in vain");
        thread::sleep(Duration::from_millis(10));
    }
}
