//! `make interop`: each recipe of `docs/consumers.md`, as it is printed there, delivers an event to a handler of the real
//! framework. The consumers beside this file read the queue that their recipe names, and print what the handler got.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::print_stderr, dead_code, unreachable_pub, unused_imports)]

#[path = "../it/harness/mod.rs"]
mod harness;
#[path = "../it/world.rs"]
mod world;

use std::sync::{Mutex, PoisonError};

use serde_json::{Value, json};

use harness::Proc;
use world::{DEADLINE, World};

const PYTHON: &str = "target/interop/bin/python";

fn delivers(heading: &str, program: &str, consumer: &str) {
    // Recipes share their queue's name.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let after = |text: &'static str, mark: &str| text.split_once(mark).unwrap().1;
    let section = after(include_str!("../../docs/consumers.md"), &format!("### {heading}\n"));
    let recipe = after(section, "```toml\n").split("```").next().unwrap();
    let queue = after(recipe, "routing_key = \"").split('"').next().unwrap();

    let mut world = World::new();
    let payload = json!({ "order": 7, "note": "\"größer\" {event_id}" });
    world.broker.delete_queue(queue);
    world.broker.declare_queue(queue, &[]);
    world.configure(recipe);
    world.insert("order.paid", &payload.to_string());
    world.once(&[], 0);

    let environment = [("AMQP_URL", &*world.amqp_url), ("NODE_PATH", "target/interop/node_modules")];
    let mut consumer = Proc::spawn(program, &[&format!("tests/interop/{consumer}")], &environment);
    let line = consumer.wait_for_line("handler got ", DEADLINE);
    assert_eq!(line.split_once("handler got ").unwrap().1.parse::<Value>().unwrap(), payload);
}

#[test]
fn celery_runs_its_task() {
    delivers("Celery", PYTHON, "celery_worker.py");
}

#[test]
fn nestjs_calls_its_event_handler() {
    delivers("NestJS", "node", "nest_service.js");
}

#[test]
fn symfony_calls_its_message_handler() {
    delivers("Symfony Messenger", "php", "symfony_worker.php");
}

#[test]
fn the_cloudevents_sdk_reads_the_event() {
    delivers("CloudEvents", PYTHON, "cloudevents_reader.py");
}

#[test]
fn faststream_calls_its_subscriber() {
    delivers("FastStream", PYTHON, "faststream_service.py");
}
