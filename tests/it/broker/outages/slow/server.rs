//! The broker is killed, stopped or frozen, or it blocks publishers.

use std::thread;
use std::time::Duration;

use crate::broker::outages::{DOWN, EVENTS, Fault, HASTY, IN_FLIGHT, RUN, Scene, UP, ids, lines};
use crate::harness::{AmqpValue, Broker, Proc, breakable, unique, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, assert_no_complaint};

/// This Erlang expression closes every connection, as an operator would. It closes the test's own connection too.
const CLOSE_ALL: &str =
    "[rabbit_networking:close_connection(P, \"bye\") || P <- rabbit_networking:connections()].";

/// The options of a relay that waits long for confirms but must still stop soon. `GRACE_MAX` is the longest that its
/// stop may take on a busy machine.
const PATIENT: [&str; 8] = ["--workers", "2", "--window", "16", "--publish-timeout", "5m", "--grace", "4s"];
const GRACE_MAX: Duration = Duration::from_secs(20);

#[test]
fn killing_the_broker_mid_drain_duplicates_only_messages_in_flight() {
    let mut rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &HASTY);
    scene.drain(EVENTS);
    rabbit.kill();
    let before = scene.relay.output().1.lines().count();
    scene.relay.wait_for_line(DOWN, DEADLINE);
    // The restart takes seconds, during which the relay tries many times to connect.
    rabbit.restart();
    scene.relay.wait_for_line(UP, DEADLINE);
    let log = scene.relay.output().1;
    // A starting broker may refuse connections in several ways, each logged as "another reason".
    let beside = ["level=debug ", " claimed=", "another reason"];
    let told = log.lines().skip(before).filter(|line| !beside.iter().any(|it| line.contains(it)));
    let told = told.count();
    assert!(told <= 3, "the loss, the trouble and its end take three lines:\n{}", scene.relay);
    scene.reconnect();
    scene.recovers(IN_FLIGHT);
}

/// The chaos run relies on this, because it may kill the broker just after it has declared a queue again.
#[test]
fn a_quorum_queue_that_was_declared_just_before_the_kill_takes_events_afterwards() {
    let mut rabbit = breakable();
    let mut world = World::with_broker(&rabbit.url());
    let queue = unique("quorum");
    world.insert_many(&queue, 1);
    world.broker.declare_queue(&queue, &[("x-queue-type", AmqpValue::LongString("quorum".into()))]);
    rabbit.kill();
    rabbit.restart();
    let output = world.outboxd(&["once"]);
    assert_eq!(world.published(), 1, "{output:?}");
}

/// The Erlang node keeps running. The broker closes or resets the connection, whichever comes first.
#[test]
fn stop_app_on_the_broker_mid_drain_duplicates_only_messages_in_flight() {
    let rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &HASTY);
    scene.drain(EVENTS);
    let stopped = Fault::stopped(&rabbit);
    scene.relay.wait_for_line(DOWN, DEADLINE);
    scene.was_in_the_middle();
    drop(stopped);
    scene.relay.wait_for_line(UP, DEADLINE);
    scene.reconnect();
    scene.recovers(IN_FLIGHT);
}

/// The freeze lasts until the relay has failed to open another connection, whose threads must not leak.
#[test]
fn a_long_broker_freeze_duplicates_only_messages_in_flight() {
    let rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &HASTY);
    scene.drain(EVENTS);
    let frozen = Fault::frozen(&rabbit);
    scene.relay.wait_for_line("no confirm within publish_timeout 2s", DEADLINE);
    scene.relay.wait_for_line(DOWN, DEADLINE);
    scene.was_in_the_middle();
    scene.frees_its_rows();
    let unsure = "select from event_outbox where last_error like 'unconfirmed x1: %' and status = 'WAITING'";
    let unsure = scene.world.client.query(unsure, &[]).unwrap().len();
    assert!((1..=IN_FLIGHT).contains(&unsure), "{unsure} are unconfirmed:\n{}", scene.relay);
    scene.lets_go();
    drop(frozen);
    scene.relay.wait_for_line(UP, DEADLINE);
    scene.reconnect();
    scene.recovers(IN_FLIGHT);
}

#[test]
fn sigterm_ends_a_relay_within_its_grace_while_the_broker_is_frozen() {
    let rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &PATIENT);
    scene.drain(EVENTS);
    ends_within_its_grace(scene, Fault::frozen(&rabbit));
}

#[test]
fn sigterm_ends_a_relay_within_its_grace_period_during_a_broker_alarm() {
    let rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &PATIENT);
    scene.drain(EVENTS);
    ends_within_its_grace(scene, Fault::alarmed(&rabbit));
}

/// Asserts that the relay stops cleanly after SIGTERM, and that the next relay sends the remaining events.
fn ends_within_its_grace(scene: Scene, fault: Fault<'_>) {
    let Scene { mut world, queue, mut relay, base, inserted, arrived } = scene;
    // The rebinding makes the fault end before `world` is dropped, if an assertion fails.
    let fault = fault;
    relay.signal("TERM");
    let ended = relay.wait(GRACE_MAX);
    assert_eq!((ended.code, ended.signal), (Some(0), None), "{ended:?}");
    assert!(!ended.stderr.contains("did not stop within the grace"), "{ended:?}");
    let published = world.published();
    assert!(published < inserted, "all were sent before the signal");
    assert_eq!(world.count("WAITING"), inserted - published);
    drop(fault);
    let relay = world.start(&[&RUN[..], &HASTY].concat());
    let mut scene = Scene { world, queue, relay, base, inserted, arrived };
    scene.reconnect();
    scene.recovers(IN_FLIGHT);
}

/// The connection has already published, and learns of the alarm only at its next publish, so one window may be sent.
#[test]
fn a_memory_alarm_that_starts_while_the_relay_is_idle_duplicates_only_messages_in_flight() {
    let rabbit = breakable().proposing_heartbeat(0);
    let mut scene = Scene::on(&rabbit.url(), &HASTY);
    let alarm = Fault::alarmed(&rabbit);
    scene.insert(500);
    is_blocked(&mut scene, 500);
    drop(alarm);
    scene.relay.wait_for_line(UP, DEADLINE);
    scene.recovers(IN_FLIGHT);
}

#[test]
fn a_memory_alarm_mid_drain_duplicates_only_messages_in_flight() {
    let rabbit = breakable();
    let mut scene = Scene::on(&rabbit.url(), &HASTY);
    scene.drain(EVENTS);
    let alarm = Fault::alarmed(&rabbit);
    is_blocked(&mut scene, EVENTS);
    drop(alarm);
    scene.relay.wait_for_line(UP, DEADLINE);
    scene.recovers(IN_FLIGHT);
}

/// Asserts that a blocked relay locks no rows, leaks no threads, and has left only a window of events unconfirmed.
fn is_blocked(scene: &mut Scene, at_most: i64) {
    let line = scene.relay.wait_for_line("error=\"the broker blocks publishers (", DEADLINE);
    assert!(line.contains("level=error ") && line.contains("memory"), "{line}");
    scene.was_in_the_middle();
    scene.frees_its_rows();
    let waiting = scene.world.count("WAITING");
    assert!((1..=at_most).contains(&waiting), "{waiting} wait");
    let doubtful = "select count(*) from event_outbox where status = 'WAITING' and last_error is not null";
    let doubtful: i64 = scene.world.client.query_one(doubtful, &[]).unwrap().get(0);
    assert!(doubtful <= IN_FLIGHT as i64, "{doubtful} may have been sent:\n{}", scene.relay);
    scene.base.return_to(&scene.relay);
    scene.is_truthful();
    // Several polls later, the relay has not logged the alarm again.
    let told = || {
        lines(&scene.relay, "level=error ")
            + lines(&scene.relay, "level=warn ")
            + lines(&scene.relay, "level=info ")
    };
    let before = told();
    thread::sleep(Duration::from_secs(3));
    assert_eq!(told(), before, "{}", scene.relay);
    assert_eq!(lines(&scene.relay, "level=error "), 1, "{}", scene.relay);
    assert_eq!(scene.world.count("WAITING"), waiting);
}

#[test]
fn a_connection_closed_while_idle_is_reopened_without_a_warning() {
    let rabbit = breakable();
    let mut world = World::with_broker(&rabbit.url());
    let queue = world.queue();
    world.insert(&queue, "{}");
    let mut relay = world.start(&["--interval", "500ms", "--min-age", "0s"]);
    relay.wait_for_line("claimed=1 published=1", DEADLINE);
    rabbit.eval(CLOSE_ALL);
    world.insert(&queue, "{}");
    world.wait_for_published(2);
    let (_, log) = relay.output();
    assert_no_complaint(&log);
    assert_eq!(ids(&Broker::open(&rabbit.url()).drain_ready(&queue)).len(), 2);
}

#[test]
fn a_memory_alarm_before_the_first_publish_lets_at_most_one_event_be_sent() {
    let rabbit = breakable();
    let mut world = World::with_broker(&rabbit.url());
    let queue = world.queue();
    world.insert_many(&queue, 500);
    rabbit.memory_alarm(true);
    let mut relay = world.start(&[&RUN[..], &HASTY].concat());
    relay.wait_for_line("error=\"the broker blocks publishers (", DEADLINE);
    assert_eq!(world.count("WAITING"), 500);
    // The relay has sent at most the one event that goes ahead of the batch.
    let tried = "select count(*) from event_outbox where last_retried_at is not null";
    let tried: i64 = world.client.query_one(tried, &[]).unwrap().get(0);
    assert!(tried <= 1, "{tried} were tried:\n{relay}");

    let environment = world.env();
    // `once` reports the alarm whether `publish_timeout` or `max_duration` ends the run.
    for bound in [["--publish-timeout", "1s"], ["--max-duration", "1s"]] {
        let arguments = [&["once", "--grace", "2s"], &bound[..]].concat();
        let once = Proc::run(OUTBOXD, &arguments, &environment, DEADLINE);
        assert_eq!(once.code, Some(69), "{once:?}");
        let last = once.stderr.lines().last().unwrap();
        assert!(
            last.starts_with("outboxd: the broker blocks publishers (") && last.contains("(since 20"),
            "{once:?}"
        );
        assert!(!once.stdout.contains("published"), "{once:?}");
    }

    rabbit.memory_alarm(false);
    world.wait_for_published(500);
    assert!(world.client.query("select from event_outbox where fail_count > 0", &[]).unwrap().is_empty());
    let arrived = world.broker.drain_ready(&queue);
    assert!(ids(&arrived).len() == 500 && arrived.len() <= 502, "{} messages:\n{relay}", arrived.len());
}

/// RabbitMQ reports an alarm only to connections that publish, but an operator who watches cron's exit codes needs it.
#[test]
fn once_reports_a_memory_alarm_even_if_no_event_is_due() {
    let rabbit = breakable();
    let world = World::with_broker(&rabbit.url());
    rabbit.memory_alarm(true);
    let output = world.once(&[], 69);
    rabbit.memory_alarm(false);
    assert!(output.stderr.contains("outboxd: the broker blocks publishers ("), "{output:?}");
    assert_eq!(world.once(&[], 0).stdout, "0 due\n");
}

#[test]
fn an_alarm_that_lasts_for_several_runs_of_once_makes_no_event_back_off() {
    let rabbit = breakable();
    let mut world = World::with_broker(&rabbit.url());
    let id = world.insert(&world.queue(), "{}");
    rabbit.memory_alarm(true);
    for _ in 0..3 {
        world.once(&["--min-age", "0s", "--publish-timeout", "1s", "--backoff-base", "5m"], 69);
    }
    rabbit.memory_alarm(false);
    let output = world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.row(id).status, "PUBLISHED", "{output:?}");
}

#[test]
fn a_connection_that_is_lost_during_an_alarm_does_not_count_against_its_event() {
    let rabbit = breakable();
    let mut world = World::with_broker(&rabbit.url());
    world.insert_with(&world.queue(), "{}", "last_error", "'unconfirmed x2: connection lost: reset'");
    let proxy = world.proxy_broker();
    rabbit.memory_alarm(true);
    wait_until("a reset meets a blocked connection", DEADLINE, || {
        let output = thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_secs(2));
                proxy.reset();
            });
            world.outboxd(&["once", "--min-age", "0s", "--publish-timeout", "4s", "--backoff-base", "1s"])
        });
        output.stderr.contains("(the broker blocks publishers)").then_some(())
    });
    rabbit.memory_alarm(false);
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.published(), 1);
}
