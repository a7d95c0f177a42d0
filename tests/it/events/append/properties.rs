//! Message properties from reserved headers, and binary payloads.

use outboxd::{NewEvent, append, append_all};
use serde_json::{Value, json};

use super::append_one;
use crate::harness::{AmqpValue, ExchangeType, Message, describe, unique};
use crate::table::shapes::init;
use crate::world::World;

const APPEND: &str = "select outbox_append($1, '{}', headers => $2::text::jsonb)";

/// Returns the message's properties and the names of its headers.
fn carried(it: &Message) -> Value {
    let headers: Vec<_> = it.headers.keys().collect();
    json!([it.priority, it.correlation_id, it.reply_to, it.content_encoding, it.content_type, headers])
}

#[test]
fn reserved_headers_arrive_as_properties_and_others_as_headers() {
    let mut world = World::new();
    let queue = unique("priorities");
    world.broker.declare_queue(&queue, &[("x-max-priority", AmqpValue::LongInt(9))]);
    let plain = json!({"priority": 9, "x-outboxd-other": 1, "x-outboxd-priority": null, "x-outboxd-content-type": null});
    let all = json!({
        "x-outboxd-priority": 5.0, "x-outboxd-correlation-id": "é-7", "x-outboxd-reply-to": "replies",
        "x-outboxd-content-encoding": "identity", "x-outboxd-content-type": "text/plain",
    });
    for headers in [plain, all] {
        world.client.execute(APPEND, &[&queue, &headers.to_string()]).unwrap();
    }
    let event = NewEvent::new(&queue).priority(5).correlation_id("é-7").reply_to("replies");
    append_one(&mut world.client, &event.content_encoding("identity").content_type("text/plain"));
    world.once(&["--min-age", "0s"], 0);
    let set = json!([5, "é-7", "replies", "identity", "text/plain", []]);
    let unset = json!([null, null, null, null, "application/json", ["priority", "x-outboxd-other"]]);
    // The two messages with a priority have overtaken the first one.
    assert_eq!(
        world.broker.drain_ready(&queue).iter().map(carried).collect::<Value>(),
        json!([set, set, unset])
    );
}

#[test]
fn sql_rust_and_the_relay_reject_an_invalid_property_with_the_same_reason() {
    let mut world = World::new();
    let (number, text) = ("is not a whole number from 0 to 255", "is not a string of at most 255 bytes");
    let direct = "asks for direct reply-to, which does not work through a relay; name a queue";
    let mut inserted = Vec::new();
    for (name, values, why) in [
        ("priority", json!([-1, 256, 1.5, "5", [5], {}, true]), number),
        ("correlation-id", json!([7, "é".repeat(128)]), text),
        ("reply-to", json!([["q"]]), text),
        ("reply-to", json!(["amq.rabbitmq.reply-to"]), direct),
        ("content-encoding", json!([false]), text),
        ("content-type", json!(["x".repeat(256)]), text),
    ] {
        for value in values.as_array().unwrap() {
            let headers = json!({ format!("x-outboxd-{name}"): value });
            let reason = format!("header x-outboxd-{name} {why}");
            assert_eq!(NewEvent::new("t").headers(headers.clone()).check(), Err(reason.clone()));
            let refused = world.client.execute(APPEND, &[&"t", &headers.to_string()]).expect_err(&reason);
            assert_eq!(describe(&refused), format!("the event could never be sent: {reason} (22023)"));
            inserted.push((world.insert_with("t", "{}", "headers", &format!("'{headers}'")), reason));
        }
    }
    world.once(&["--min-age", "0s"], 75);
    for (id, reason) in inserted {
        let row = world.row(id);
        assert_eq!((row.status.as_str(), row.last_error), ("DEAD", Some(reason)));
    }
}

#[test]
fn message_properties_count_towards_the_frame_size_limit() {
    let mut world = World::new();
    let (queue, long) = (world.queue(), "x".repeat(255));
    let event = NewEvent::new(&long).routing_key(&queue).priority(255).correlation_id(&long).reply_to(&long);
    let event = event.content_encoding(&long).content_type(&long);
    let padded = |length| event.clone().header("pad", "x".repeat(length));
    let most = Vec::from_iter(1..131_072).partition_point(|length| padded(*length).check().is_ok());
    append_one(&mut world.client, &padded(most));
    // These headers would fit without the properties.
    let headers = "(select headers || jsonb_build_object('pad', repeat('x', 130500)) from event_outbox)";
    let beyond = world.insert_with(&queue, "{}", "headers", headers);
    world.once(&["--min-age", "0s"], 75);
    assert_eq!(carried(&world.broker.drain_ready(&queue)[0]), json!([255, long, long, long, long, ["pad"]]));
    assert!(world.row(beyond).last_error.unwrap().contains("frame_max"));
}

/// The relay matches a returned message to its row by the headers that were sent, which exclude the reserved ones.
#[test]
fn of_two_rows_with_the_same_event_id_only_the_unroutable_one_fails() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), unique("twins"));
    world.broker.declare_exchange(&exchange, ExchangeType::Direct);
    world.broker.bind(&queue, &exchange, "bound");
    world.sql("alter table event_outbox drop constraint event_outbox_event_id_key");
    // The first event on a connection is sent alone, so this one lets the others be in flight together.
    world.insert(&queue, "{}");
    let twin = NewEvent::new("t").event_id("twin").exchange(&exchange).priority(1);
    for key in ["bound", "unbound"].repeat(10) {
        append_one(&mut world.client, &twin.clone().header("CC", vec![key]));
    }
    world.once(&["--min-age", "0s", "--workers", "1"], 75);
    assert_eq!((world.published(), world.count("FAILED")), (11, 10));
    world.broker.delete_exchange(&exchange);
}

#[test]
fn a_binary_payload_needs_a_bytea_column_and_arrives_unchanged() {
    let mut world = World::new();
    let (queue, bytes) = (world.queue(), Vec::from_iter(0..=u8::MAX));
    let event = NewEvent::new(&queue).binary_payload(&bytes[..]).ordering_key("k").ordered();
    let refusal =
        |world: &mut World| append(&mut world.client.transaction().unwrap(), &event).unwrap_err().to_string();
    assert!(refusal(&mut world).contains("payload column to bytea"));

    world.sql("alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8')");
    init(&world, 0);
    assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
    let mut tx = world.client.transaction().unwrap();
    append_all(&mut tx, &[event.clone(), event.clone().payload("é\\x00")]).unwrap();
    tx.execute("select outbox_append_bytes($1, $2, 'k')", &[&queue, &bytes]).unwrap();
    tx.commit().unwrap();
    world.once(&["--min-age", "0s"], 0);
    let bodies: Vec<_> = world.broker.drain_ready(&queue).into_iter().map(|it| it.body).collect();
    assert_eq!(bodies, [&bytes, "é\\x00".as_bytes(), &bytes]);

    world.sql("alter table event_outbox alter payload type text");
    assert!(refusal(&mut world).contains("if a column's type was changed"));
}
