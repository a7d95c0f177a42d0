//! What an operator does with events by hand: `list`, `show`, `retry`, `skip`, `purge`, and the warnings of `status`.

mod advice;
mod anywhere;
mod causes;
mod doubt;
mod empty_values;
mod erasure;
mod filters;
mod following;
mod groups;
mod history;
mod lag;
mod library;
mod names;
pub mod odd;
mod pages;
mod printed;
mod purge;
mod random;
mod recipes;
mod republish;
mod retention;
mod retry;
mod row_security;
mod secret;
mod show;
mod skip;
mod snapshots;
mod underway;
mod untouched;
mod verdicts;
mod warnings;

use postgres::Client;
use serde_json::Value;

use crate::harness::Output;
use crate::world::World;

/// The output of a retry whose flags match no event.
const NONE_RETRIED: &str = "retried 0 events\nto see which events the outbox has, run: outboxd status\n";

/// Runs a command, and asserts that it exits with `code` and writes to standard error only if it fails.
fn ends(world: &World, code: i32, arguments: &[&str]) -> Output {
    let output = world.outboxd(arguments);
    assert_eq!(output.code, Some(code), "{arguments:?}: {output:?}");
    assert_eq!(output.stderr.is_empty(), code == 0, "{arguments:?}: {output:?}");
    output
}

/// Runs a command that must succeed, and returns its standard output.
fn says(world: &World, arguments: &[&str]) -> String {
    ends(world, 0, arguments).stdout
}

/// Runs a command with `--json`, and returns the parsed output.
pub fn json(world: &World, arguments: &[&str]) -> Value {
    let output = ends(world, 0, &[arguments, &["--json"]].concat());
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Runs a command that must leave work, and returns its standard output.
fn leaves(world: &World, arguments: &[&str]) -> String {
    let output = world.outboxd(arguments);
    assert_eq!(output.code, Some(75), "{arguments:?}: {output:?}");
    output.stdout
}

/// Works like [`leaves`] with `--json`, and returns the parsed output.
fn leaves_json(world: &World, arguments: &[&str]) -> Value {
    serde_json::from_str(&leaves(world, &[arguments, &["--json"]].concat())).unwrap()
}

/// The ids of the events that `list` finds.
fn listed(world: &World, arguments: &[&str]) -> Vec<i64> {
    let output = world.outboxd(&[&["list", "--json"], arguments].concat());
    assert_eq!(output.code, Some(0), "{arguments:?}: {output:?}");
    let document: Value = serde_json::from_str(&output.stdout).unwrap();
    let events = document["events"].as_array().unwrap();
    // `list` may print a hint only if it found no event.
    assert!(events.is_empty() || output.stderr.is_empty(), "{arguments:?}: {output:?}");
    events.iter().map(|event| event["id"].as_i64().unwrap()).collect()
}

/// Runs a purge, and returns its output up to the line about the cutoff.
fn purges(world: &World, arguments: &[&str]) -> String {
    let text = says(world, arguments);
    text.split_once("the cutoff was ").unwrap_or_else(|| panic!("{text}")).0.into()
}

/// Everything that the table holds, as text.
fn contents(world: &mut World) -> Vec<String> {
    let rows = world.client.query("select t::text from event_outbox as t order by id", &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// Returns whether the SQL `condition` is true for the row `id`.
fn holds(world: &mut World, id: i64, condition: &str) -> bool {
    let sql = format!("select coalesce({condition}, false) from event_outbox where id = $1");
    world.client.query_one(&sql, &[&id]).unwrap().get(0)
}

/// Returns a session that locks the row as a sending relay does. The lock lasts until the session is dropped.
fn sending(world: &World, id: i64) -> Client {
    let mut client = world.database.connect();
    client.batch_execute("begin").unwrap();
    client.query("select 1 from event_outbox where id = $1 for no key update", &[&id]).unwrap();
    client
}

const DEAD: (&str, &str) = (
    "status, fail_count, last_error, created_at, last_retried_at",
    "'DEAD', 3, '312 NO_ROUTE', now() - interval '1 hour', now() - interval '50 minutes'",
);
const FAILED: (&str, &str) = (
    "status, fail_count, last_error, created_at, available_at",
    "'FAILED', 1, 'nack', now() - interval '1 hour', now() + interval '1 hour'",
);
const EXPIRED: (&str, &str) = (
    "status, created_at, expired_at, available_at",
    "'EXPIRED', now() - interval '3 hours', now() - interval '2 hours', now() - interval '2 hours'",
);
const PUBLISHED: (&str, &str) = (
    "status, created_at, published_at",
    "'PUBLISHED', now() - interval '3 hours', now() - interval '2 hours'",
);
const SKIPPED: (&str, &str) =
    ("status, created_at, available_at", "'SKIPPED', now() - interval '3 hours', now() - interval '2 hours'");
const WAITING: (&str, &str) = ("created_at", "now() - interval '1 hour'");
const SCHEDULED: (&str, &str) =
    ("created_at, available_at", "now() - interval '1 hour', now() + interval '1 hour'");

/// Writes an event of one of these kinds.
fn write(world: &mut World, kind: (&str, &str)) -> i64 {
    world.insert_with("some.type", "{}", kind.0, kind.1)
}

/// Writes an event of one of these kinds, with an ordering key.
fn write_keyed(world: &mut World, key: &str, kind: (&str, &str)) -> i64 {
    let (columns, values) = (format!("ordering_key, {}", kind.0), format!("'{key}', {}", kind.1));
    world.insert_with("some.type", "{}", &columns, &values)
}
