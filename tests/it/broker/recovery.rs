//! After a lost connection or a closed channel the relay is soon back at full speed, also far from the broker.
//!
//! These tests read no clock. Each has so many events in flight that a round trip for each would miss the deadline.

use std::collections::HashSet;
use std::time::Duration;

use crate::harness::{Direction, ExchangeType, Proxy, rabbit, unique, wait_until};
use crate::world::{DEADLINE, World};

const ROUND_TRIP: Duration = Duration::from_millis(60);
const WINDOW: usize = 1500;
const EVENTS: i64 = 1500;

/// One channel takes all events at once, and an event that backs off does not come back during the test.
const OPTIONS: [&str; 10] = [
    "--workers",
    "1",
    "--window",
    "1500",
    "--batch-rows",
    "1500",
    "--backoff-base",
    "1h",
    "--backoff-max",
    "1h",
];

/// Returns a world whose relay reaches the broker through a proxy with this round-trip time.
fn far_world(round_trip: Duration) -> (World, Proxy) {
    let mut world = World::with_broker(&rabbit().url());
    let proxy = Proxy::to(rabbit().port());
    for direction in [Direction::ToServer, Direction::ToClient] {
        proxy.delay(direction, round_trip / 2);
    }
    world.amqp_url = format!("amqp://guest:guest@127.0.0.1:{}/%2F", proxy.port());
    (world, proxy)
}

/// Takes the messages out of the queue, and returns the number of duplicates among them.
fn duplicates(world: &World, queue: &str, events: i64) -> usize {
    let arrived = world.arrivals(queue);
    let distinct: HashSet<&String> = arrived.iter().collect();
    assert_eq!(distinct.len() as i64, events);
    arrived.len() - distinct.len()
}

/// Returns the ids of the rows that have spent an attempt or are backing off.
fn blamed(world: &mut World) -> Vec<i64> {
    let sql = "select id from event_outbox where fail_count > 0 or available_at > now() order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn events_unconfirmed_twice_are_sent_again_without_an_extra_channel() {
    let (mut world, _proxy) = far_world(ROUND_TRIP);
    let (user, queue) = (unique("user"), world.queue());
    rabbit().add_user(&user, "guest");
    rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
    // With this limit, the broker closes the connection if the relay opens a channel for isolated resends.
    rabbit().eval(&format!(
        r#"ok = rabbit_auth_backend_internal:set_user_limits(<<"{user}">>, #{{<<"max-channels">> => 1}}, <<>>)."#
    ));
    world.amqp_url = world.amqp_url.replace("guest:", &format!("{user}:"));
    world.insert_many(&queue, EVENTS);
    world.sql("update event_outbox set last_error = 'unconfirmed x2: connection lost'");
    world.once(&OPTIONS, 0);
    assert_eq!(duplicates(&world, &queue, EVENTS), 0);
}

#[test]
fn only_the_event_that_closes_the_channel_is_failed_in_a_full_window() {
    let (mut world, proxy) = far_world(ROUND_TRIP);
    let (user, name) = (unique("user"), world.queue());
    world.broker.declare_exchange(&name, ExchangeType::Topic);
    world.broker.bind(&name, &name, &name);
    rabbit().add_user(&user, "guest");
    rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
    rabbit().allow_only_topic(&user, &name, &name);
    world.amqp_url = world.amqp_url.replace("guest:", &format!("{user}:"));
    world.insert_many(&name, 400);
    let guilty = world.insert("denied", "{}");
    world.insert_many(&name, 2 * EVENTS - 400);

    let output = world.once(&[&OPTIONS[..], &["--exchange", &name]].concat(), 75);
    assert_eq!(output.stdout, "claimed 3001: published 3000, failed 1\n");
    assert_eq!(blamed(&mut world), [guilty]);
    assert_eq!(proxy.accepted(), 1);
    let duplicates = duplicates(&world, &name, 2 * EVENTS);
    assert!(duplicates <= 2 * WINDOW, "{duplicates}");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    /// RabbitMQ 3.10 ends the connection over this routing key; later versions return the message.
    #[test]
    fn a_single_run_fails_only_the_event_that_makes_the_broker_close_the_connection() {
        let (mut world, proxy) = far_world(Duration::from_millis(10));
        let queue = world.queue();
        world.insert_many(&queue, 700);
        let guilty = world.insert_with(
            &queue,
            "{}",
            "created_at, routing_key",
            "'2020-01-01', 'amq.rabbitmq.reply-to.x.y'",
        );
        world.insert_many(&queue, EVENTS - 700);

        world.once(&OPTIONS, 75);
        assert_eq!(world.published(), EVENTS);
        assert_eq!(blamed(&mut world), [guilty]);
        assert!(proxy.accepted() <= 15, "{} connections", proxy.accepted());
        duplicates(&world, &queue, EVENTS);
    }

    #[test]
    fn repeated_connection_cuts_do_not_make_any_event_back_off() {
        const CUTS: u64 = 4;
        let (mut world, proxy) = far_world(ROUND_TRIP);
        let queue = world.queue();
        world.insert_many(&queue, 2 * EVENTS);
        world.sql("update event_outbox set last_error = 'unconfirmed x3: connection lost'");
        // A message takes over 100 bytes, so each cut comes while a group of dozens is in flight.
        proxy.cut_after(Direction::ToServer, 20_000);
        let relay = world.start(&[&OPTIONS[..], &["--interval", "1s"]].concat());
        for cut in 1..=CUTS {
            wait_until("the relay has connected again", DEADLINE, || (proxy.accepted() > cut).then_some(()));
            proxy.cut_after(Direction::ToServer, 20_000);
        }
        world.wait_for_published(2 * EVENTS);
        assert_eq!(blamed(&mut world), [0_i64; 0], "{relay}");
        duplicates(&world, &queue, 2 * EVENTS);
    }

    #[test]
    fn events_that_an_earlier_relay_left_unconfirmed_are_resent_in_growing_groups() {
        for last_error in
            ["unconfirmed x3: connection lost: reset", "unconfirmed x1: no confirm within 30s, alone"]
        {
            let (mut world, _proxy) = far_world(ROUND_TRIP);
            let queue = world.queue();
            world.insert_many(&queue, EVENTS);
            world.client.execute("update event_outbox set last_error = $1", &[&last_error]).unwrap();
            world.once(&OPTIONS, 0);
            assert_eq!(duplicates(&world, &queue, EVENTS), 0, "{last_error}");
        }
    }
}
