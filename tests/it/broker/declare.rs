//! A route's `declare`: which exchanges the relay declares, when, and what a refused declare costs.

use std::time::Duration;

use outboxd::config::{Declare, NewRoute, Unroutable};
use outboxd::relay::{Answer, Relay, Stage1, Stop};

use crate::harness::{Direction, ExchangeType, rabbit, unique, wait_until};
use crate::world::{DEADLINE, World};

const ACCEPT: &str = "unroutable = \"accept\"\n";

fn world() -> World {
    World::with_broker(&rabbit().url())
}

fn route(event_type: &str, exchange: &str, kind: &str) -> String {
    format!("[[route]]\nevent_type = {event_type:?}\nexchange = {exchange:?}\ndeclare = {kind:?}\n")
}

/// Returns the type of the durable exchange with this name, or `None` if the broker has none.
fn type_of(exchange: &str) -> Option<String> {
    let kind = rabbit().eval(&format!(
        "case rabbit_exchange:lookup(rabbit_misc:r(<<\"/\">>, exchange, <<\"{exchange}\">>)) of \
         {{ok, X}} when element(4, X) -> element(3, X); _ -> missing end."
    ));
    (kind != "missing").then_some(kind)
}

/// Makes the relay log in as a new user who may write everywhere and configure nothing, and returns the user's name.
fn log_in_without_configure(world: &mut World) -> String {
    let user = unique("writer");
    rabbit().add_user(&user, "secret");
    rabbit().set_permissions("/", &user, ["^$", ".*", "^$"]);
    world.amqp_url = format!("amqp://{user}:secret@127.0.0.1:{}/%2F", rabbit().port());
    user
}

#[test]
fn a_starting_relay_declares_exchanges_of_all_four_types() {
    let world = world();
    let exchanges = ["topic", "direct", "fanout", "headers"].map(|kind| (unique(kind), kind));
    world.configure(&exchanges.each_ref().map(|(name, kind)| route(kind, name, kind)).concat());
    let check = world.outboxd(&["check", "--config", world.config_path()]);
    assert_eq!(check.code, Some(0), "{check:?}");
    assert!(check.stdout.contains("the relay will declare it, with the type fanout"), "{check:?}");
    assert!(check.stdout.contains("0 errors, 4 warnings"), "nothing is bound yet: {check:?}");
    assert_eq!(world.outboxd(&["status", "--config", world.config_path()]).code, Some(0));
    world.once(&["--dry-run"], 0);
    for (name, _) in &exchanges {
        assert_eq!(type_of(name), None);
    }
    world.once(&[], 0);
    for (name, kind) in &exchanges {
        assert_eq!(type_of(name).as_deref(), Some(*kind));
    }
}

#[test]
fn an_existing_exchange_keeps_its_type_and_needs_no_configure_permission() {
    let mut world = world();
    let (queue, exchange) = (world.queue(), unique("theirs"));
    world.broker.declare_exchange(&exchange, ExchangeType::Fanout);
    world.broker.bind(&queue, &exchange, "another key");
    world.configure(&route("*", &exchange, "topic"));
    for _ in 0..2 {
        world.insert("order.paid", "{}");
        let output = world.once(&[], 0);
        assert!(!output.stderr.contains("declar"), "{output:?}");
        assert_eq!(world.arrivals(&queue).len(), 1);
        log_in_without_configure(&mut world);
    }
}

#[test]
fn an_exchange_named_in_a_row_is_declared_only_if_its_route_sets_declare() {
    let mut world = world();
    let (own, other, stripped) = (unique("own"), unique("other"), unique("stripped"));
    world.configure(&(route("ours", "", "fanout") + ACCEPT));
    let mut insert = |event_type, exchange: &str| {
        let values = format!("'{exchange}', now() - interval '1 hour'");
        world.insert_with(event_type, "{}", "exchange, created_at", &values)
    };
    // The first event leaves "missing" in the relay's cache, which must not stop the declare for the second.
    let refused_first = insert("theirs", &own);
    let published = insert("ours", &own);
    let refused =
        [insert("theirs", &other), insert("ours", "amq.typo"), insert("ours", &format!("{stripped}\n"))];
    world.once(&[], 75);
    assert_eq!(world.row(published).status, "PUBLISHED");
    for id in refused.into_iter().chain([refused_first]) {
        let row = world.row(id);
        assert!(row.last_error.as_ref().is_some_and(|it| it.starts_with("NOT_FOUND")), "{row:?}");
    }
    assert_eq!([own, other, stripped].map(|it| type_of(&it)), [Some("fanout".into()), None, None]);
}

#[test]
fn a_running_relay_declares_a_deleted_exchange_again_without_failing_an_event() {
    let mut world = world();
    let exchange = unique("deleted");
    world.configure(&(route("*", &exchange, "topic") + ACCEPT));
    let mut relay = world.start(&["--interval", "50ms", "--max-failures", "1"]);
    relay.wait_for_line("declared exchange", DEADLINE);
    let mut published = 0;
    // A closed channel is handled differently with one message in flight and with many.
    for count in [1, 200, 1] {
        world.broker.delete_exchange(&exchange);
        world.insert_many("order.paid", count);
        published += count;
        wait_until("every event has ended", DEADLINE, || (world.count("WAITING") == 0).then_some(()));
        assert_eq!(world.published(), published, "{relay}");
    }
    assert_eq!(type_of(&exchange).as_deref(), Some("topic"));
}

#[test]
fn a_connection_that_ends_while_a_deleted_exchange_is_declared_again_fails_no_event() {
    /// The client answers the closing of a channel with a frame of this many bytes.
    const CLOSE_OK: u64 = 12;
    let mut world = world();
    let exchange = unique("deleted");
    let proxy = world.proxy_broker();
    let route = NewRoute::new("*", &exchange).declare(Declare::Topic).unroutable(Unroutable::Accept);
    let builder = world.builder().route(route).max_failures(1).backoff_base(Duration::from_millis(1));
    let mut relay = Relay::with(builder.build().unwrap());
    let mut send_event = |world: &mut World| {
        let before = proxy.bytes(Direction::ToServer);
        world.insert("order.paid", "{}");
        wait_until("the event has ended", DEADLINE, || {
            let _ = relay.tick(&Stop::new());
            (world.count("WAITING") == 0).then_some(())
        });
        proxy.bytes(Direction::ToServer) - before
    };
    // The bytes for the first event include the login and the declare.
    send_event(&mut world);
    let message_bytes = send_event(&mut world);

    world.broker.delete_exchange(&exchange);
    // The last byte that passes belongs to the frame which opens a channel for the declare.
    proxy.cut_after(Direction::ToServer, message_bytes + CLOSE_OK + 1);
    send_event(&mut world);
    assert_eq!((world.published(), proxy.accepted()), (3, 2));
}

#[test]
fn a_missing_configure_permission_fails_only_the_events_of_the_affected_route() {
    let mut world = world();
    let (queue, exchange) = (world.queue(), unique("forbidden"));
    let user = log_in_without_configure(&mut world);
    world.configure(&(route("order.*", &exchange, "topic") + ACCEPT));
    let remedy = "give the broker's user the configure permission on the exchange";
    let check = world.outboxd(&["check", "--config", world.config_path()]);
    assert!(check.code == Some(77) && check.stdout.contains(remedy), "{check:?}");
    let without_events = world.once(&[], 0);
    assert!(without_events.stderr.contains(remedy), "{without_events:?}");

    let id = world.insert("order.paid", "{}");
    world.insert_many("order.paid", 49);
    world.insert(&queue, "{}");
    world.once(&[], 75);
    assert_eq!((world.count("FAILED"), world.arrivals(&queue).len()), (50, 1));
    assert!(world.row(id).last_error.unwrap().contains(remedy));

    rabbit().set_permissions("/", &user, [&format!("^{exchange}$"), ".*", "^$"]);
    world.end_backoff();
    world.once(&[], 0);
    assert_eq!(world.published(), 51);
}

#[test]
fn an_event_fails_once_if_its_exchange_was_deleted_and_the_relay_may_not_declare_exchanges() {
    let mut world = world();
    let exchange = unique("deleted");
    world.broker.declare_exchange(&exchange, ExchangeType::Topic);
    log_in_without_configure(&mut world);
    world.configure(&(route("*", &exchange, "topic") + ACCEPT));
    let relay = world.start(&["--interval", "50ms", "--backoff-base", "10m"]);
    world.insert("order.paid", "{}");
    world.wait_for_published_by(&relay, 1);
    world.broker.delete_exchange(&exchange);
    let id = world.insert("order.paid", "{}");
    let why = wait_until("the event is refused", DEADLINE, || world.row(id).last_error);
    assert!(why.contains("configure permission"), "{why}");
    assert_eq!(world.row(id).fail_count, 1);
}

#[test]
fn stage_1_declares_the_exchange_of_a_typed_route() {
    let mut world = world();
    let exchange = unique("stage1");
    let route = NewRoute::new("*", &exchange).declare(Declare::Direct).unroutable(Unroutable::Accept);
    let stage1 = Stage1::start_with(world.builder().route(route).build().unwrap()).unwrap();
    let id = world.insert("order.paid", "{}");
    assert_eq!(stage1.publish_now(&[world.row(id).event_id], DEADLINE), [Answer::Published]);
    assert_eq!(type_of(&exchange).as_deref(), Some("direct"));
}
