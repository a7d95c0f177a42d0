//! The broker refuses the relay's login or permissions. The error is readable and contains no secret, no event is lost,
//! and a running relay recovers once the cause is fixed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{PASSWORD, assert_discreet, assert_published, once};
use crate::harness::{Broker, Direction, Proxy, rabbit, unique};
use crate::world::{DEADLINE, World};

/// Adds a user with all permissions on the default virtual host, and returns its name.
fn add_user(password: &str) -> String {
    let user = unique("app");
    rabbit().add_user(&user, password);
    rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
    user
}

/// Returns a world whose relay logs in as this user. The test's own connection is an administrator's.
fn world_of(user: &str, vhost: &str) -> World {
    let mut world = World::new();
    world.broker = Broker::open(&rabbit().url());
    world.amqp_url = format!("amqp://{user}:{PASSWORD}@127.0.0.1:{}/{vhost}", rabbit().port());
    world
}

#[test]
fn a_running_relay_recovers_once_its_virtual_host_exists_and_permits_its_user() {
    let (user, vhost) = (add_user(PASSWORD), unique("place"));
    let mut world = world_of(&user, &vhost);
    let mut relay = world.start(&["--interval", "300ms"]);
    let line = relay.wait_for_line("check the virtual host in AMQP_URL", DEADLINE);
    assert!(line.contains(&format!("NOT_ALLOWED - vhost {vhost} not found")), "{line}");
    rabbit().add_vhost(&vhost);
    let output = once(&world.database.url, &world.amqp_url, &[], 77);
    let refused = format!("access to vhost '{vhost}' refused for user '{user}'");
    assert!(output.stderr.contains(&refused), "{output:?}");
    assert!(output.stderr.contains("the user's permissions on it"), "{output:?}");

    rabbit().set_permissions(&vhost, "guest", [".*", ".*", ".*"]);
    world.broker = Broker::open(&rabbit().url().replace("%2F", &vhost));
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    rabbit().set_permissions(&vhost, &user, [".*", ".*", ".*"]);
    relay.wait_for_line("claimed=1 published=1", DEADLINE);
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue).len(), 1);
    let (_, log) = relay.output();
    assert_eq!(log.matches("level=error ").count(), 1, "told once\n{log}");
    assert_discreet(&log);
}

#[test]
fn events_of_a_user_without_permissions_fail_and_are_published_once_permitted() {
    let user = unique("app");
    rabbit().add_user(&user, PASSWORD);
    rabbit().set_permissions("/", &user, ["^$", "^$", "^$"]);
    let mut world = world_of(&user, "%2F");
    let queue = world.queue();
    world.insert_many(&queue, 50);
    let output = once(&world.database.url, &world.amqp_url, &["--max-failures", "9"], 75);
    // The broker's error names the exchange, so it counts against the events: each fails once, with that reason.
    let refused = format!("refused for user '{user}'");
    let sql = "select count(*) from event_outbox where status = 'FAILED' and fail_count = 1 \
        and position($1 in last_error) > 0 and last_error like '%403%'";
    let failed: i64 = world.client.query_one(sql, &[&refused]).unwrap().get(0);
    assert_eq!(failed, 50, "{output:?}");
    rabbit().set_permissions("/", &user, ["^$", ".*", "^$"]);
    world.end_backoff();
    once(&world.database.url, &world.amqp_url, &[], 0);
    assert_eq!(world.published(), 50);
    assert_eq!(world.arrivals(&queue).len(), 50, "each exactly once");
}

/// These tests wait for the three seconds that the broker takes to refuse a login.
mod slow {
    use super::*;

    #[test]
    fn a_running_relay_recovers_once_the_broker_accepts_its_password() {
        let user = add_user("another");
        let mut world = world_of(&user, "%2F");
        let queue = world.queue();
        let id = world.insert(&queue, "{}");
        let before = world.row(id);
        let mut relay = world.start(&["--interval", "300ms", "-vv"]);
        let line = relay.wait_for_line("check user and password in AMQP_URL", DEADLINE);
        assert!(line.contains("login refused") && line.contains("level=error "), "{line}");
        assert_eq!(world.row(id), before);
        rabbit().change_password(&user, PASSWORD);
        relay.wait_for_line("claimed=1 published=1", DEADLINE);
        assert_published(&world.row(id));
        assert_eq!(world.arrivals(&queue), [before.event_id]);
        let (_, log) = relay.output();
        assert_eq!(log.matches("level=error ").count(), 1, "told once\n{log}");
        assert!(log.contains("the broker is usable again after"), "{log}");
        assert_discreet(&log);
    }

    #[test]
    fn deleting_the_broker_user_mid_drain_fails_no_event_and_the_relay_recovers() {
        const EVENTS: i64 = 2_000;
        const IN_FLIGHT: usize = 4;
        let user = add_user(PASSWORD);
        let mut world = world_of(&user, "%2F");
        let proxy = Proxy::to(rabbit().port());
        world.amqp_url = format!("amqp://{user}:{PASSWORD}@127.0.0.1:{}/%2F", proxy.port());
        let queue = world.queue();
        world.insert_many(&queue, EVENTS);
        // The drain would take 25 s, so the user is deleted in the middle of it.
        proxy.delay(Direction::ToClient, Duration::from_millis(50));
        let mut relay = world.start(&["--interval", "300ms", "--window", "2", "--workers", "2"]);
        world.wait_for_more_published_than(0);
        rabbit().delete_user(&user);
        relay.wait_for_line("check user and password in AMQP_URL", DEADLINE);
        let (_, log) = relay.output();
        assert!(log.contains(&format!("user '{user}' is deleted")), "{log}");
        let published = world.published();
        assert!(published < EVENTS, "all were sent before the user was deleted");
        proxy.heal();
        assert_eq!(published + world.count("WAITING"), EVENTS);
        rabbit().add_user(&user, PASSWORD);
        rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
        world.wait_for_published(EVENTS);
        let counted = "select count(*) from event_outbox where fail_count > 0";
        assert_eq!(world.client.query_one(counted, &[]).unwrap().get::<_, i64>(0), 0);
        let arrived = world.arrivals(&queue);
        let distinct: BTreeSet<&String> = arrived.iter().collect();
        assert_eq!(distinct.len(), EVENTS as usize);
        let surplus = arrived.len() - distinct.len();
        assert!(surplus <= IN_FLIGHT, "{surplus} came twice, {IN_FLIGHT} at most were in flight:\n{relay}");
        assert_discreet(&relay.output().1);
    }
}
