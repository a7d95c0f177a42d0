//! The commands of an incident and `config` keep their JSON, and a replay resumes at a stored checkpoint.

use std::collections::BTreeSet;

use serde_json::Value;

use super::command_line::fields;
use super::releases::{snapshot, stored, world};
use super::scene::Scene;
use crate::audit::shop::named;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World, run_in_shell};

fn restored() -> World {
    let world = world();
    for file in ["tables/table-v2.sql", "replays.sql"] {
        world.database.connect().batch_execute(&stored(file)).unwrap();
    }
    // This is the changelog's step for an audit without flags.
    world.configure("[[queue]]\nname = 'order.paid'\nconsumer = 'shipping'\ndeclare = false");
    world
}

/// Runs a line of the shell, and returns the JSON that it prints.
fn json(world: &World, line: &str, code: i32) -> Value {
    let output = run_in_shell(line, &[&world.env()[..], &[("OUTBOXD_CONFIG", world.config_path())]].concat());
    assert_eq!(output.code, Some(code), "{line}: {output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

/// Runs the commands of a snapshot, and expects each to keep its exit code and its fields.
fn assert_keeps_fields(world: &World, file: &str) {
    #[derive(serde::Deserialize)]
    struct Recorded {
        command: String,
        exit: i32,
        fields: BTreeSet<String>,
    }
    for recorded in serde_json::from_str::<Vec<Recorded>>(&snapshot(file)).unwrap() {
        let mut found = BTreeSet::new();
        fields(&json(world, &recorded.command, recorded.exit), "", &mut found);
        let gone: Vec<_> = recorded.fields.difference(&found).collect();
        assert!(gone.is_empty(), "gone from `{}`: {gone:#?}", recorded.command);
    }
}

#[test]
fn audit_replay_and_config_keep_their_fields_and_exit_codes() {
    let world = restored();
    world.broker.declare_queue("replayed", &[]);
    assert_keeps_fields(&world, "fields.json");
}

#[test]
fn the_commands_of_an_incident_keep_their_fields_and_exit_codes() {
    let mut world = Scene::empty().after_init().world;
    world.sql(&snapshot("incident/rows.sql"));
    world.broker.declare_queue("billing", &[]);
    let _relay = world.start(&[]);
    wait_until("status lists the relay", DEADLINE, || {
        json(&world, "outboxd status --json", 0)["relays"].get(0).cloned()
    });
    assert_keeps_fields(&world, "incident/fields.json");
}

#[test]
fn a_replay_that_was_interrupted_before_the_upgrade_resumes() {
    let mut world = restored();
    let vhost = world.amqp_url.rsplit('/').next().unwrap().to_owned();
    for (queue, first, line) in [
        ("by-filter", 100, "outboxd replay --type 'order.*' --since 7d"),
        ("by-ids", 101, "seq 101 106 | outboxd replay --ids -"),
        ("by-audit", 101, "outboxd audit --consumer shipping --json | outboxd replay --ids -"),
    ] {
        // This sends the messages that the interrupted run had already sent.
        world.broker.declare_queue(queue, &[]);
        json(&world, &format!("seq {first} 102 | outboxd replay --to {queue} --ids - --json"), 0);
        let here_and_now = "update event_outbox_replays set vhost = $1, began_at = now() where queue = $2";
        assert_eq!(world.client.execute(here_and_now, &[&vhost, &queue]).unwrap(), 1);

        let replayed = json(&world, &format!("{line} --to {queue} --json"), 0);
        assert_eq!(replayed["resumed_after"], 102, "{line}");
        assert_eq!(world.arrivals(queue), named(first..=106), "{line}");
    }
}
