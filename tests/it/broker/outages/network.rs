//! A proxy between the relay and a healthy broker drops, resets, delays and throttles the traffic.

use std::time::{Duration, Instant};

use super::resources::Resources;
use super::{
    DOWN, HASTY, IN_FLIGHT, RUN, SLOW_EVENTS, Scene, UP, WARM_UP, lines, port, proxy, slow_proxy, through,
};
use crate::harness::Direction::{ToClient, ToServer};
use crate::harness::{Proxy, Servers, wait_until};
use crate::world::{DEADLINE, World, assert_no_complaint};

/// The options of a relay for faults that it must detect without a timeout.
const PATIENT: [&str; 6] = ["--workers", "2", "--window", "16", "--publish-timeout", "5m"];

/// The options of a relay that must not mistake a slow link for a dead one.
const STEADY: [&str; 6] = ["--workers", "2", "--window", "16", "--publish-timeout", "6s"];

#[test]
fn a_connection_reset_mid_drain_duplicates_only_messages_in_flight() {
    let proxy = proxy();
    let mut scene = Scene::behind(&proxy, "", &PATIENT);
    // The drain would take six seconds.
    proxy.delay(ToClient, Duration::from_millis(200));
    scene.insert(1_000);
    wait_until("the drain is on its way", DEADLINE, || {
        (i64::from(scene.world.broker.queue_len(&scene.queue)) > WARM_UP + 50).then_some(())
    });
    proxy.reset();
    scene.was_in_the_middle();
    proxy.heal();
    scene.recovers(IN_FLIGHT);
    assert_eq!(proxy.accepted(), 2, "{}", scene.relay);
}

/// The test blocks the status update, so that the connection ends between the last confirm and the commit.
#[test]
fn a_connection_reset_after_the_last_confirm_causes_no_duplicate() {
    let proxy = proxy();
    let mut scene = Scene::behind(&proxy, "", &PATIENT);
    scene.world.hold_settles();
    scene.insert(50);
    scene.world.wait_for_held_settle();
    proxy.reset();
    scene.world.release_settles();
    scene.recovers(0);
    assert_eq!(lines(&scene.relay, "level=error "), 0, "{}", scene.relay);
}

#[test]
fn fragmented_frames_cause_no_duplicates_no_warnings_and_no_reconnects() {
    let proxy = proxy();
    let mut scene = Scene::behind(&proxy, "", &PATIENT);
    for direction in [ToServer, ToClient] {
        proxy.slice(direction, 7, Duration::from_micros(100));
    }
    scene.insert(100);
    is_not_noticed(&mut scene, &proxy);
}

/// Asserts that every event arrived once and was never unconfirmed, and that the relay neither warned nor reconnected.
fn is_not_noticed(scene: &mut Scene, proxy: &Proxy) {
    scene.recovers(0);
    let doubtful = "select count(*) from event_outbox where last_error is not null";
    assert_eq!(scene.world.client.query_one(doubtful, &[]).unwrap().get::<_, i64>(0), 0, "{}", scene.relay);
    let marked = scene.arrived.iter().filter(|it| it.headers.contains_key("x-outboxd-possible-duplicate"));
    assert_eq!(marked.count(), 0, "{}", scene.relay);
    assert_no_complaint(&scene.relay.output().1);
    assert_eq!(proxy.accepted(), 1, "{}", scene.relay);
}

/// These tests wait for timeouts, for the pauses between tries, or for a slow link.
mod slow {
    use super::*;

    /// No message is in flight, so no confirm can time out and only heartbeats can reveal the fault.
    #[test]
    fn an_idle_relay_detects_a_dead_link_by_heartbeats_and_sends_no_duplicate() {
        let proxy = proxy();
        let mut scene = Scene::behind(&proxy, "?heartbeat=2", &HASTY);
        proxy.swallow(ToServer, true);
        proxy.swallow(ToClient, true);
        scene.relay.wait_for_line(DOWN, DEADLINE);
        scene.insert(10);
        proxy.heal();
        scene.relay.wait_for_line(UP, DEADLINE);
        scene.recovers(0);
    }

    #[test]
    fn lost_confirms_duplicate_only_messages_in_flight() {
        let proxy = slow_proxy();
        let mut scene = Scene::behind(&proxy, "", &HASTY);
        scene.drain(SLOW_EVENTS);
        proxy.swallow(ToClient, true);
        scene.relay.wait_for_line(DOWN, DEADLINE);
        scene.was_in_the_middle();
        scene.frees_its_rows();
        scene.lets_go();
        scene.is_truthful();
        proxy.heal();
        scene.relay.wait_for_line(UP, DEADLINE);
        scene.recovers(IN_FLIGHT);
    }

    #[test]
    fn messages_lost_by_the_network_are_sent_again_without_duplicates() {
        let proxy = slow_proxy();
        let mut scene = Scene::behind(&proxy, "", &HASTY);
        scene.drain(SLOW_EVENTS);
        proxy.swallow(ToServer, true);
        scene.relay.wait_for_line(DOWN, DEADLINE);
        scene.was_in_the_middle();
        scene.frees_its_rows();
        scene.lets_go();
        scene.is_truthful();
        proxy.heal();
        scene.relay.wait_for_line(UP, DEADLINE);
        scene.recovers(0);
    }

    #[test]
    fn twenty_resets_in_a_row_leave_no_thread_and_no_descriptor_behind() {
        const RESETS: usize = 20;
        let proxy = slow_proxy();
        let mut scene = Scene::behind(&proxy, "", &PATIENT);
        scene.drain(SLOW_EVENTS);
        for _ in 0..RESETS {
            let before = proxy.accepted();
            proxy.reset();
            wait_until("another connection", DEADLINE, || {
                (proxy.accepted() > before && proxy.live() == 1).then_some(())
            });
        }
        scene.recovers(RESETS * IN_FLIGHT);
    }

    #[test]
    fn round_trips_of_100_to_700_ms_cause_no_duplicates_no_warnings_and_no_reconnects() {
        let proxy = proxy();
        let mut scene = Scene::behind(&proxy, "", &STEADY);
        for direction in [ToServer, ToClient] {
            proxy.delay(direction, Duration::from_millis(50));
            proxy.jitter(direction, Duration::from_millis(300));
        }
        scene.insert(300);
        is_not_noticed(&mut scene, &proxy);
    }

    /// Each worker waits longer than `publish_timeout` for its next confirm, because the other workers' messages use
    /// the link meanwhile. The connection as a whole receives a confirm twice a second.
    #[test]
    fn a_slow_connection_does_not_time_out_while_any_worker_receives_confirms() {
        let options = ["--workers", "8", "--window", "4", "--publish-timeout", "2s"];
        let proxy = proxy();
        let mut scene = Scene::behind(&proxy, "", &options);
        for direction in [ToServer, ToClient] {
            proxy.bandwidth(direction, 10_000);
        }
        let payload = format!("\"{}\"", "x".repeat(4_000));
        let values = format!("select $1, $2 || n, $3 from generate_series(1, {IN_FLIGHT}) as n");
        let insert = format!("insert into event_outbox (event_type, event_id, payload) {values}");
        // The row number completes this prefix of a ULID.
        let prefix = &ulid::Ulid::generate().to_string()[..20];
        scene.world.client.execute(&insert, &[&scene.queue, &prefix, &payload]).unwrap();
        scene.inserted += IN_FLIGHT as i64;
        is_not_noticed(&mut scene, &proxy);
    }

    /// The pauses double: 0.2 s, 0.4 s and so on up to 5 s. Seven attempts take eleven seconds. The test requires only
    /// half of that, which still proves a backoff.
    #[test]
    fn the_relay_waits_longer_and_longer_between_attempts_to_reach_a_dead_broker() {
        const TRIES: u64 = 7;
        let dead = Proxy::to(port(Servers::shared().amqp_url()));
        dead.refuse(true);
        let counter = Proxy::to(dead.port());
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 10);
        world.amqp_url = through(&counter, &world.amqp_url);
        let start = Instant::now();
        let mut relay = world.start(&[&RUN[2..], &HASTY, &["--interval", "1h"]].concat());
        relay.wait_for_line(DOWN, DEADLINE);
        let base = Resources::at_rest(&relay);
        wait_until("many tries", DEADLINE, || (counter.accepted() >= TRIES).then_some(()));
        assert!(start.elapsed() > Duration::from_millis(5_500), "{TRIES} tries in {:?}", start.elapsed());
        base.return_to(&relay);
        let told = relay.output().1;
        // A reset hits a read or a write by chance, and the relay logs the change as "another reason".
        let lines =
            told.lines().filter(|line| !line.contains("level=debug ") && !line.contains("another reason"));
        assert_eq!(lines.count(), 2, "its start and its trouble: {told}");
        let touched =
            "select count(*) from event_outbox where status <> 'WAITING' or last_retried_at is not null";
        assert_eq!(world.client.query_one(touched, &[]).unwrap().get::<_, i64>(0), 0, "{relay}");
        dead.refuse(false);
        // The relay reconnects without waiting for the next poll, which is an hour away.
        relay.wait_for_line(UP, DEADLINE);
        world.wait_for_published(10);
        assert_eq!(world.arrivals(&queue).len(), 10);
    }
}
