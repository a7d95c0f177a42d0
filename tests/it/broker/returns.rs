//! The broker's answer applies to one message only, even if other messages have the same id or destination.

use std::collections::BTreeMap;

use crate::harness::{AmqpValue, ExchangeType, unique};
use crate::world::World;

/// Declares an exchange that routes by the header `to`, and binds the queue to it for `here`.
fn route_by_header(world: &World, exchange: &str, queue: &str) {
    world.broker.declare_exchange(exchange, ExchangeType::Headers);
    let mut connection = amiquip::Connection::insecure_open(&world.amqp_url).unwrap();
    let channel = connection.open_channel(None).unwrap();
    let arguments = [("to".to_owned(), AmqpValue::LongString("here".into()))].into_iter().collect();
    channel.queue_bind(queue, exchange, "", arguments).unwrap();
    connection.close().unwrap();
}

#[test]
fn events_with_the_same_event_id_each_get_their_own_outcome() {
    const SETS: usize = 20;
    let mut world = World::new();
    let (queue, nowhere, by_header) = (world.queue(), unique("nowhere"), unique("headers"));
    route_by_header(&world, &by_header, &queue);
    world.configure(
        "[[route]]\nevent_type = \"accepted\"\nexchange = \"amq.direct\"\nunroutable = \"accept\"\n",
    );
    world.sql("alter table event_outbox drop constraint event_outbox_event_id_key");
    let hidden = format!(r#"{{"BCC": ["{queue}"]}}"#);
    let rows = [
        // The columns are event type, exchange, routing key, headers and expected status.
        ("to a queue", "", &queue, "{}", "PUBLISHED"),
        ("to no queue", "", &nowhere, "{}", "FAILED"),
        ("to no queue, the same again", "", &nowhere, "{}", "FAILED"),
        ("accepted", "amq.direct", &queue, "{}", "PUBLISHED"),
        ("to another exchange", "amq.direct", &queue, "{}", "FAILED"),
        ("by header", &by_header, &queue, r#"{"to": "here", "n": 1.5}"#, "PUBLISHED"),
        ("by header to nobody", &by_header, &queue, r#"{"to": "there", "n": [1, null]}"#, "FAILED"),
        ("with a hidden key", &by_header, &queue, r#"{"to": "there", "BCC": ["x"]}"#, "FAILED"),
        ("by header alone", &by_header, &nowhere, r#"{"to": "here"}"#, "PUBLISHED"),
        ("by header alone", &by_header, &nowhere, r#"{"to": "there"}"#, "FAILED"),
        ("by hidden key alone", "", &nowhere, &hidden, "PUBLISHED"),
        ("by hidden key alone", "", &nowhere, "{}", "FAILED"),
    ];
    let sql = "insert into event_outbox (event_id, event_type, payload, created_at, exchange, routing_key, headers) \
         values ($1, $2, '{}', '2020-01-01', $3, $4, $5::text::jsonb)";
    for set in 0..SETS {
        for (event_type, exchange, key, headers, _) in &rows {
            let id = format!("shared {set}");
            world.client.execute(sql, &[&id, event_type, exchange, key, headers]).unwrap();
        }
    }
    // All events fit in one channel's window, so that they are in flight together.
    world.once(&["--workers", "1", "--window", "1000"], 75);

    let found =
        world.client.query("select event_type, status::text, count(*) from event_outbox group by 1, 2", &[]);
    let found: BTreeMap<(String, String), i64> =
        found.unwrap().iter().map(|row| ((row.get(0), row.get(1)), row.get(2))).collect();
    let expected =
        rows.iter().map(|(event_type, .., status)| (((*event_type).into(), (*status).into()), SETS as i64));
    assert_eq!(found, expected.collect());
    assert_eq!(world.arrivals(&queue).len(), 4 * SETS, "each that has a queue arrives once");
}

/// Returns, for each message in the queue, whether it has the possible-duplicate header.
fn marks(world: &World, queue: &str) -> Vec<bool> {
    let messages = world.broker.drain_ready(queue);
    messages.iter().map(|it| it.headers.contains_key("x-outboxd-possible-duplicate")).collect()
}

/// An exchange without a binding answers as one of type `x-delayed-message` does, which needs a plugin.
#[test]
fn a_returned_event_with_an_x_delay_header_is_resent_as_a_possible_duplicate() {
    let mut world = World::new();
    let queue = world.queue();
    let values = r#"'2020-01-01', 'amq.direct', '{"x-delay": 5000}'"#;
    let id = world.insert_with(&queue, "{}", "created_at, exchange, headers", values);
    world.once(&[], 75);
    let text = world.row(id).last_error.unwrap();
    assert!(text.contains("x-delayed-message") && text.contains("unroutable = \"accept\""), "{text}");
    world.broker.bind(&queue, "amq.direct", &queue);
    world.end_backoff();
    world.once(&[], 0);
    assert_eq!(marks(&world, &queue), [true]);
}

/// This test waits twice for the one second by which a relay delays a nack.
mod slow {
    use super::*;

    #[test]
    fn every_resend_after_a_nack_has_the_possible_duplicate_header() {
        let mut world = World::new();
        let (good, full, fan) = (world.queue(), unique("full"), unique("fan"));
        let no_room = [
            ("x-max-length", AmqpValue::LongLongInt(0)),
            ("x-overflow", AmqpValue::LongString("reject-publish".into())),
        ];
        world.broker.declare_queue(&full, &no_room);
        world.broker.declare_exchange(&fan, ExchangeType::Fanout);
        world.broker.bind(&good, &fan, "");
        world.broker.bind(&full, &fan, "");
        let id = world.insert("t", "{}");
        for _ in 0..2 {
            world.once(&["--exchange", &fan], 75);
            world.end_backoff();
        }
        assert!(world.row(id).last_error.unwrap().contains("other queues may have a copy"));
        // The event stays a possible duplicate after another kind of failure, and after a manual retry.
        world.once(&["--exchange", &unique("missing"), "--max-failures", "1"], 75);
        assert_eq!(world.outboxd(&["retry", "--id", &id.to_string()]).code, Some(0));
        world.broker.delete_queue(&full);
        world.once(&["--exchange", &fan], 0);
        // Each of the first two runs tried a second channel.
        assert_eq!(marks(&world, &good), [false, true, true, true, true]);
    }
}
