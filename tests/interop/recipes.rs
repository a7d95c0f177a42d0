//! Reads the queue and the recipes of `docs/consumers.md`, for `make interop` and for `tests/it`.

use amiquip::FieldTable;
use serde_json::{Map, Value};

use crate::harness::{AmqpValue, Broker, manual};

/// Each tested recipe's heading, with the consumer that runs its lines.
pub const CONSUMERS: [(&str, &str); 5] = [
    ("Celery", "tests/interop/celery_worker.py"),
    ("NestJS", "tests/interop/nest_service.js"),
    ("Symfony Messenger", "tests/interop/symfony_worker.php"),
    ("CloudEvents", "tests/interop/cloudevents_reader.py"),
    ("FastStream", "tests/interop/faststream_service.py"),
];

/// Returns the code blocks under a heading. A recipe's first block is its route, and the others are for its consumer.
pub fn code_blocks(heading: &str) -> Vec<&'static str> {
    manual::blocks_under(include_str!("../../docs/consumers.md"), heading)
}

/// Returns the name that the page gives to a queue's dead-letter queue.
pub fn dead_letter_queue(queue: &str) -> String {
    format!("{queue}.dead")
}

/// Returns the arguments that the page recommends for a queue.
pub fn recommended_arguments(queue: &str) -> FieldTable {
    parse_arguments(&code_blocks("Declare the queue")[0].replace("billing", queue))
}

/// Declares a queue and its dead-letter queue with the arguments that the page recommends.
pub fn declare_recommended_queue(broker: &Broker, queue: &str) {
    declare_dead_letter_queue(broker, queue);
    declare(broker, queue, &recommended_arguments(queue));
}

/// Declares only the dead-letter queue of this queue.
pub fn declare_dead_letter_queue(broker: &Broker, queue: &str) {
    declare(broker, &dead_letter_queue(queue), &parse_arguments(code_blocks("Declare the queue")[1]));
}

/// Declares a durable queue.
pub fn declare(broker: &Broker, queue: &str, arguments: &FieldTable) {
    let arguments = arguments.iter().map(|(name, value)| (name.as_str(), value.clone()));
    broker.declare_queue(queue, &Vec::from_iter(arguments));
}

fn parse_arguments(json: &str) -> FieldTable {
    let printed: Map<String, Value> = serde_json::from_str(json).unwrap();
    let arguments = printed.into_iter().map(|(name, value)| match value {
        Value::String(text) => (name, AmqpValue::LongString(text)),
        number => (name, AmqpValue::LongLongInt(number.as_i64().unwrap())),
    });
    arguments.collect()
}
