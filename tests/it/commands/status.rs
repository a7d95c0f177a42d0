//! `outboxd status`.

use serde_json::{Value, json};

use super::{ends, no_broker, no_database};
use crate::harness::Output;
use crate::world::{World, servers_env};

/// Returns a world with events of each kind: due for half an hour, too young, backing off, scheduled, dead and
/// finished.
fn filled() -> World {
    let mut world = World::new();
    world.insert_with("x", "{}", "created_at", "now() - interval '30 minutes 30 seconds'");
    world.insert_with("x", "{}", "created_at", "now()");
    world.insert_with(
        "x",
        "{}",
        "status, fail_count, available_at",
        "'FAILED', 1, now() + interval '1 hour'",
    );
    world.insert_with(
        "x",
        "{}",
        "created_at, available_at",
        "now() - interval '1 hour', now() + interval '1 hour'",
    );
    world.insert_with("x", "{}", "status, fail_count", "'DEAD', 3");
    for _ in 0..2 {
        world.insert_with("x", "{}", "status, published_at", "'PUBLISHED', now()");
    }
    world.insert_with("x", "{}", "status", "'SKIPPED'");
    world
}

fn parsed(output: &Output) -> Value {
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[test]
fn status_prints_the_counts_the_backlog_and_the_state_of_both_servers() {
    let world = filled();
    let output = ends(0, &["status"], &world.env());
    let lines: Vec<String> =
        output.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for expected in [
        "table event_outbox",
        "WAITING 3",
        "FAILED 1 see: outboxd list --status failed",
        "DEAD 1 see: outboxd list --status dead",
        "PUBLISHED 2",
        "EXPIRED 0",
        "SKIPPED 1",
        "too young 1 (min_age 30s)",
        "back-off 1",
        "scheduled 1",
    ] {
        assert!(lines.iter().any(|line| line == expected), "{expected:?} in {output:?}");
    }
    let has =
        |start: &str, part: &str| lines.iter().any(|line| line.starts_with(start) && line.contains(part));
    assert!(has("due now 1, the oldest for 30m", ""), "{output:?}");
    assert!(has("alert: the oldest due event has been due for 30m", "is a relay running?"), "{output:?}");
    assert_eq!(output.stdout.matches("is a relay running?").count(), 1, "{output:?}");
    assert!(has("database ", &format!("/{} ok, PostgreSQL 1", world.database.name)), "{output:?}");
    assert!(has("broker ", " reachable, takes messages, RabbitMQ "), "{output:?}");
    assert_eq!(output.stderr, "");
}

#[test]
fn status_with_json_prints_the_counts_the_backlog_and_the_state_of_both_servers() {
    let world = filled();
    let status = parsed(&ends(0, &["status", "--json"], &world.env()));
    let counts = json!({"WAITING": 3, "FAILED": 1, "DEAD": 1, "PUBLISHED": 2, "EXPIRED": 0, "SKIPPED": 1});
    assert_eq!(status["table"], "event_outbox");
    assert_eq!(status["counts"], counts);
    let backlog =
        ["due", "younger_than_min_age", "backing_off", "scheduled"].map(|name| status[name].clone());
    assert_eq!(backlog, [json!(1), json!(1), json!(1), json!(1)]);
    let oldest = status["oldest_due_age_seconds"].as_f64().unwrap();
    assert!((1800.0..2400.0).contains(&oldest), "{oldest}");
    assert_eq!(status["database"]["state"], "ok");
    assert_eq!(status["broker"]["state"], "reachable");
    assert_eq!(status["broker"]["alarms"], "none");
    assert_eq!(status["warnings"].as_array().map(Vec::len), Some(1), "{status}");
    // With this interval the event has not yet missed a poll, so there is no warning.
    let patient = [&world.env()[..], &[("OUTBOXD_INTERVAL", "1h")]].concat();
    assert_eq!(parsed(&ends(0, &["status", "--json"], &patient))["warnings"], json!([]));
}

#[test]
fn status_reports_a_read_only_database_but_not_a_read_only_url() {
    let mut world = World::new();
    let url = format!("{}?options=-c%20default_transaction_read_only%3Don", world.database.url);
    let status = parsed(&ends(0, &["status", "--json", "--database-url", &url], &world.env()));
    assert_eq!(status["database"]["state"], "ok");

    let sql = format!("alter database {} set default_transaction_read_only = on", world.database.name);
    world.sql(&sql);
    assert_eq!(parsed(&world.outboxd(&["status", "--json"]))["database"]["state"], "read_only");
}

#[test]
fn status_shows_no_oldest_age_if_nothing_is_due() {
    let world = World::new();
    let status = parsed(&ends(0, &["status", "--json"], &world.env()));
    assert_eq!((&status["due"], &status["oldest_due_age_seconds"]), (&json!(0), &Value::Null));
    let text = ends(0, &["status"], &world.env());
    assert!(!text.stdout.contains("oldest"), "{text:?}");
}

#[test]
fn status_still_reports_one_server_if_the_other_is_down() {
    let world = filled();
    let (database, broker) = (no_database(), no_broker());

    let no_broker = servers_env(&world.database.url, &broker);
    let text = ends(69, &["status"], &no_broker);
    assert!(text.stdout.contains("WAITING            3"), "{text:?}");
    let json = parsed(&ends(69, &["status", "--json"], &no_broker));
    assert_eq!((&json["broker"]["state"], &json["counts"]["WAITING"]), (&json!("unusable"), &json!(3)));
    assert_eq!(json["warnings"], json!([]), "the broker is why nothing leaves");
    assert!(json["broker"]["error"].as_str().unwrap().contains("refused"), "{json}");

    let no_database = servers_env(&database, &world.amqp_url);
    let text = ends(69, &["status"], &no_database);
    assert!(text.stdout.contains("reachable, takes messages"), "{text:?}");
    let json = parsed(&ends(69, &["status", "--json"], &no_database));
    let states = (&json["database"]["state"], &json["broker"]["state"], &json["counts"]);
    assert_eq!(states, (&json!("unusable"), &json!("reachable"), &Value::Null));
}

#[test]
fn status_does_not_ask_for_a_relay_that_it_lists_or_call_it_working_without_a_broker() {
    let mut world = World::new();
    world.insert(&world.queue(), "{}");
    let relay = world.start(&["--interval", "1h"]);
    world.wait_for_published_by(&relay, 1);
    // The first age causes only a warning, and the second an alert.
    for age in ["4 minutes", "1 hour"] {
        world.sql(&format!(
            "update event_outbox set status = 'WAITING', published_at = null, created_at = now() - interval '{age}'"
        ));
        for command in ["status", "check"] {
            let said = world.outboxd(&[command]).stdout;
            assert!(said.contains("a relay is running, so") && !said.contains("running?"), "{said}");
        }
    }

    assert!(ends(0, &["status"], &world.env()).stdout.contains("relay     working for"));
    let said = ends(69, &["status"], &servers_env(&world.database.url, &no_broker())).stdout;
    assert!(said.contains("relay     running for"), "{said}");
}

#[test]
fn status_names_a_missing_table_and_suggests_init() {
    let world = World::new();
    let arguments = ["status", "--table", "app.nowhere"];
    let output = ends(78, &arguments, &world.env());
    assert!(
        output.stdout.contains("table app.nowhere does not exist: create it with: outboxd init"),
        "{output:?}"
    );
}
