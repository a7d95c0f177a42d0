//! The released `Config` and the functions that take it, as far as the frozen hosts do not run them.

use std::time::{Duration, Instant};

use outboxd::config::{Config, Given, Origin, parse_toml};
use outboxd::relay::{Relay, Stop, Stopped};
use outboxd::replay::Replay;

use crate::audit::shop::Shop;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

/// Runs one tick of an embedded relay, whose configuration `change` has edited.
fn tick(world: &World, change: fn(&mut Config)) {
    let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap();
    change(&mut config);
    Relay::new(config).tick(&Stop::new());
}

#[test]
fn the_library_honours_max_failures_in_either_the_retry_or_the_claim_config() {
    let changes: [fn(&mut Config); 3] = [
        |it| it.retry.max_failures = 10,
        |it| it.claim.max_failures = 10,
        |it| (it.retry.max_failures, it.claim.max_failures) = (10, 2),
    ];
    let mut world = World::new();
    let queue = world.queue();
    for change in changes {
        let columns = "status, fail_count, available_at";
        let backs_off = world.insert_with(&queue, "{}", columns, "'FAILED', 3, now() + interval '1 hour'");
        let due = world.insert_with(&queue, "{}", columns, "'FAILED', 3, now()");
        tick(&world, change);
        assert_eq!([world.row(backs_off).status, world.row(due).status], ["FAILED", "PUBLISHED"]);
    }
}

#[test]
fn the_library_honours_payload_max_in_either_the_routing_or_the_claim_config() {
    let mut world = World::new();
    let (queue, payload) = (world.queue(), "x".repeat(2000));
    let id = world.insert(&queue, &payload);
    tick(&world, |it| (it.routing.payload_max, it.claim.payload_max) = (4096, 1024));
    assert_eq!(world.row(id).status, "PUBLISHED");
    let id = world.insert(&queue, &payload);
    tick(&world, |it| it.claim.payload_max = 1024);
    assert!(world.row(id).last_error.unwrap().contains("payload_max is 1024"));
}

/// Code that sets `interval` directly bypasses validation. The relay must still work and stop.
#[test]
fn a_relay_with_a_zero_or_maximal_poll_interval_publishes_and_stops() {
    let mut world = World::new();
    let queue = world.queue();
    for interval in [Duration::ZERO, Duration::MAX] {
        world.insert(&queue, "{}");
        let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap();
        config.interval = interval;
        let handle = Relay::start(config).unwrap();
        wait_until("the relay has ticked", DEADLINE, || handle.status().last_tick);
        wait_until("the event is PUBLISHED", DEADLINE, || (world.count("WAITING") == 0).then_some(()));
        let started = Instant::now();
        assert!(matches!(handle.stop(DEADLINE), Stopped::Ended(_)));
        assert!(started.elapsed() < DEADLINE);
    }
}

#[test]
fn replay_limits_each_window_to_window_bytes() {
    let mut shop = Shop::with(5);
    shop.set("payload = repeat('x', case id when 3 then 5000 else 500 end)");
    let mut config = Config::new(&shop.world.database.url, &shop.world.amqp_url).unwrap();
    config.broker.window_bytes = 1024;
    let mut sent = Vec::new();
    let replayed = Replay::to(&shop.queue).run(&config, |so_far| {
        sent.push(so_far.sent);
        true
    });
    assert_eq!((replayed.unwrap().is_complete(), sent), (true, vec![2, 3, 5]));
}

const ROUTE: &str = "[[route]]\nevent_type = '*'\nexchange = 'orders'\n";

#[test]
fn config_from_given_rejects_routes_with_headers_or_a_body() {
    let urls = [("database_url", "postgres://h/d"), ("amqp_url", "amqp://h")].map(|(name, value)| Given {
        name: name.into(),
        value: value.into(),
        origin: Origin::Code,
    });
    for option in ["headers = { key = '{ordering_key}' }", "body = '[{payload}]'"] {
        let (_, routes) = parse_toml(&format!("{ROUTE}{option}"), "o.toml").unwrap();
        assert!(Config::from_given(&urls, &routes).unwrap_err().to_string().contains("builder"), "{option}");
    }
}

#[test]
fn config_from_given_rejects_a_route_that_declares_its_exchange() {
    let text = format!("database_url = 'postgres://h/d'\namqp_url = 'amqp://h'\n{ROUTE}declare = 'direct'");
    let (given, routes) = parse_toml(&text, "o.toml").unwrap();
    assert!(Config::from_given(&given, &routes).unwrap_err().to_string().contains("a route sets `declare`"));
}
