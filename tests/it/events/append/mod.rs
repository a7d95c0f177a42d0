//! Appending events in the application's own transaction, from Rust and from SQL.

mod cancel;
mod columns;
mod ids;
mod init;
mod ordered;
mod properties;
mod refused;
mod sql;
mod sqlstate;
mod transactions;
mod unsendable;
pub mod upgrade;

use std::time::{Duration, SystemTime};

use outboxd::{NewEvent, append, append_all};
use postgres::Client;
use serde_json::json;

use crate::harness::{AmqpValue, Pooler, Servers};
use crate::world::World;

/// Returns `columns` of every row as a JSON array, in id order.
fn rows(client: &mut Client, columns: &str) -> Vec<serde_json::Value> {
    let sql = format!("select jsonb_build_array({columns})::text from event_outbox order by id");
    let rows = client.query(&sql, &[]).unwrap();
    rows.iter().map(|row| serde_json::from_str(row.get(0)).unwrap()).collect()
}

/// Appends in a transaction of its own.
fn append_one(client: &mut Client, event: &NewEvent) -> String {
    let mut tx = client.transaction().unwrap();
    let id = append(&mut tx, event).unwrap();
    tx.commit().unwrap();
    id
}

#[test]
fn an_appended_event_is_published_after_a_commit_and_gone_after_a_rollback() {
    let mut world = World::new();
    let queue = world.queue();
    let mut tx = world.client.transaction().unwrap();
    append(&mut tx, &NewEvent::new(&queue)).unwrap();
    append_all(&mut tx, &[NewEvent::new(&queue), NewEvent::new(&queue)]).unwrap();
    tx.rollback().unwrap();
    assert_eq!(rows(&mut world.client, "id").len(), 0);
    // A rollback to a savepoint removes only the events that were appended after the savepoint.
    let mut tx = world.client.transaction().unwrap();
    let kept = append(&mut tx, &NewEvent::new(&queue)).unwrap();
    let mut inner = tx.transaction().unwrap();
    append(&mut inner, &NewEvent::new(&queue)).unwrap();
    inner.rollback().unwrap();
    tx.commit().unwrap();
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue), [kept]);
    assert_eq!(world.published(), 1);
}

#[test]
fn every_field_of_an_appended_event_reaches_the_message_or_the_row() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), crate::harness::unique("exchange"));
    world.broker.declare_exchange(&exchange, amiquip::ExchangeType::Direct);
    world.broker.bind(&queue, &exchange, "the.key");
    let event = NewEvent::new("order.paid")
        .payload("{ \"näh\": 1.50 }\n")
        .ordering_key("order-7")
        .header("tenant", "acme")
        .header("version", 2)
        .exchange(&exchange)
        .routing_key("the.key")
        .expires_in(Duration::from_secs(3600))
        .event_id("01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W");
    let id = append_one(&mut world.client, &event);
    assert_eq!(id, "01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W");
    world.once(&["--min-age", "0s"], 0);
    let arrived = world.broker.drain_ready(&queue);
    assert_eq!(arrived.len(), 1);
    let message = &arrived[0];
    assert_eq!((message.id(), message.text()), (id.as_str(), "{ \"näh\": 1.50 }\n"));
    assert_eq!(message.kind.as_deref(), Some("order.paid"));
    assert_eq!((message.exchange.as_str(), message.routing_key.as_str()), (exchange.as_str(), "the.key"));
    assert_eq!(message.headers.get("tenant"), Some(&AmqpValue::LongString("acme".into())));
    assert_eq!(message.headers.get("version"), Some(&AmqpValue::LongLongInt(2)));
    let left: u64 = message.expiration.as_ref().unwrap().parse().unwrap();
    assert!((3_500_000..=3_600_000).contains(&left), "{left}");
    let row = rows(&mut world.client, "status, ordering_key, fail_count, available_at");
    assert_eq!(row, [json!(["PUBLISHED", "order-7", 0, null])]);
    world.broker.delete_exchange(&exchange);
}

#[test]
fn a_default_event_is_stored_as_waiting_with_an_empty_json_object() {
    let mut world = World::new();
    let id = append_one(&mut world.client, &NewEvent::new("ping"));
    let all = "event_id, event_type, payload, status, fail_count, ordering_key, headers, exchange, routing_key, \
        expired_at, available_at, published_at, last_error, last_retried_at, created_at <= clock_timestamp()";
    let row =
        json!([id, "ping", "{}", "WAITING", 0, null, null, null, null, null, null, null, null, null, true]);
    assert_eq!(rows(&mut world.client, all), [row]);
}

#[test]
fn delays_and_due_times_are_stored_exactly_across_daylight_saving_changes() {
    let mut world = World::new();
    let hour = Duration::from_secs(3600);
    world.sql("set time zone 'Europe/Berlin'");
    // 200 days are long enough to include a change to or from summer time, when a day has 23 or 25 hours.
    let soon = SystemTime::now() + 24 * 200 * hour;
    append_one(&mut world.client, &NewEvent::new("t").available_in(hour).expires_in(24 * 200 * hour));
    append_one(&mut world.client, &NewEvent::new("t").available_in(hour).available_at(soon));
    let moment = soon.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
    let times = format!(
        "extract(epoch from available_at - created_at)::float8, \
         extract(epoch from expired_at - created_at)::float8, \
         abs(extract(epoch from available_at)::float8 - {moment}) < 10"
    );
    let stored = rows(&mut world.client, &times);
    let seconds = |row: usize, column: usize| stored[row][column].as_f64().unwrap();
    assert_eq!((seconds(0, 0), seconds(0, 1)), (3600.0, 17_280_000.0));
    assert_eq!((&stored[1][1], &stored[1][2]), (&json!(null), &json!(true)), "{stored:?}");
}

#[test]
fn append_all_writes_rows_and_ids_in_the_order_given() {
    const MANY: usize = 12_345;
    let mut world = World::new();
    let events: Vec<_> = (0..MANY).map(|n| NewEvent::new("t").payload(json!({ "n": n }))).collect();
    let mut tx = world.client.transaction().unwrap();
    assert_eq!(append_all(&mut tx, &[]), Ok(vec![]));
    let ids = append_all(&mut tx, &events).unwrap();
    tx.commit().unwrap();
    assert!(ids.len() == MANY && ids.is_sorted_by(|a, b| a < b));
    let stored = world.client.query("select event_id, payload from event_outbox order by id", &[]).unwrap();
    let stored: Vec<(String, String)> = stored.iter().map(|row| (row.get(0), row.get(1))).collect();
    let expected: Vec<_> =
        ids.into_iter().enumerate().map(|(n, id)| (id, format!("{{\"n\":{n}}}"))).collect();
    assert!(stored == expected);
}

#[test]
fn append_works_through_a_transaction_pooler() {
    let mut world = World::new();
    let port = url::Url::parse(&Servers::shared().database().url).unwrap().port().unwrap();
    let pooler = Pooler::to(port, &["default_pool_size = 2"]);
    let url = pooler.url(&world.database.name);
    let mut clients: Vec<_> = (0..4).map(|_| Client::connect(&url, postgres::NoTls).unwrap()).collect();
    // The pooler may run each transaction on a different server session.
    for round in 0..5 {
        for client in &mut clients {
            append_one(client, &NewEvent::new(format!("round.{round}")));
            let mut tx = client.transaction().unwrap();
            append_all(&mut tx, &[NewEvent::new("many"), NewEvent::new("many")]).unwrap();
            tx.commit().unwrap();
        }
    }
    assert_eq!(rows(&mut world.client, "event_type").len(), 60);
}
