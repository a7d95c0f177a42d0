//! `retention = "0s"`: the settle deletes confirmed events.

use std::time::Duration;

use outboxd::Settings;
use outboxd::relay::{Answer, Relay, Stage1, Stop};

use super::refusing::refusals;
use super::test_update::assert_refused;
use super::{RUN, amqp_url};
use crate::harness::{Postgres, PostgresOptions, unique, wait_until};
use crate::world::{DEADLINE, World, init};

/// Returns a world with `retention = "0s"` and this many events, and the events' queue.
fn deleting(events: i64) -> (World, String) {
    let mut world = World::new();
    let queue = world.queue();
    world.configure("retention = \"0s\"");
    world.insert_many(&queue, events);
    (world, queue)
}

fn statuses(world: &mut World) -> Vec<String> {
    let rows = world.client.query("select status from event_outbox order by id", &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn zero_retention_deletes_only_published_events_and_those_that_expired_a_day_ago() {
    let (mut world, queue) = deleting(100);
    world.insert(&unique("nowhere"), "{}");
    world.insert(&"x".repeat(300), "{}");
    world.insert_with(&queue, "{}", "created_at, expired_at", "'2020-01-01', '2020-01-02'");
    world.insert_with(&queue, "{}", "available_at", "now() + interval '1 day'");
    let output = world.once(&[], 75);
    assert!(output.stdout.starts_with("claimed 103: published 100, "), "{output:?}");
    assert_eq!(statuses(&mut world), ["FAILED", "DEAD", "EXPIRED", "WAITING"]);
    world.insert_with(&queue, "{}", "status, created_at", "'EXPIRED', '2020-01-01'");
    world.start(&RUN).wait_for_line("retention: purged", DEADLINE);
    assert_eq!(statuses(&mut world), ["FAILED", "DEAD", "EXPIRED", "WAITING"]);
    assert_eq!(world.arrivals(&queue).len(), 100);
}

#[test]
fn zero_retention_sends_nothing_if_the_role_may_not_delete() {
    let policies =
        "grant delete on event_outbox to public; alter table event_outbox enable row level security;
        create policy reads on event_outbox for select using (true);
        create policy writes on event_outbox for update using (true)";
    let (mut world, queue) = deleting(1);
    world.database.url = world.create_role("select, update").url;
    assert_refused(&mut world, &queue, 77, &["delete", "grant"]);

    world.insert_many(&queue, 5);
    world.sql(policies);
    for output in ["once", "check"].map(|it| world.outboxd(&[it, "--retention", "0s"])) {
        assert!(output.code >= Some(77) && format!("{output:?}").contains("create policy"), "{output:?}");
    }
    assert_eq!(world.broker.queue_len(&queue), 0);
}

fn settings(world: &World) -> Settings {
    world.builder().retention(Duration::ZERO).build().unwrap()
}

#[test]
fn zero_retention_deletes_an_event_whose_confirm_is_recorded_late() {
    let (mut world, queue) = deleting(2);
    world.sql(&refusals(2)[0].replace(" update on", " update or delete on"));
    // A tick does not purge.
    let (mut relay, stop) = (Relay::with(settings(&world)), Stop::new());
    assert_eq!(relay.tick(&stop).tally.published, 1);
    assert_eq!(statuses(&mut world), ["WAITING"]);
    world.sql("drop function refuse cascade");
    wait_until("the confirm is written", DEADLINE, || (relay.tick(&stop).tally.published == 1).then_some(()));
    assert_eq!((statuses(&mut world).len(), world.arrivals(&queue).len()), (0, 2));
}

#[test]
fn stage_1_answers_published_or_not_found_for_an_event_that_zero_retention_deleted() {
    let (mut world, queue) = deleting(1);
    let (stage1, ids) = (Stage1::start_with(settings(&world)).unwrap(), [world.row(1).event_id]);
    assert_eq!(stage1.publish_now(&ids, DEADLINE), [Answer::Published]);
    wait_until("it is deleted", DEADLINE, || statuses(&mut world).is_empty().then_some(()));
    assert_eq!(stage1.publish_now(&ids, DEADLINE), [Answer::PublishedOrNotFound]);
    assert_eq!(world.arrivals(&queue), ids);
}

#[test]
fn audit_replay_show_and_retry_explain_that_zero_retention_keeps_no_published_events() {
    let (world, queue) = deleting(1);
    world.once(&[], 0);
    for (command, code) in [
        (&["audit", "--consumer", "billing", "--type", "*", "--json"][..], 78),
        (&["replay", "--to", &queue], 78),
        (&["replay", "--to", &queue, "--id", "1"], 78),
        (&["show", "1"], 66),
        (&["retry", "--id", "1"], 66),
    ] {
        let output = world.outboxd(&[command, &["--config", world.config_path()]].concat());
        assert!(output.code == Some(code) && output.stderr.contains("retention 0s"), "{output:?}");
    }
    let output = world.outboxd(&[
        "replay",
        "--to",
        &world.queue(),
        "--retention",
        "none",
        "--config",
        world.config_path(),
    ]);
    assert_eq!(output.code, Some(0), "{output:?}");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn zero_retention_writes_at_most_200_bytes_of_wal_per_event() {
        const EVENTS: i64 = 3000;
        // The write-ahead log is shared by the whole server, so the test has its own server.
        let config = vec!["autovacuum = off".to_owned()];
        let server = Postgres::start(&PostgresOptions { config, ..PostgresOptions::default() });
        let mut world = World::on(server.database_from("outbox", init), amqp_url());
        let write = "insert into event_outbox (event_id, event_type, payload, created_at)
            select n, $1, repeat('x', 500), '2020-01-01' from generate_series(1, $2::bigint) as n";
        let queue = world.queue();
        world.client.execute(write, &[&queue, &EVENTS]).unwrap();
        let position = |world: &mut World| -> i64 {
            world
                .client
                .query_one("select (pg_current_wal_insert_lsn() - '0/0')::bigint", &[])
                .unwrap()
                .get(0)
        };
        let before = position(&mut world);
        world.once(&["--retention", "0s"], 0);
        let bytes = (position(&mut world) - before) / EVENTS;
        assert!(bytes <= 200, "{bytes}");
        assert_eq!(i64::from(world.broker.queue_len(&queue)), EVENTS);
    }

    #[test]
    fn an_event_that_cannot_be_deleted_is_marked_published_and_not_sent_again() {
        let [at_once, at_commit, _] = refusals(1).map(|it| it.replace(" update on", " delete on"));
        let silently = at_once.replace("raise exception 'not this one'", "return null");
        let referenced =
            "create table notes (id bigint references event_outbox); insert into notes values (1)";
        let (mut world, queue) = deleting(0);
        for refusal in [&at_once, &at_commit, &silently, referenced] {
            world.sql("drop function if exists refuse cascade; truncate event_outbox restart identity");
            world.insert_many(&queue, 20);
            world.sql(refusal);
            let check = world.outboxd(&["check", "--retention", "0s"]);
            assert_eq!(
                (check.code, check.stdout.contains("trigger refuse")),
                (Some(0), refusal != referenced)
            );
            assert_eq!(world.once(&[], 0).stdout, "claimed 20: published 20\n", "{refusal}");
            assert_eq!(statuses(&mut world), ["PUBLISHED"], "{refusal}");
            assert_eq!(world.arrivals(&queue).len(), 20);
        }
    }
}
