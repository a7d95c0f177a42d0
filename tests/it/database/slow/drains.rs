//! A database that ends sessions, restarts or runs DDL during a drain of many claims.

use std::collections::BTreeSet;

use crate::harness::{Message, Postgres, PostgresOptions, Proc, Servers, wait_until};
use crate::world::{DEADLINE, World, assert_no_complaint, init};

/// The number of events in a drain that a fault is to interrupt.
const EVENTS: i64 = 4_000;

/// The options of a relay with a long drain, few messages in flight, and much larger claims. If it forgot the confirms
/// of a lost claim, it would send far more duplicates than one window.
const RUN: [&str; 8] = ["--interval", "200ms", "--workers", "2", "--window", "2", "--batch-rows", "1000"];

/// The maximum number of messages that this relay has in flight.
const IN_FLIGHT: usize = 4;

const TERMINATE: &str = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
    where datname = current_database() and application_name = 'outboxd'";

#[test]
fn a_database_session_lost_while_idle_is_replaced_without_a_warning() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    let mut relay = world.start(&["--interval", "1s", "--min-age", "0s"]);
    relay.wait_for_line("claimed=1 published=1 took=", DEADLINE);
    for round in 2..5 {
        let ended: i64 = world.client.query_one(TERMINATE, &[]).unwrap().get(0);
        assert!(ended > 0, "no session to end:\n{relay}");
        world.insert(&queue, "{}");
        // The row is PUBLISHED before the tick ends.
        wait_until("its tick has ended", DEADLINE, || {
            (relay.output().1.matches("claimed=1 published=1 took=").count() == round).then_some(())
        });
    }
    let (_, log) = relay.output();
    assert_no_complaint(&log);
    assert_eq!(world.broker.drain_ready(&queue).len(), 4);
}

/// The rows of a lost claim are due again. The events that the broker has confirmed must still be recorded.
#[test]
fn confirms_are_recorded_even_if_the_session_of_their_claim_is_terminated() {
    let (mut world, queue, relay) = draining();
    let mut ended = 0;
    while ended < 5 && world.published() < EVENTS - 1000 {
        let sessions: i64 = world.client.query_one(TERMINATE, &[]).unwrap().get(0);
        ended += usize::from(sessions > 0);
        goes_on(&mut world);
    }
    assert!(ended > 0);
    all_arrive(&mut world, &relay, &queue, IN_FLIGHT * ended);
}

#[test]
fn a_database_that_is_killed_in_a_drain_loses_nothing() {
    // A crash may lose commits that were not flushed, and their events would be sent again.
    let mut server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    let mut relay = world.start(&RUN);
    is_draining(&mut world);
    server.kill();
    relay.wait_for_line("sending is paused until it ends, and events use up no attempts", DEADLINE);
    server.restart();
    world.client = world.database.connect();
    relay.wait_for_line("the database is usable again after", DEADLINE);
    all_arrive(&mut world, &relay, &queue, IN_FLIGHT);
}

/// DDL waits for the open claims, and later claims wait behind the DDL.
#[test]
fn ddl_during_a_drain_succeeds_and_the_drain_completes() {
    let (mut world, queue, relay) = draining();
    let mut other = world.database.connect();
    for ddl in [
        "create index by_type on event_outbox (event_type)",
        "alter table event_outbox add column note text",
        "drop index by_type",
        "lock table event_outbox in access exclusive mode",
    ] {
        let done = other.batch_execute(&format!("begin; set local lock_timeout = '30s'; {ddl}; commit"));
        assert!(done.is_ok(), "{ddl}: {done:?}\n{relay}");
    }
    all_arrive(&mut world, &relay, &queue, IN_FLIGHT * 4);
}

/// A world with due events, and a relay in the middle of draining them.
fn draining() -> (World, String, Proc) {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    let relay = world.start(&RUN);
    is_draining(&mut world);
    (world, queue, relay)
}

fn is_draining(world: &mut World) {
    world.wait_for_more_published_than(0);
    assert!(world.published() < EVENTS, "all were sent before the fault");
}

/// Waits until more events are PUBLISHED, unless all already are.
fn goes_on(world: &mut World) {
    let before = world.published();
    wait_until("it goes on", DEADLINE, || {
        let published = world.published();
        (published > before || published == EVENTS).then_some(())
    });
}

/// Waits until every event is PUBLISHED. Checks that each arrived, with at most `twice` duplicates in all, and that no
/// attempt was spent.
fn all_arrive(world: &mut World, relay: &Proc, queue: &str, twice: usize) {
    // There is no overall deadline. However slow the machine is, the test fails only if the drain makes no progress.
    while world.published() < EVENTS {
        goes_on(world);
    }
    let unfair = "select count(*) from event_outbox where fail_count > 0";
    assert_eq!(world.client.query_one(unfair, &[]).unwrap().get::<_, i64>(0), 0, "{relay}");
    let arrived = world.broker.drain_ready(queue);
    assert_eq!(ids(&arrived).len(), EVENTS as usize, "{relay}");
    let surplus = arrived.len() - EVENTS as usize;
    assert!(surplus <= twice, "{surplus} came twice, {twice} at most were in flight:\n{relay}");
    assert!(!relay.output().1.contains("panic"), "{relay}");
}

fn ids(messages: &[Message]) -> BTreeSet<String> {
    messages.iter().map(|message| message.id().to_owned()).collect()
}
