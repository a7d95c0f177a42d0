//! Backlogs with several channel workers, several relays, and extreme batch and window sizes.

use std::collections::HashSet;
use std::thread;
use std::time::Duration;

use crate::harness::{Direction, Output, Proc, unique, wait_until};
use crate::world::{DEADLINE, World, servers_env};

/// The number of events that two relays share. They fill a hundred claims.
const SHARED: i64 = 2_000;

/// Asserts that every event arrived exactly once and that every row is PUBLISHED.
fn assert_each_exactly_once(world: &mut World, queue: &str, count: i64) {
    assert_eq!(world.published(), count);
    let arrived = world.arrivals(queue);
    assert_eq!(arrived.len() as i64, count, "messages");
    let distinct: HashSet<String> = arrived.into_iter().collect();
    let rows = world.client.query("select event_id::text from event_outbox", &[]).unwrap();
    let expected: HashSet<String> = rows.iter().map(|row| row.get(0)).collect();
    assert!(distinct == expected, "{} of {} events arrived", distinct.len(), expected.len());
}

/// Returns the number after `word` in a relay's last summary, such as `claimed 7: published 5` or `claimed=7
/// published=5`.
fn summed(output: &Output, word: &str) -> i64 {
    let text = format!("{}\n{}", output.stdout, output.stderr.replace('=', " "));
    // `run` logs several summaries, and the last one has the totals.
    let line = text.lines().rfind(|line| line.contains("claimed "));
    let line = line.unwrap_or_else(|| panic!("no sum: {output:?}"));
    let after = line.split(&format!("{word} ")).nth(1).unwrap_or("0");
    let digits: String = after.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_else(|_| panic!("{word} in {line:?}"))
}

#[test]
fn two_running_relays_share_a_table_without_a_duplicate() {
    let mut world = World::new();
    let queue = world.queue();
    let mut relays: Vec<Proc> =
        (0..2).map(|_| world.start(&["--interval", "100ms", "--batch-rows", "20"])).collect();
    for relay in &mut relays {
        relay.wait_for_line("msg=started", DEADLINE);
    }
    world.insert_many(&queue, SHARED);
    world.wait_for_published(SHARED);
    let outputs: Vec<Output> = relays
        .into_iter()
        .map(|mut relay| {
            relay.signal("TERM");
            relay.wait(DEADLINE)
        })
        .collect();
    for output in &outputs {
        assert_eq!(output.code, Some(0), "{output:?}");
        assert!(!output.stderr.contains("gone"), "{output:?}");
    }
    let published: Vec<i64> = outputs.iter().map(|output| summed(output, "published")).collect();
    assert_eq!(published.iter().sum::<i64>(), SHARED, "{published:?}");
    assert_each_exactly_once(&mut world, &queue, SHARED);
}

/// Runs `once` without a `World`, which cannot be shared between threads.
fn once(database_url: &str, amqp_url: &str) -> Output {
    let environment = servers_env(database_url, amqp_url);
    Proc::run(crate::world::OUTBOXD, &["once", "--batch-rows", "20"], &environment, DEADLINE)
}

#[test]
fn events_larger_than_batch_bytes_or_window_bytes_are_still_sent() {
    let mut world = World::new();
    let queue = world.queue();
    for length in [3000, 1, 1024, 5000, 1025, 10, 200_000] {
        world.insert(&queue, &"x".repeat(length));
    }
    world.once(&["--batch-bytes", "1KiB", "--window-bytes", "1KiB"], 0);
    assert_each_exactly_once(&mut world, &queue, 7);
}

#[test]
fn once_sends_a_backlog_of_many_batches_and_continues_past_refused_events() {
    let mut world = World::new();
    let (queue, nowhere) = (world.queue(), unique("nowhere"));
    world.insert_many(&queue, 1_200);
    // These unroutable events must not end the run.
    world.insert_many(&nowhere, 600);
    world.insert_many(&queue, 1_200);
    let output = world.once(&[], 75);
    assert_eq!(summed(&output, "claimed"), 3_000, "{output:?}");
    assert_eq!((world.published(), world.count("FAILED")), (2_400, 600));
    assert_eq!(world.arrivals(&queue).len(), 2_400);
}

#[test]
fn events_written_during_a_drain_are_sent_by_the_same_drain() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 30);
    world.hold_settles();
    let mut relay = world.start(&["--interval", "1h", "--batch-rows", "5"]);
    world.broker.drain(&queue, 1, DEADLINE);
    // The next poll is an hour away, so only the current drain can send these events.
    world.insert_many(&queue, 100);
    world.release_settles();
    world.wait_for_published(130);
    relay.signal("TERM");
    let output = relay.wait(DEADLINE);
    assert_eq!((output.code, summed(&output, "published")), (Some(0), 130), "{output:?}");
}

#[test]
fn rows_that_a_trigger_deletes_on_publishing_are_counted_as_gone_and_cause_no_error() {
    let mut world = World::new();
    let (queue, kept) = (world.queue(), world.queue());
    // A claim locks its rows, so only the relay's own update can delete them. Some applications do so with a trigger.
    let sql = format!(
        "create function forget() returns trigger language plpgsql as \
             $$ begin delete from event_outbox where id = old.id; return null; end $$; \
         create trigger forget before update on event_outbox for each row \
             when (new.status = 'PUBLISHED' and old.event_type = '{queue}') execute function forget()"
    );
    world.sql(&sql);
    world.insert_many(&queue, 20);
    world.insert_many(&kept, 30);
    let output = world.once(&[], 0);
    assert_eq!(summed(&output, "published"), 30, "{output:?}");
    assert_eq!(summed(&output, "gone meanwhile"), 20, "{output:?}");
    assert_eq!((world.arrivals(&queue).len(), world.arrivals(&kept).len()), (20, 30));
    assert_eq!((world.published(), world.count("WAITING")), (30, 0));
}

/// A relay that has been busy for a second also claims the newest rows, with a statement of their own.
#[test]
fn new_events_that_overtake_a_backlog_do_not_include_one_that_another_relay_is_sending() {
    let mut world = World::new();
    let (backlog, queue, broker) = (world.queue(), world.queue(), world.proxy_broker());
    // With this delay, the backlog takes longer than the deadline.
    broker.delay(Direction::ToClient, Duration::from_millis(100));
    world.insert_many(&backlog, 4000);
    let [free, locked] = [(); 2].map(|()| world.insert(&queue, "{}"));
    let mut other_relay = world.database.connect();
    other_relay
        .batch_execute(&format!("begin; select from event_outbox where id = {locked} for update"))
        .unwrap();
    let _relay = world.start(&["--batch-rows", "1"]);
    wait_until("a new event is published", DEADLINE, || world.row(free).published.then_some(()));
    assert_eq!(world.arrivals(&queue), [world.row(free).event_id]);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn every_event_arrives_once_with_extreme_batch_window_and_worker_settings() {
        let mut world = World::new();
        let queue = world.queue();
        for bounds in [
            &["--batch-rows", "1"][..],
            &["--window", "1", "--workers", "8"],
            &["--window", "5000", "--batch-rows", "10"],
            &["--window-bytes", "1KiB"],
            &["--batch-rows", "1", "--window", "1", "--workers", "1", "--batch-bytes", "1KiB"],
        ] {
            world.sql("truncate event_outbox");
            world.insert_many(&queue, 50);
            let output = world.once(bounds, 0);
            assert_eq!(summed(&output, "published"), 50, "{bounds:?}");
            assert_each_exactly_once(&mut world, &queue, 50);
        }
    }

    #[test]
    fn two_runs_of_once_that_overlap_share_a_table_without_a_duplicate() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, SHARED);
        let (database_url, amqp_url) = (&world.database.url, &world.amqp_url);
        let outputs: Vec<Output> = thread::scope(|scope| {
            let runs: Vec<_> = (0..2).map(|_| scope.spawn(|| once(database_url, amqp_url))).collect();
            runs.into_iter().map(|run| run.join().unwrap()).collect()
        });
        for output in &outputs {
            assert_eq!(output.code, Some(0), "{output:?}");
            assert!(!output.stdout.contains("gone"), "{output:?}");
        }
        assert_each_exactly_once(&mut world, &queue, SHARED);
    }
}
