//! Compares what is in the queues with a snapshot `messages.json`, which lists each queue's messages in their order.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::releases::snapshot;
use crate::harness::{AmqpValue, Message};
use crate::world::World;

fn queues(file: &str) -> BTreeMap<String, Vec<Map<String, Value>>> {
    serde_json::from_str(&snapshot(file)).unwrap()
}

pub fn declare_queues(world: &World, file: &str) {
    for queue in queues(file).keys() {
        world.broker.declare_queue(queue, &[]);
    }
}

/// Only the properties that the file names are compared. It leaves out those that depend on the clock.
pub fn assert_arrived(world: &World, file: &str) {
    for (queue, expected) in queues(file) {
        let arrived: Vec<Value> = world.broker.drain_ready(&queue).iter().map(as_json).collect();
        assert_eq!(arrived.len(), expected.len(), "{queue}: {arrived:#?}");
        for (arrived, expected) in arrived.iter().zip(expected) {
            for (property, value) in expected {
                assert_eq!(arrived.get(&property), Some(&value), "{property} in {queue}: {arrived:#}");
            }
        }
    }
}

fn as_json(message: &Message) -> Value {
    let headers: Map<String, Value> =
        message.headers.iter().map(|(name, value)| (name.clone(), header_as_json(value))).collect();
    json!({
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "message_id": message.message_id,
        "type": message.kind,
        "timestamp": message.timestamp,
        "app_id": message.app_id,
        "delivery_mode": message.delivery_mode,
        "content_type": message.content_type,
        "content_encoding": message.content_encoding,
        "priority": message.priority,
        "correlation_id": message.correlation_id,
        "reply_to": message.reply_to,
        "expiration": message.expiration,
        "user_id": message.user_id,
        "headers": headers,
        "body": message.text(),
    })
}

/// Each JSON type stands for one AMQP type, so a header that changes its type fails the comparison.
fn header_as_json(value: &AmqpValue) -> Value {
    match value {
        AmqpValue::LongString(text) => json!(text),
        AmqpValue::LongLongInt(number) => json!(number),
        AmqpValue::Double(number) => json!(number),
        AmqpValue::Boolean(flag) => json!(flag),
        other => panic!("no message of a snapshot has a header such as {other:?}"),
    }
}
