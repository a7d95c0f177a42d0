//! How each answer of the broker (ack, nack, return, closed channel) is recorded in the event's row.

use std::collections::BTreeSet;

use crate::harness::{AmqpValue, Broker, ExchangeType, rabbit, unique};
use crate::world::{Row, World};

/// Returns the arguments of a queue that nacks further messages once it holds `messages`.
fn room_for(messages: i64) -> [(&'static str, AmqpValue); 2] {
    [
        ("x-max-length", AmqpValue::LongLongInt(messages)),
        ("x-overflow", AmqpValue::LongString("reject-publish".into())),
    ]
}

/// Writes a due event for this exchange, and returns its row's id.
fn insert_for(world: &mut World, exchange: &str, event_type: &str) -> i64 {
    let values = format!("'2020-01-01', '{exchange}'");
    world.insert_with(event_type, "{}", "created_at, exchange", &values)
}

/// Returns the event ids of these rows, sorted.
fn event_ids(world: &mut World, ids: &[i64]) -> BTreeSet<String> {
    ids.iter().map(|id| world.row(*id).event_id).collect()
}

fn assert_failed(row: &Row, fail_count: i32, reasons: &[&str]) {
    let expected = ("FAILED", fail_count, true, false, true);
    let found = (row.status.as_str(), row.fail_count, row.attempted, row.published, row.backs_off);
    assert_eq!(found, expected, "status, fail_count, attempted, published, backs off: {row:?}");
    assert_says(row, reasons);
}

fn assert_says(row: &Row, reasons: &[&str]) {
    let said = row.last_error.as_deref().unwrap_or_default();
    for reason in reasons {
        assert!(said.contains(reason), "{reason:?} is not in last_error: {row:?}");
    }
}

fn assert_published(row: &Row) {
    let found = (row.status.as_str(), row.attempted, row.published, row.last_error.as_deref());
    assert_eq!(found, ("PUBLISHED", true, true, None), "{row:?}");
}

#[test]
fn an_acked_event_is_marked_published_with_a_timestamp() {
    let mut world = World::new();
    let queue = world.queue();
    let values = "'FAILED', 2, '2020-01-01', 'an older reason'";
    let id = world.insert_with(&queue, "{}", "status, fail_count, created_at, last_error", values);
    world.once(&[], 0);
    assert_published(&world.row(id));
    assert_eq!(world.row(id).fail_count, 2, "a confirm takes no failure back");
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn only_the_events_that_a_full_queue_nacks_fail_in_a_mixed_batch() {
    let mut world = World::new();
    let (healthy, full) = (world.queue(), unique("full"));
    world.broker.declare_queue(&full, &room_for(5));
    let (mut to_healthy, mut to_full) = (Vec::new(), Vec::new());
    for _ in 0..100 {
        to_healthy.extend([world.insert(&healthy, "{}"), world.insert(&healthy, "{}")]);
        to_full.push(world.insert(&full, "{}"));
    }
    // All events fit in one channel's window, so that the broker confirms many messages with one ack.
    world.once(&["--workers", "1", "--window", "1000"], 75);

    let arrived = world.arrivals(&healthy);
    assert_eq!(arrived.len(), 200, "each exactly once");
    for id in &to_healthy {
        assert_published(&world.row(*id));
    }
    assert_eq!(arrived.into_iter().collect::<BTreeSet<_>>(), event_ids(&mut world, &to_healthy));

    let arrived = world.arrivals(&full);
    let (taken, nacked): (Vec<i64>, Vec<i64>) =
        to_full.iter().partition(|id| world.row(**id).status == "PUBLISHED");
    assert!(!taken.is_empty() && !nacked.is_empty(), "{} taken, {} nacked", taken.len(), nacked.len());
    assert_eq!(arrived.len(), taken.len());
    assert_eq!(arrived.into_iter().collect::<BTreeSet<_>>(), event_ids(&mut world, &taken));
    for id in nacked {
        assert_failed(&world.row(id), 0, &["nacked", "queue is full"]);
    }
}

#[test]
fn an_event_without_a_queue_fails_with_advice_and_is_dead_after_max_failures() {
    let mut world = World::new();
    let (healthy, nowhere) = (world.queue(), unique("nowhere"));
    let id = world.insert(&nowhere, "{}");
    let neighbour = world.insert(&healthy, "{}");
    for fail_count in 1..=2 {
        world.once(&[], 75);
        assert_failed(&world.row(id), fail_count, &["NO_ROUTE", &nowhere, "declare it"]);
        world.end_backoff();
    }
    world.once(&[], 75);
    let row = world.row(id);
    assert_eq!((row.status.as_str(), row.fail_count, row.published), ("DEAD", 3, false), "{row:?}");
    assert_says(&row, &["NO_ROUTE", "declare it"]);
    assert_published(&world.row(neighbour));
    assert_eq!(world.arrivals(&healthy).len(), 1);
    world.once(&[], 0);
    assert_eq!(world.row(id), row, "a dead event is left alone");
}

#[test]
fn an_event_without_a_binding_fails_with_advice_and_is_published_once_bound() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), unique("exchange"));
    world.broker.declare_exchange(&exchange, ExchangeType::Direct);
    let id = insert_for(&mut world, &exchange, &queue);
    world.once(&[], 75);
    let error = format!(
        "NO_ROUTE (312): no queue is bound to exchange \"{exchange}\" for routing key \"{queue}\"; \
         bind a queue, or correct the route"
    );
    assert_failed(&world.row(id), 1, &[&error]);

    world.broker.bind(&queue, &exchange, &queue);
    world.end_backoff();
    world.once(&[], 0);
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn an_unroutable_event_is_marked_published_if_its_route_accepts_unroutable() {
    let mut world = World::new();
    let (news, exchange) = (unique("news"), unique("exchange"));
    world.broker.declare_exchange(&exchange, ExchangeType::Fanout);
    world.configure(&format!(
        "[[route]]\nevent_type = \"{news}\"\nexchange = \"{exchange}\"\nunroutable = \"accept\"\n"
    ));
    let accepted = world.insert(&news, "{}");
    let other = insert_for(&mut world, &exchange, "another type");
    world.once(&[], 75);
    assert_published(&world.row(accepted));
    // This event goes to the same exchange, but no route sets `unroutable = "accept"` for it.
    assert_failed(&world.row(other), 1, &["NO_ROUTE"]);
}

#[test]
fn a_missing_exchange_fails_only_its_own_events_until_it_is_declared() {
    let mut world = World::new();
    let (queue, missing, there) = (world.queue(), unique("missing"), unique("exchange"));
    world.broker.declare_exchange(&there, ExchangeType::Direct);
    world.broker.bind(&queue, &there, &queue);
    let (mut lost, mut fine) = (Vec::new(), Vec::new());
    for _ in 0..20 {
        fine.push(world.insert(&queue, "{}"));
        lost.push(insert_for(&mut world, &missing, &queue));
        fine.push(insert_for(&mut world, &there, &queue));
    }
    world.once(&[], 75);
    for id in &lost {
        assert_failed(&world.row(*id), 1, &["404", &missing]);
    }
    for id in &fine {
        assert_published(&world.row(*id));
    }
    assert_eq!(world.arrivals(&queue).len(), 40, "each neighbour exactly once");

    world.broker.declare_exchange(&missing, ExchangeType::Direct);
    world.broker.bind(&queue, &missing, &queue);
    world.end_backoff();
    world.once(&[], 0);
    for id in &lost {
        assert_published(&world.row(*id));
    }
    assert_eq!(world.arrivals(&queue).len(), 20);
}

#[test]
fn a_running_relay_finds_an_exchange_that_is_declared_later() {
    let mut world = World::new();
    let (queue, missing) = (world.queue(), unique("missing"));
    let id = insert_for(&mut world, &missing, &queue);
    let limits = ["--interval", "50ms", "--backoff-base", "50ms", "--backoff-max", "50ms"];
    let mut relay = world.start(&[&limits[..], &["--max-failures", "1000"]].concat());
    relay.wait_for_line("404", crate::world::DEADLINE);
    // Between the declare and the bind, the broker may return the event. That costs only one more attempt.
    world.broker.declare_exchange(&missing, ExchangeType::Direct);
    world.broker.bind(&queue, &missing, &queue);
    let arrived = world.broker.drain(&queue, 1, crate::world::DEADLINE);
    assert_eq!(arrived[0].id(), world.row(id).event_id);
}

#[test]
fn deleting_an_exchange_under_a_running_relay_fails_only_its_own_events() {
    let mut world = World::new();
    let (queue, exchange) = (world.queue(), unique("exchange"));
    world.broker.declare_exchange(&exchange, ExchangeType::Direct);
    world.broker.bind(&queue, &exchange, &queue);
    let mut relay = world.start(&["--interval", "50ms", "--workers", "1"]);
    insert_for(&mut world, &exchange, &queue);
    world.broker.drain(&queue, 1, crate::world::DEADLINE);

    // The relay has cached that the exchange exists, so the 404 comes from the publish itself.
    world.broker.delete_exchange(&exchange);
    let lost = insert_for(&mut world, &exchange, &queue);
    let fine: Vec<i64> = (0..10).map(|_| world.insert(&queue, "{}")).collect();
    relay.wait_for_line("404", crate::world::DEADLINE);
    world.broker.drain(&queue, 10, crate::world::DEADLINE);
    crate::harness::wait_until("all are settled", crate::world::DEADLINE, || {
        (world.count("WAITING") == 0).then_some(())
    });
    assert_failed(&world.row(lost), 1, &["404", &exchange]);
    for id in fine {
        assert_published(&world.row(id));
    }
}

/// Publishes as a user who may not write to one exchange. Expects its events to fail and the others to arrive.
fn check_forbidden_exchange(arguments: &[&str]) {
    let rabbit = rabbit();
    let (user, closed, open) = (unique("user"), unique("closed"), unique("open"));
    rabbit.add_user(&user, "secret");
    rabbit.set_permissions("/", &user, ["^$", "^(?!closed)", "^$"]);
    let mut world = World::new();
    world.broker = Broker::open(&rabbit.url());
    world.amqp_url = format!("amqp://{user}:secret@127.0.0.1:{}/%2F", rabbit.port());
    let queue = world.queue();
    for exchange in [&closed, &open] {
        world.broker.declare_exchange(exchange, ExchangeType::Direct);
        world.broker.bind(&queue, exchange, &queue);
    }
    let (mut refused, mut fine) = (Vec::new(), Vec::new());
    for n in 0..40 {
        fine.push(insert_for(&mut world, &open, &queue));
        if n % 10 == 5 {
            refused.push(insert_for(&mut world, &closed, &queue));
        }
        fine.push(world.insert(&queue, "{}"));
    }
    let output = world.once(arguments, 75);
    for id in &refused {
        assert_failed(&world.row(*id), 1, &["403", &closed]);
    }
    for id in &fine {
        let row = world.row(*id);
        assert_eq!(row.fail_count, 0, "{row:?}");
        assert_published(&row);
    }
    // Events in flight with a refused one are sent again, so there may be duplicates, but no event is missing.
    let arrived: BTreeSet<String> = world.arrivals(&queue).into_iter().collect();
    assert_eq!(arrived, event_ids(&mut world, &fine));
    assert!(!output.stderr.contains("secret"), "{output:?}");
}

#[test]
fn an_exchange_that_the_user_may_not_write_to_fails_only_its_own_events() {
    check_forbidden_exchange(&[]);
}

#[test]
fn a_forbidden_exchange_fails_only_its_own_events_with_a_window_of_one() {
    check_forbidden_exchange(&["--workers", "1", "--window", "1"]);
}

#[test]
fn an_internal_exchange_fails_only_its_own_events() {
    let mut world = World::new();
    let (queue, internal) = (world.queue(), unique("internal"));
    let mut connection = amiquip::Connection::insecure_open(&world.amqp_url).unwrap();
    let options =
        amiquip::ExchangeDeclareOptions { internal: true, ..amiquip::ExchangeDeclareOptions::default() };
    let channel = connection.open_channel(None).unwrap();
    channel.exchange_declare(ExchangeType::Fanout, &internal, options).unwrap();
    let refused = insert_for(&mut world, &internal, &queue);
    let fine: Vec<i64> = (0..20).map(|_| world.insert(&queue, "{}")).collect();
    world.once(&[], 75);
    assert_failed(&world.row(refused), 1, &["403", "internal", &internal]);
    for id in fine {
        assert_published(&world.row(id));
    }
    connection.close().unwrap();
}

#[test]
fn the_backoff_doubles_with_each_failure_up_to_backoff_max() {
    let mut world = World::new();
    let id = world.insert(&unique("nowhere"), "{}");
    for (failures, most) in [(1, 100.0), (2, 200.0), (3, 300.0)] {
        world.once(&["--max-failures", "9", "--backoff-base", "100s", "--backoff-max", "300s"], 75);
        let sql = "select extract(epoch from available_at - last_retried_at)::float8 from event_outbox where id = $1";
        let backoff: f64 = world.client.query_one(sql, &[&id]).unwrap().get(0);
        // Half of the backoff is fixed and half is random. One statement writes both timestamps.
        let range = most / 2.0 - 1.0..=most + 1.0;
        assert!(range.contains(&backoff), "after failure {failures}: {backoff} s is not within {range:?}");
        assert_eq!(world.row(id).fail_count, failures);
        world.end_backoff();
    }
}

/// This test waits twice for the one second by which a relay delays a nack.
mod slow {
    use super::*;

    #[test]
    fn a_nacked_event_never_becomes_dead_and_is_published_once_the_queue_has_room() {
        let mut world = World::new();
        let full = unique("full");
        world.broker.declare_queue(&full, &room_for(1));
        world.insert(&full, "takes the room");
        world.once(&[], 0);
        let id = world.insert(&full, "{}");
        // The event stays FAILED whatever `max_failures` is, even if the limit is lowered.
        for limit in ["9", "1"] {
            world.end_backoff();
            world.once(&["--max-failures", limit], 75);
            let row = world.row(id);
            assert_eq!((row.status.as_str(), row.backs_off), ("FAILED", true), "{limit}: {row:?}");
        }
        let status = world.outboxd(&["status", "--json"]).stdout;
        assert!(status.contains("\"backing_off\":1"), "{status}");
        assert_eq!(world.arrivals(&full).len(), 1);
        world.end_backoff();
        world.once(&["--max-failures", "1"], 0);
        assert_published(&world.row(id));
        assert_eq!(world.arrivals(&full), [world.row(id).event_id]);
    }
}
