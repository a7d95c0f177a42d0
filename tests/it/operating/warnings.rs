//! What `status` warns of: blocked keys, and snapshots that hold vacuum back.

use std::time::Duration;

use outboxd::Settings;
use outboxd::outbox::Outbox;
use serde_json::{Value, json};

use super::{DEAD, FAILED, PUBLISHED, SCHEDULED, WAITING, json, says, write, write_keyed};
use crate::harness::Servers;
use crate::world::{World, outboxd_on};

fn outbox(url: &str) -> Outbox {
    Outbox::with(&Settings::builder(url, "amqp://localhost").build().unwrap())
}

#[test]
fn status_lists_each_blocked_key_with_the_event_that_blocks_it() {
    let mut world = World::new();
    write(&mut world, DEAD);
    write_keyed(&mut world, "dead", PUBLISHED);
    let dead = write_keyed(&mut world, "dead", DEAD);
    write_keyed(&mut world, "dead", WAITING);
    write_keyed(&mut world, "dead", WAITING);
    let failed = write_keyed(&mut world, "failed", FAILED);
    let scheduled = write_keyed(&mut world, "scheduled", SCHEDULED);
    write_keyed(&mut world, "scheduled", WAITING);
    // The following keys are not blocked: the first event is due, has no event behind it, was delayed by `retry
    // --rate`, or expires at the next poll.
    write_keyed(&mut world, "free", WAITING);
    write_keyed(&mut world, "alone", SCHEDULED);
    let spread = "'FAILED', 'retried by hand; was DEAD', now() + interval '1 hour'";
    write_keyed(&mut world, "spread", ("status, last_error, available_at", spread));
    write_keyed(&mut world, "spread", WAITING);
    write_keyed(&mut world, "due", ("status, fail_count, available_at", "'FAILED', 1, now()"));
    write_keyed(&mut world, "first due", WAITING);
    write_keyed(&mut world, "first due", SCHEDULED);
    write_keyed(&mut world, "ending", ("available_at, expired_at", "now() + interval '1 hour', now()"));

    let blocked = json(&world, &["status"])["blocked_keys"].clone();
    assert_eq!((&blocked["count"], &blocked["more"]), (&json!(3), &json!(false)), "{blocked}");
    let heads = blocked["heads"].as_array().unwrap();
    let of = |key: &str| heads.iter().find(|head| head["ordering_key"] == key).unwrap().clone();
    let part = |head: &Value| ["id", "status", "reason", "depth", "deeper"].map(|name| head[name].clone());
    assert_eq!(
        part(&of("dead")),
        [json!(dead), json!("DEAD"), json!("312 NO_ROUTE"), json!(2), json!(false)]
    );
    assert_eq!(part(&of("failed"))[..3], [json!(failed), json!("FAILED"), json!("nack")]);
    assert_eq!(
        part(&of("scheduled"))[..4],
        [json!(scheduled), json!("WAITING"), json!("scheduled"), json!(1)]
    );
    let age = of("dead")["age_seconds"].as_f64().unwrap();
    assert!((3000.0..3100.0).contains(&age), "since its last attempt: {age}");
    assert_eq!(of("dead")["due_at"], Value::Null);
    assert!(of("failed")["due_at"].as_str().unwrap().ends_with('Z'));
    assert_eq!(of("dead")["event_id"], json!(world.row(dead).event_id));

    let text = says(&world, &["status"]);
    assert!(text.contains("\nDEAD               2  see: outboxd list --status dead\n"), "{text}");
    assert!(text.contains("\nblocked keys 3, each with the event that holds it back\n"), "{text}");
    let line = format!("  dead: event {dead} ({}, some.type) DEAD for 50m", world.row(dead).event_id);
    assert!(text.contains(&line) && text.contains(", 2 waiting: 312 NO_ROUTE\n"), "{text}");
}

#[test]
fn status_of_a_healthy_table_has_no_warnings() {
    let mut world = World::new();
    write_keyed(&mut world, "k", ("created_at", "now()"));
    let document = json(&world, &["status"]);
    assert_eq!(document["warnings"], json!([]));
    assert_eq!(document["blocked_keys"], json!({"count": 0, "more": false, "heads": []}));
    assert_eq!(document["old_snapshots"], json!([]));
}

#[test]
fn status_counts_at_most_5000_blocked_keys_and_1000_events_behind_each() {
    let mut world = World::new();
    world.insert_many("x", 1_200);
    world.client.execute("update event_outbox set ordering_key = 'deep'", &[]).unwrap();
    let head = "update event_outbox set status = 'DEAD' where id = (select min(id) from event_outbox)";
    world.client.execute(head, &[]).unwrap();
    let blocked = outbox(&world.database.url).blocked_keys().unwrap();
    assert_eq!((blocked.count, blocked.heads[0].depth), (1, 1_001));
    assert!(says(&world, &["status"]).contains(", 1000+ wait"));

    world.insert_many("x", 5_100);
    let keys = "update event_outbox set ordering_key = 'k' || id, status = 'DEAD' where ordering_key is null";
    world.client.execute(keys, &[]).unwrap();
    let blocked = outbox(&world.database.url).blocked_keys().unwrap();
    assert_eq!((blocked.count, blocked.more, blocked.heads.len()), (5_000, true, 20));
}

#[test]
fn many_dead_events_without_a_key_leave_the_count_of_blocked_keys_exact() {
    let mut world = World::new();
    world.insert_many("x", 5_100);
    world.sql("update event_outbox set status = 'DEAD'");
    write_keyed(&mut world, "k", DEAD);
    let blocked = outbox(&world.database.url).blocked_keys().unwrap();
    assert_eq!((blocked.count, blocked.more), (1, false));
}

#[test]
fn status_finds_a_key_blocked_by_a_dead_event_among_many_scheduled_ones() {
    let mut world = World::new();
    world.insert_many("x", 5_500);
    let spread = "update event_outbox set ordering_key = 'a' || id, available_at = now() + interval '1 hour'";
    world.client.execute(spread, &[]).unwrap();
    let seen = json(&world, &["status"])["blocked_keys"].clone();
    assert_eq!((&seen["count"], &seen["more"]), (&json!(0), &json!(true)), "{seen}");
    let dead = write_keyed(&mut world, "z", DEAD);
    let seen = json(&world, &["status"])["blocked_keys"].clone();
    assert_eq!((&seen["count"], &seen["heads"][0]["id"]), (&json!(1), &json!(dead)), "{seen}");
}

#[test]
fn commands_do_not_treat_a_dead_event_as_blocking_with_on_dead_skip() {
    let mut world = World::new();
    write_keyed(&mut world, "a", DEAD);
    let follower = write_keyed(&mut world, "a", WAITING);
    let dead = write_keyed(&mut world, "b", DEAD);
    let failed = write_keyed(&mut world, "b", FAILED);
    let blocked = json(&world, &["status", "--on-dead", "skip"])["blocked_keys"].clone();
    assert_eq!((&blocked["count"], &blocked["heads"][0]["id"]), (&json!(1), &json!(failed)), "{blocked}");
    let shown = json(&world, &["show", &follower.to_string(), "--on-dead", "skip"]);
    assert_eq!(shown["due"]["state"], "due");
    // `skip --head` picks the event that blocks the key. By default that is the DEAD one.
    assert_eq!(json(&world, &["skip", "--key", "b", "--head", "--dry-run"])["examples"][0]["id"], dead);
    let line = ["skip", "--key", "b", "--head", "--dry-run", "--on-dead", "skip"];
    assert_eq!(json(&world, &line)["examples"][0]["id"], failed);
}

#[test]
fn old_snapshots_lists_a_session_that_holds_vacuum_back() {
    let world = World::new();
    let mut holder = world.database.connect();
    let sql = "set application_name = 'a report'; begin isolation level repeatable read; select count(*) from event_outbox";
    holder.batch_execute(sql).unwrap();
    let pid: i32 = holder.query_one("select pg_backend_pid()", &[]).unwrap().get(0);
    let mut outbox = outbox(&world.database.url);
    let old = outbox.old_snapshots(Duration::ZERO, 0).unwrap();
    let session = old.iter().find(|it| it.name == pid.to_string()).unwrap_or_else(|| panic!("{old:?}"));
    assert_eq!((session.kind.as_str(), session.application.as_deref()), ("session", Some("a report")));
    assert!(session.age.is_some());
    assert_eq!(session.state.as_deref(), Some("idle in transaction"));
    // The snapshot is too recent for the thresholds of `status`.
    assert_eq!(outbox.old_snapshots(Duration::from_secs(300), 1_000_000).unwrap(), []);
    holder.batch_execute("rollback").unwrap();
    let old = outbox.old_snapshots(Duration::ZERO, 0).unwrap();
    assert!(old.iter().all(|it| it.name != pid.to_string()), "{old:?}");
}

#[test]
fn old_snapshots_lists_a_session_whose_details_the_role_may_not_see() {
    let mut world = World::new();
    let role = world.create_role("select");
    let mut holder = world.database.connect();
    holder.batch_execute("begin isolation level repeatable read; select count(*) from event_outbox").unwrap();
    let pid: i32 = holder.query_one("select pg_backend_pid()", &[]).unwrap().get(0);
    let mut watcher = outbox(&role.url);
    let old = watcher.old_snapshots(Duration::from_secs(300), 0).unwrap();
    let session = old.iter().find(|it| it.name == pid.to_string()).unwrap_or_else(|| panic!("{old:?}"));
    assert_eq!((session.age, session.state.as_deref()), (None, None), "it shows no time");
    // The role can also run `show`.
    let id = write(&mut world, WAITING).to_string();
    let shown = outboxd_on(&role.url, &["show", &id]);
    assert!(shown.stdout.contains("late: it has been due for"), "{shown:?}");
    drop(watcher);
    let sql = format!("drop owned by {0}; drop role {0}", role.name);
    world.sql(&sql);
}

#[test]
fn the_list_of_old_snapshots_has_an_idle_write_transaction_but_not_a_later_reader() {
    // The test needs its own server, because snapshots depend on the transactions of all databases.
    let server = crate::harness::Postgres::start(&Default::default());
    let database = server.database_from("outbox", crate::world::init);
    let (mut writer, mut reader) = (database.connect(), database.connect());
    writer.batch_execute("create role watcher login").unwrap();
    let pid: i32 = writer.query_one("select pg_backend_pid()", &[]).unwrap().get(0);
    writer.batch_execute("begin; create table stock ()").unwrap();
    (0..20).for_each(|_| reader.batch_execute("select pg_current_xact_id()").unwrap());
    reader.batch_execute("begin isolation level repeatable read; select 1").unwrap();
    let mut watcher = outbox(&database.url_as("watcher"));
    let old = watcher.old_snapshots(Duration::from_secs(300), 20).unwrap();
    assert_eq!(old.iter().map(|it| it.name.clone()).collect::<Vec<_>>(), [pid.to_string()]);
}

#[test]
fn a_misspelt_reserved_header_gets_one_warning_from_a_dry_run_and_one_from_the_relay() {
    let mut world = World::new();
    let queue = world.queue();
    for name in ["x-outboxd-correlation-id", "x-outboxd-correlationid", "X_Outboxd_Priority"] {
        world.insert_with(&queue, "{}", "headers", &format!(r#"'{{"{name}": "7"}}'"#));
    }
    for flags in [&["--min-age", "0s", "--dry-run"][..], &["--min-age", "0s"]] {
        let stderr = world.once(flags, 0).stderr;
        assert_eq!(stderr.matches("which sets no property").count(), 1, "{stderr}");
        assert!(stderr.contains("x-outboxd-correlationid"), "{stderr}");
    }
}

#[test]
fn init_does_not_advise_renaming_the_function_that_outbox_and_event_outbox_would_share() {
    for (first, second) in [("event_outbox", "outbox"), ("outbox", "event_outbox")] {
        let database = Servers::shared().database();
        let init = |table| outboxd_on(&database.url, &["init", "--table", table]);
        assert_eq!(init(first).code, Some(0));
        let output = init(second);
        let is_advice_safe = output.stderr.contains("another name") && !output.stderr.contains("rename");
        assert!(output.code == Some(78) && is_advice_safe, "{output:?}");
    }
}

/// This test takes several seconds.
mod slow {
    use super::*;

    /// A policy stands in for a history that cannot be read in time.
    #[test]
    fn status_counts_the_dead_events_even_if_the_history_cannot_be_counted() {
        let mut world = World::new();
        let role = world.create_role("select");
        world.insert_with("t", "{}", "status", "'PUBLISHED'");
        world.insert_with("t", "{}", "status", "'DEAD'");
        world.sql(
            "insert into event_outbox (event_id, event_type, payload, status) select n, 't', '{}', 'PUBLISHED' from generate_series(1, 15000) as n;
            analyze event_outbox;
            alter table event_outbox enable row level security;
            create policy slow on event_outbox using (case when id = 2500 then pg_sleep(60) is not null else true end)",
        );
        world.database.url = role.url;
        for (flags, is_warned) in [(&[][..], true), (&["--no-history"], false)] {
            let output = world.outboxd(&[&["status", "--json"], flags].concat());
            let status: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
            assert!(status["counts"]["DEAD"] == 1 && status["counts"]["PUBLISHED"].is_null(), "{status}");
            assert_eq!(status["warnings"].to_string().contains("are not counted"), is_warned, "{status}");
        }
    }
}
