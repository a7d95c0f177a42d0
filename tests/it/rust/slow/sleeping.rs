//! The manual advises an embedded relay with a long `interval`, so that a serverless database can sleep.

use std::time::Duration;

use outboxd::Relay;

use crate::harness::{Direction, poll, wait_until};
use crate::world::{DEADLINE, World};

/// This is longer than the 30 seconds after which a relay replaces its session, or reads its metrics.
const QUIET: Duration = Duration::from_secs(35);

#[test]
fn an_embedded_relay_is_quiet_between_its_polls_and_a_nudge_works_after_the_database_has_slept() {
    let mut world = World::new();
    let queue = world.queue();
    let proxy = world.proxy_database();
    let settings =
        world.builder().interval(Duration::from_secs(3600)).min_age(Duration::ZERO).build().unwrap();
    let relay = Relay::with(settings).spawn().unwrap();
    wait_until("the relay has polled", DEADLINE, || relay.status().last_tick.map(|_| ()));

    // The checks of the relay's start may still be running, so a first quiet time can be cut short.
    wait_until("the relay sends nothing to the database", DEADLINE, || {
        let before = proxy.bytes(Direction::ToServer);
        let traffic = poll(QUIET, || (proxy.bytes(Direction::ToServer) > before).then_some(()));
        traffic.is_none().then_some(())
    });

    // A database that goes to sleep ends its sessions.
    proxy.reset();
    world.sql(&format!("select outbox_append('{queue}', '{{}}')"));
    relay.nudge();
    world.wait_for_published(1);
}
