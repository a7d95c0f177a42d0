//! The relay's polls, its shutdown, and its start before the servers are up.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::harness::{
    Behaviour, Broker, Direction, Hostile, Message, Postgres, PostgresOptions, Proc, Proxy, Servers,
    breakable, wait_until,
};
use crate::world::{DEADLINE, OUTBOXD, World, init};

/// Options with which each event takes a round trip to the broker.
const SLOW: [&str; 6] = ["--workers", "1", "--window", "1", "--batch-rows", "100"];

/// The size of a backlog whose drain a test interrupts.
const EVENTS: i64 = 1_000;

/// The value of `--grace`, and how long a test waits for the exit. A busy machine needs a little more than the grace
/// period.
const GRACE: (&str, Duration) = ("10s", Duration::from_secs(20));

/// A world with a backlog that takes a `SLOW` relay at least ten seconds, and its queue. `heal` ends the delay.
fn backlog() -> (World, String, Proxy) {
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_broker());
    proxy.delay(Direction::ToClient, Duration::from_millis(10));
    world.insert_many(&queue, EVENTS);
    (world, queue, proxy)
}

#[test]
fn a_stop_does_not_wait_for_a_broker_that_is_slow_to_connect() {
    let (mut world, broker) = (World::new(), Hostile::start(Behaviour::Silent));
    world.amqp_url = broker.url();
    let mut relay = world.start(&["--open-timeout", "2m"]);
    wait_until("it connects", DEADLINE, || (broker.accepted() > 0).then_some(()));
    relay.signal("TERM");
    let output = relay.wait(DEADLINE);
    assert!(output.code == Some(0) && !output.stderr.contains("level=error"), "{output:?}");
}

#[test]
fn an_idle_relay_exits_at_once_on_sigterm_or_sigint() {
    for signal in ["TERM", "INT"] {
        let mut world = World::new();
        let queue = world.queue();
        world.insert(&queue, "{}");
        let mut relay = world.start(&["--interval", "1h"]);
        relay.wait_for_line("claimed=1 published=1", DEADLINE);
        relay.signal(signal);
        let ended = relay.wait(GRACE.1);
        assert_eq!((ended.code, ended.signal), (Some(0), None), "{ended:?}");
        assert!(ended.stderr.contains(&format!("in flight\" signal=SIG{signal} grace=10s")), "{ended:?}");
        assert!(ended.stderr.contains("msg=stopped claimed=1 published=1"), "{ended:?}");
    }
}

#[test]
fn sigterm_during_a_drain_leaves_the_unsent_events_waiting() {
    let (mut world, queue, proxy) = backlog();
    let mut relay = world.start(&[&SLOW[..], &["--grace", GRACE.0]].concat());
    world.wait_for_more_published_than(0);
    relay.signal("TERM");
    let ended = relay.wait(GRACE.1);
    assert_eq!((ended.code, ended.signal), (Some(0), None), "{ended:?}");

    let published = event_ids(&mut world, "status = 'PUBLISHED'");
    assert!(published.len() < EVENTS as usize, "all were sent before the signal");
    assert_eq!(world.published() + world.count("WAITING"), EVENTS);
    let arrived = world.broker.drain_ready(&queue);
    assert_eq!(each_once(&arrived), published);
    assert_eq!(event_ids(&mut world, "fail_count > 0 or last_error is not null"), BTreeSet::new());

    let rest = event_ids(&mut world, "status = 'WAITING'");
    proxy.heal();
    world.once(&["--batch-rows", "2000"], 0);
    assert_eq!(each_once(&world.broker.drain_ready(&queue)), rest);
    assert_eq!(world.published(), EVENTS);
}

#[test]
fn the_once_command_exits_cleanly_with_code_75_on_sigterm() {
    let (mut world, queue, _proxy) = backlog();
    let environment = world.env();
    let mut once = Proc::spawn(OUTBOXD, &[&["once", "--grace", GRACE.0], &SLOW[..]].concat(), &environment);
    world.wait_for_more_published_than(0);
    once.signal("TERM");
    let ended = once.wait(GRACE.1);
    // The exit code tells a script that events are still due.
    assert_eq!(ended.code, Some(75), "{ended:?}");
    let published = event_ids(&mut world, "status = 'PUBLISHED'");
    assert_eq!(world.count("WAITING"), EVENTS - published.len() as i64);
    assert_eq!(each_once(&world.broker.drain_ready(&queue)), published);
}

/// Someone's forgotten `lock table` must not keep a service from being stopped.
#[test]
fn sigterm_ends_a_relay_within_its_grace_while_the_table_is_locked() {
    let mut world = World::new();
    let mut locker = world.database.connect();
    let mut lock = locker.transaction().unwrap();
    lock.batch_execute("lock table event_outbox in access exclusive mode").unwrap();
    let mut relay = world.start(&["--interval", "100ms", "--grace", "3s"]);
    let waiting = "select count(*) from pg_stat_activity \
        where datname = current_database() and application_name = 'outboxd' and wait_event_type = 'Lock'";
    wait_until("the relay waits for the lock", DEADLINE, || {
        (world.client.query_one(waiting, &[]).unwrap().get::<_, i64>(0) > 0).then_some(())
    });
    relay.signal("TERM");
    let ended = relay.wait(GRACE.1);
    // The relay exits with 0 if it stops cleanly, and with 75 if the grace period runs out.
    assert!([Some(0), Some(75)].contains(&ended.code), "{ended:?}");
}

#[test]
fn a_second_signal_makes_the_relay_exit_at_once() {
    for (signal, code) in [("TERM", 143), ("INT", 130)] {
        let mut world = World::new();
        let (queue, proxy) = (world.queue(), world.proxy_broker());
        world.insert(&queue, "{}");
        let mut relay = world.start(&["--interval", "100ms", "--grace", "5m", "--publish-timeout", "5m"]);
        relay.wait_for_line("claimed=1 published=1", DEADLINE);
        // The confirm of the next event never comes, so the first signal cannot end the relay.
        proxy.stall(Direction::ToClient);
        world.insert(&queue, "{}");
        world.broker.drain(&queue, 2, DEADLINE);
        relay.signal(signal);
        relay.wait_for_line("finishing or handing back", DEADLINE);
        // Signals within 0.1 seconds count as one.
        std::thread::sleep(std::time::Duration::from_millis(150));
        assert!(relay.is_running(), "{relay}");
        relay.signal(signal);
        let ended = relay.wait(DEADLINE);
        assert_eq!((ended.code, ended.signal), (Some(code), None), "{ended:?}");
    }
}

#[test]
fn a_relay_that_cannot_stop_within_its_grace_exits_with_75() {
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_database());
    world.insert(&queue, "{}");
    let mut relay = world.start(&["--interval", "100ms", "--grace", "1s"]);
    // Before the first event is published, the hold would catch the relay's test update.
    world.wait_for_published_by(&relay, 1);
    world.hold_settles();
    world.insert(&queue, "{}");
    world.wait_for_held_settle();
    // The stall keeps the server's statement timeout from ending the settle.
    proxy.stall(Direction::ToClient);
    relay.signal("TERM");
    let ended = relay.wait(DEADLINE);
    assert!(ended.code == Some(75) && ended.stderr.contains("exiting now"), "{ended:?}");
}

/// PostgreSQL unlocks the rows of the killed relay's claims.
#[test]
fn sigkill_during_a_drain_loses_nothing_and_duplicates_only_claimed_events() {
    // Two claims can be open, of 100 rows each.
    const CLAIMED_MAX: usize = 200;
    let (mut world, queue, proxy) = backlog();
    let relay = world.start(&SLOW);
    world.wait_for_more_published_than(0);
    relay.kill();
    let left = "select count(*) from pg_stat_activity \
        where datname = current_database() and application_name = 'outboxd'";
    wait_until("its sessions are gone", DEADLINE, || {
        (world.client.query_one(left, &[]).unwrap().get::<_, i64>(0) == 0).then_some(())
    });
    let published = world.published();
    assert!(published < EVENTS, "all were sent before the signal");
    proxy.heal();
    let output = world.once(&[], 0);
    assert_eq!(output.stdout, format!("claimed {0}: published {0}\n", EVENTS - published));
    let arrived = world.broker.drain_ready(&queue);
    let ids: BTreeSet<String> = arrived.iter().map(|message| message.id().to_owned()).collect();
    assert_eq!(ids, event_ids(&mut world, "status = 'PUBLISHED' and fail_count = 0"));
    assert_eq!(ids.len(), EVENTS as usize);
    assert!(arrived.len() <= ids.len() + CLAIMED_MAX, "{} messages for {EVENTS} events", arrived.len());
}

#[test]
fn a_relay_that_starts_before_its_table_waits_for_it() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let queue = world.queue();
    let mut relay = world.start(&["--interval", "100ms", "--min-age", "0s", "-v"]);
    let line =
        relay.wait_for_line("table event_outbox does not exist: create it with: outboxd init", DEADLINE);
    assert!(line.contains("level=error "), "{line}");
    wait_until("it has tried again", DEADLINE, || {
        (count(&relay, "level=debug msg=\"outage continues\"") >= 3).then_some(())
    });
    assert_eq!(count(&relay, "level=error "), 1, "{relay}");
    init(&world.database.url);
    world.insert(&queue, "{}");
    world.wait_for_published(1);
}

/// How many lines of the log hold this text.
fn count(relay: &Proc, text: &str) -> usize {
    relay.output().1.lines().filter(|line| line.contains(text)).count()
}

/// Returns the event ids of the rows that match the SQL `condition`.
fn event_ids(world: &mut World, condition: &str) -> BTreeSet<String> {
    let sql = format!("select event_id::text from event_outbox where {condition}");
    world.client.query(&sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

/// Returns the messages' ids, and asserts that none is a duplicate.
fn each_once(messages: &[Message]) -> BTreeSet<String> {
    let ids: BTreeSet<String> = messages.iter().map(|message| message.id().to_owned()).collect();
    assert_eq!(ids.len(), messages.len(), "some came twice");
    ids
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_relay_that_starts_before_its_broker_waits_for_it() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        world.insert_many(&queue, 10);
        rabbit.stop_app();
        let mut relay = world.start(&["--interval", "200ms", "-v"]);
        // The relay logs its further attempts only at debug level.
        wait_until("it has tried again", DEADLINE, || {
            (count(&relay, "level=debug msg=\"outage continues\"") >= 3).then_some(())
        });
        assert_eq!(count(&relay, "level=error "), 1, "{relay}");
        let log = relay.output().1;
        let lines = |text: &str| log.lines().filter(|line| line.contains(text)).count();
        assert_eq!(lines("connecting to broker"), lines("level=debug msg=\"outage continues\"") + 1, "{log}");
        assert_eq!(
            event_ids(&mut world, "last_retried_at is not null or status <> 'WAITING'"),
            BTreeSet::new()
        );
        rabbit.start_app();
        relay.wait_for_line("the broker is usable again after", DEADLINE);
        world.wait_for_published(10);
        world.broker = Broker::open(&rabbit.url());
        assert_eq!(world.broker.drain_ready(&queue).len(), 10);
    }

    #[test]
    fn a_relay_that_starts_before_its_database_waits_for_it() {
        let mut server = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        let queue = world.queue();
        world.insert_many(&queue, 10);
        server.stop();
        let mut relay = world.start(&["--interval", "200ms", "-v"]);
        wait_until("it has tried again", DEADLINE, || {
            (count(&relay, "level=debug msg=\"outage continues\"") >= 3).then_some(())
        });
        assert_eq!(count(&relay, "level=error "), 1, "{relay}");
        server.restart();
        relay.wait_for_line("the database is usable again after", DEADLINE);
        world.client = world.database.connect();
        world.wait_for_published(10);
        assert_eq!(each_once(&world.broker.drain_ready(&queue)).len(), 10);
    }

    #[test]
    fn new_events_are_sent_only_once_per_poll_interval() {
        const EVENTS: u32 = 6;
        const INTERVAL: Duration = Duration::from_millis(400);
        let mut world = World::new();
        let queue = world.queue();
        let relay = world.start(&["--interval", "400ms", "--min-age", "0s"]);
        let mut first = None;
        for sent in 1..=EVENTS {
            world.insert(&queue, "{}");
            // The tick that sent the event has ended, so the next event has to wait for the next poll.
            wait_until("a tick has sent it", DEADLINE, || {
                let (_, log) = relay.output();
                (log.matches("msg=ticked claimed=1 published=1 ").count() == sent as usize).then_some(())
            });
            first.get_or_insert_with(Instant::now);
        }
        // A delay on a busy machine can bring two polls close together, so only the total time is checked.
        let elapsed = first.unwrap().elapsed();
        assert!(elapsed > INTERVAL * (EVENTS - 1) / 2, "{EVENTS} ticks in {elapsed:?}:\n{relay}");
    }
}
