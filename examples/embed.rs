//! A shop writes an order and its event in one transaction, and publishes the event right after the commit (stage 1).
//!
//! Set `DATABASE_URL` and `AMQP_URL`, and run `cargo run --example embed`. The program exits after three orders.
//!
//! A real application also installs a `log` backend, and runs `outboxd alerts` (`docs/monitoring.md`). Otherwise nobody
//! learns of an event that the relay makes DEAD.

#![allow(clippy::print_stdout, reason = "an example is there to be read")]

mod common;

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use outboxd::config::NewRoute;
use outboxd::postgres::{Client, Transaction};
use outboxd::relay::{Answer, Stopped};
use outboxd::{NewEvent, Relay, Stage1};
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A request waits at most this long for the broker's confirm. The order is committed by then, so a timeout loses
/// nothing.
const WAIT_MAX: Duration = Duration::from_secs(2);

fn main() -> Result<()> {
    let servers = common::Servers::from_environment()?;
    servers.prepare("orders")?;

    // The relay sends every event that stage 1 has not sent. It waits until an event is `min_age` old, so that stage 1
    // can go first. `interval` and `min_age` are 30 s by default, and are shorter here to keep the example quick.
    // Starting the relay and stage 1 succeeds even while a server is down.
    let settings = servers
        .settings()
        // Both stages use this route, which sends all events about orders to one queue.
        .route(NewRoute::to_queue("order.*", "orders"))
        .interval(Duration::from_secs(1))
        .min_age(Duration::from_secs(2))
        .build()?;
    let mut client = settings.connect()?;
    client.batch_execute(
        "create table if not exists example_orders (id bigserial primary key, item text not null)",
    )?;

    let relay = Relay::with(settings.clone()).spawn()?;
    // An application needs only one `Stage1`. Clone it for other threads; calls that overlap are sent in one batch.
    let stage1 = Stage1::start_with(settings)?;

    // In the usual case, the order is committed and stage 1 publishes its event at once.
    let mut tx = client.transaction()?;
    let (order, event_id) = place_order(&mut tx, "a kettle")?;
    tx.commit()?;
    for answer in stage1.publish_now(&[&event_id], WAIT_MAX) {
        println!("order {order} is placed. Its event: {}", meaning(&answer));
    }

    // A rollback removes the event together with the order, so nothing is published.
    let mut tx = client.transaction()?;
    let (order, event_id) = place_order(&mut tx, "a kettle that is sold out")?;
    tx.rollback()?;
    for answer in stage1.publish_now(&[&event_id], WAIT_MAX) {
        println!("order {order} was rolled back. Its event: {}", meaning(&answer));
    }

    // This order skips stage 1, as if the process had crashed after the commit. The relay then sends the event.
    let mut tx = client.transaction()?;
    let (order, event_id) = place_order(&mut tx, "a teapot")?;
    tx.commit()?;
    println!("order {order} is placed, and nobody asks for its event.");
    let started = Instant::now();
    while status(&mut client, &event_id)? != "PUBLISHED" && started.elapsed() < Duration::from_secs(30) {
        thread::sleep(Duration::from_millis(100));
    }
    println!("After {:.1?} it is {}.", started.elapsed(), status(&mut client, &event_id)?);

    // The application stops both at its shutdown. A crash would lose no event, because unconfirmed events are sent
    // again. Dropping the last clone of `Stage1` stops it, and waits for a second at most.
    drop(stage1);
    match relay.stop(Duration::from_secs(10)) {
        Stopped::Ended(total) => println!("The relay has ended in order; {total}."),
        Stopped::Panicked(reason) => println!("The relay had ended by a bug: {reason}"),
        Stopped::LeftBehind => println!("The relay still waits for a server, and is left behind."),
    }
    Ok(())
}

/// Writes an order and its event in the caller's transaction, so that both are committed or neither is.
fn place_order(tx: &mut Transaction<'_>, item: &str) -> Result<(i64, String)> {
    let order: i64 =
        tx.query_one("insert into example_orders (item) values ($1) returning id", &[&item])?.get(0);
    // The later events of this order get the same key, and so come after this one.
    let key = format!("order-{order}");
    let event =
        NewEvent::new("order.created").payload(json!({ "order": order, "item": item })).ordering_key(key);
    let event_id = outboxd::append(tx, &event)?;
    Ok((order, event_id))
}

/// Explains an answer of stage 1. No answer should make the request fail, because the order and its event are
/// committed.
fn meaning(answer: &Answer) -> String {
    match answer {
        Answer::Published => "published. The broker has it.".into(),
        Answer::AlreadyPublished => "published already. The relay was faster.".into(),
        Answer::BeingSent => "someone else is sending it at this moment.".into(),
        Answer::HeldBack | Answer::NotDue => "not its turn yet. It is sent when it is.".into(),
        Answer::Left(why) => format!("left to the relay, which goes on trying: {why}"),
        Answer::Unknown(why) => format!("sent, and perhaps taken. The relay sends it again: {why}"),
        // This answer deserves an alert, because a queue is missing or full, or a route is wrong.
        Answer::Refused(why) => format!("refused. It is tried again, or dead: {why}"),
        Answer::Finished(status) => format!("over: it is {status}."),
        Answer::NotFound => "not found, as it must be after a rollback.".into(),
        other => format!("{other:?}"),
    }
}

/// Reads the event's status from the outbox table.
fn status(client: &mut Client, event_id: &str) -> Result<String> {
    let sql = "select status::text from event_outbox where event_id = $1";
    Ok(client.query_one(sql, &[&event_id])?.get(0))
}
