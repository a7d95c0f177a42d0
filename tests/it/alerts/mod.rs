//! `outboxd alerts`. Each test has a healthy state, in which the command must print nothing, beside the mishap.

mod clearing;
mod copies;
mod events;
mod history;
mod odd;
mod queues;
mod readers;
pub mod recipe;
mod servers;
mod sources;
mod views;

use serde_json::Value;

use crate::harness::{Output, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

fn run(world: &World, flags: &[&str]) -> Output {
    let arguments = [&["alerts", "--config", world.config_path()], flags].concat();
    Proc::run(OUTBOXD, &arguments, &world.env(), DEADLINE)
}

#[track_caller]
fn assert_quiet(world: &World, flags: &[&str]) {
    let output = run(world, flags);
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (Some(0), "", ""));
}

/// Expects this exit code and the alerts with these items, each with a command. Returns their texts and remedies as lines.
#[track_caller]
fn assert_alerts(world: &World, flags: &[&str], code: i32, items: &[&str]) -> String {
    let output = run(world, &[flags, &["--json"]].concat());
    let document: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let alerts = document["alerts"].as_array().unwrap();
    assert_eq!(Vec::from_iter(alerts.iter().map(|alert| &alert["item"])), items, "{output:?}");
    assert_eq!(output.code, Some(code), "{output:?}");
    let mut lines = String::new();
    for alert in alerts {
        let line = ["text", "remedy"].map(|key| alert[key].as_str().unwrap()).join(": ");
        assert!(line.contains(": outboxd ") || line.contains(": rabbitmq"), "{output:?}");
        lines += &(line + "\n");
    }
    lines
}

/// Works like [`assert_alerts`], but also runs the command without `--json`, and returns the lines that it prints.
#[track_caller]
fn assert_printed(world: &World, flags: &[&str], code: i32, items: &[&str]) -> String {
    assert_alerts(world, flags, code, items);
    let output = run(world, flags);
    assert_eq!((output.code, output.stdout.lines().count()), (Some(code), items.len()), "{output:?}");
    output.stdout
}

/// Writes `count` events of the type `t`. `values` is SQL for the further `columns`, in which `n` counts the events.
fn write(world: &mut World, count: u32, columns: &str, values: &str) {
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, {columns})
         select gen_random_uuid(), 't', '{{}}', {values} from generate_series(1, {count}) as n"
    ));
}

/// Lets time pass for the outbox's rows.
fn let_pass(world: &mut World, time: &str) {
    let columns = ["created_at", "available_at", "expired_at", "last_retried_at", "published_at"];
    let earlier = columns.map(|column| format!("{column} = {column} - interval '{time}'"));
    world.sql(&format!("update event_outbox set {}", earlier.join(", ")));
}
