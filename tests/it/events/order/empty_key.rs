//! An empty ordering key holds back nothing. Each test has the real key `k` as its twin.

use std::time::Duration;

use outboxd::relay::{Answer, Stage1};
use serde_json::Value;

use crate::world::{DEADLINE, World};

/// Writes a reminder and a DEAD event, and behind them the due event `later`, all with this key. Returns the queue.
fn behind_obstacles(world: &mut World, key: &str) -> String {
    let queue = world.queue();
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, ordering_key, created_at, status, available_at)
         select name, '{queue}', '{{}}', '{key}', now() - interval '1 hour', status, due
         from (
             values ('reminder', 'WAITING', now() + interval '7 days'), ('dead', 'DEAD', null), ('later', 'WAITING', null)
         ) as events (name, status, due)"
    ));
    queue
}

fn json(world: &World, arguments: &[&str]) -> Value {
    serde_json::from_str(&world.outboxd(&[arguments, &["--json"]].concat()).stdout).unwrap()
}

#[test]
fn a_relay_sends_an_event_with_an_empty_key_past_the_earlier_ones_and_leaves_the_key_as_it_is() {
    for (key, expected) in [("", &["later"][..]), ("k", &[])] {
        let mut world = World::new();
        let queue = behind_obstacles(&mut world, key);
        world.outboxd(&["once"]);
        assert_eq!(world.arrivals(&queue), expected);
        world
            .client
            .query_one("select from event_outbox where id = 3 and ordering_key = $1", &[&key])
            .unwrap();
    }
}

#[test]
fn stage_1_and_a_flush_do_not_take_an_event_with_an_empty_key_for_held_back() {
    for (key, is_free) in [("", true), ("k", false)] {
        let mut world = World::new();
        behind_obstacles(&mut world, key);
        let stage1 = Stage1::start_with(world.settings()).unwrap();
        assert_eq!(stage1.publish_now(&["later".to_owned()], DEADLINE) == [Answer::Published], is_free);
        drop(stage1);

        // A flush leaves out the events behind a reminder, and reports the others that it cannot send.
        world.sql("delete from event_outbox where id > 1");
        world.insert_with("no queue", "{}", "ordering_key", &format!("'{key}'"));
        let relay = outboxd::relay::Relay::with(world.settings()).spawn().unwrap();
        assert_eq!(relay.flush(Duration::from_secs(2)).is_err(), is_free);
    }
}

#[test]
fn no_command_reports_an_empty_key_as_blocked() {
    for (key, is_blocked) in [("", false), ("k", true)] {
        let mut world = World::new();
        behind_obstacles(&mut world, key);
        let says = |arguments: &[&str], words| world.outboxd(arguments).stdout.contains(words);
        assert_eq!(says(&["show", "event:later"], "held back"), is_blocked);
        assert_eq!(says(&["show", "event:dead"], "blocks all later events"), is_blocked);

        let status = json(&world, &["status"]);
        assert_eq!(status.to_string().contains("\"ordering_key\""), is_blocked, "{status:#}");
        assert_eq!(status["held_back"], u64::from(is_blocked), "{status:#}");
        let alerts = json(&world, &["alerts"]);
        let is_due = alerts["alerts"].as_array().unwrap().iter().any(|alert| alert["item"] == "due");
        assert_eq!(is_due, !is_blocked, "{alerts:#}");
    }
}

#[test]
fn a_replay_goes_on_behind_a_refused_event_with_an_empty_key() {
    for (key, held_back) in [("", 0), ("k", 1)] {
        let mut world = World::new();
        let queue = world.queue();
        for payload in ["too large", "{}"] {
            let values = format!("'{key}', 'PUBLISHED', now()");
            world.insert_with(&queue, &payload.repeat(200), "ordering_key, status, published_at", &values);
        }
        let replayed = json(&world, &["replay", "--to", &queue, "--payload-max", "1KiB"]);
        assert_eq!([&replayed["refused"], &replayed["held_back"]], [1, held_back], "{replayed:#}");
    }
}
