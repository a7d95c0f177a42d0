//! Rows whose `exchange`, `routing_key` or `ordering_key` is empty, as ORMs write unset texts.

use serde_json::{Value, json};

use crate::harness::{AmqpValue, ExchangeType, unique};
use crate::world::World;

/// Returns a world whose events go to a fanout exchange that accepts unroutable messages, that exchange, and its queue.
fn subscribed() -> (World, String, String) {
    let world = World::new();
    let (exchange, queue) = (unique("orders"), world.queue());
    world.broker.declare_exchange(&exchange, ExchangeType::Fanout);
    world.broker.bind(&queue, &exchange, "");
    world.configure(&format!("[[route]]\nevent_type = '*'\nexchange = '{exchange}'\nunroutable = 'accept'"));
    (world, exchange, queue)
}

fn insert(world: &mut World, exchange: &str, routing_key: &str) -> i64 {
    let values = format!("'2020-01-01', '{exchange}', '{routing_key}'");
    world.insert_with("order.paid", "{}", "created_at, exchange, routing_key", &values)
}

#[track_caller]
fn json(world: &World, arguments: &[&str], code: i32) -> Value {
    let output = world.outboxd(&[arguments, &["--json", "--config", world.config_path()]].concat());
    assert_eq!(output.code, Some(code), "{output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

#[test]
fn a_row_with_a_blank_destination_follows_its_route_in_every_command() {
    let (mut world, exchange, queue) = subscribed();
    let id = insert(&mut world, "", "");
    let route = json!([exchange, "order.paid"]);
    let destination = |shown: &Value| json!([shown["exchange"], shown["routing_key"]]);

    assert_eq!(destination(&json(&world, &["check"], 0)["routes"][0]), route);
    assert_eq!(destination(&json(&world, &["once", "--dry-run"], 0)["events"][0]), route);
    let shown = json(&world, &["show", &id.to_string()], 0);
    assert_eq!(destination(&shown["route"]), route);
    assert_eq!(shown["route"]["mandatory"], false);

    world.once(&[], 0);
    let arrived = world.broker.drain_ready(&queue);
    assert_eq!(Vec::from_iter(arrived.iter().map(|it| json!([it.exchange, it.routing_key]))), [route]);

    json(&world, &["replay", "--to", &queue], 0);
    let replayed = world.broker.drain_ready(&queue);
    assert_eq!(replayed[0].headers["x-outboxd-original-exchange"], AmqpValue::LongString(exchange));
}

#[test]
fn an_unroutable_row_that_names_the_default_exchange_fails_even_if_its_route_accepts_loss() {
    let (mut world, _, _) = subscribed();
    let (existing, missing) = (world.queue(), unique("missing"));
    let (delivered, returned) = (insert(&mut world, "", &existing), insert(&mut world, "", &missing));

    world.once(&[], 75);
    assert_eq!(world.arrivals(&existing), [world.row(delivered).event_id]);
    let row = world.row(returned);
    assert_eq!(row.status, "FAILED");
    assert!(
        row.last_error.as_ref().unwrap().contains(&format!("there is no queue \"{missing}\"")),
        "{row:?}"
    );
}

#[test]
fn a_blank_routing_key_without_an_exchange_counts_as_unset() {
    let (mut world, queue) = subscribed_to_a_key("");
    for routing_key in ["''", "'  '"] {
        world.insert_with("order.paid", "{}", "ordering_key, routing_key", &format!("'7', {routing_key}"));
    }
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue).len(), 2);
}

#[test]
fn a_blank_routing_key_is_accepted_without_a_subscriber_if_the_route_shows_that_the_key_does_not_matter() {
    const REMEDY: &str = "routing_key = \"\"";
    let mut world = World::new();
    for (kind, line, status) in [
        (ExchangeType::Fanout, "declare = 'fanout'", "PUBLISHED"),
        (ExchangeType::Headers, "declare = 'headers'", "PUBLISHED"),
        (ExchangeType::Fanout, REMEDY, "PUBLISHED"),
        (ExchangeType::Fanout, "", "DEAD"),
        (ExchangeType::Topic, "declare = 'topic'", "DEAD"),
    ] {
        let exchange = unique("news");
        world.broker.declare_exchange(&exchange, kind);
        world.configure(&format!(
            "[[route]]\nevent_type = '*'\nexchange = '{exchange}'\nunroutable = 'accept'\n{line}"
        ));
        let id = world.insert_with(
            "news",
            "{}",
            "created_at, exchange, routing_key",
            &format!("'2020-01-01', '{exchange}', ''"),
        );
        world.once(&["--max-failures", "1"], if status == "DEAD" { 75 } else { 0 });
        let row = world.row(id);
        assert_eq!(row.status, status, "{line}");
        assert!(row.last_error.as_ref().is_none_or(|error| error.contains(REMEDY)), "{row:?}");
    }
}

/// Returns a world whose route accepts unroutable messages, and a queue that subscribes to the ordering key `7`.
fn subscribed_to_a_key(further_configuration: &str) -> (World, String) {
    let world = World::new();
    let (exchange, queue) = (unique("orders"), world.queue());
    world.broker.declare_exchange(&exchange, ExchangeType::Topic);
    world.broker.bind(&queue, &exchange, "order.7");
    world.configure(&format!(
        "min_age = '0s'\n[[route]]\nevent_type = '*'\nexchange = '{exchange}'\n\
         routing_key = 'order.{{ordering_key}}'\nunroutable = 'accept'\n{further_configuration}"
    ));
    (world, queue)
}

/// These rows have an event id, an ordering key, an exchange and a routing key. The id of a row with a blank column
/// begins with that column's name.
const ROWS: &str = "values
    ('subscribed', '7', null, null), ('unsubscribed', '8', null, null), ('exchange', '9', '', null),
    ('routing_key', '11', 'amq.direct', ''), ('routing_key of spaces', '10', 'amq.direct', '  '), ('ordering_key', '', null, null)";

/// Relays `ROWS`, and expects that only those with a blank column fail, each with an error that names the column.
#[track_caller]
fn assert_blank_rows_fail(world: &mut World, queue: &str) {
    let previewed = json(world, &["once", "--dry-run", "--payload"], 0);
    let events = previewed["events"].as_array().unwrap();
    let mandatory = Vec::from_iter(events.iter().map(|event| event["message"]["mandatory"].clone()));
    assert_eq!(mandatory, [false, false, true, true, true, true], "{previewed:#}");

    world.once(&[], 75);
    assert_eq!(world.arrivals(queue), ["subscribed"]);
    assert_eq!((world.published(), world.count("FAILED")), (2, 4));
    let unroutable = json(world, &["list", "--error", "unroutable"], 0);
    assert_eq!(unroutable["events"].as_array().unwrap().len(), 4);
    for event in unroutable["events"].as_array().unwrap() {
        let column = event["event_id"].as_str().unwrap().split(' ').next().unwrap();
        let error = event["last_error"].as_str().unwrap();
        assert!(error.contains(&format!("the event's {column} is blank")), "{error}");
        assert!(!error.contains("set unroutable"), "{error}");
    }
}

#[test]
fn a_row_that_a_blank_column_makes_unroutable_fails_even_if_its_route_accepts_loss() {
    let (mut world, queue) = subscribed_to_a_key("");
    world.sql(&format!(
        "insert into event_outbox (event_id, ordering_key, exchange, routing_key, event_type, payload)
        select *, 'order.paid', '{{}}' from ({ROWS}) as given"
    ));
    assert_blank_rows_fail(&mut world, &queue);
}

#[test]
fn a_sources_row_that_a_blank_column_makes_unroutable_fails_even_if_its_route_accepts_loss() {
    let (mut world, queue) = subscribed_to_a_key(
        r#"[[source]]
        table = "own_outbox"
        pending = "true"
        done = "delete"
        order_by = "position"
        event_id = "name"
        event_type = "'order.paid'"
        payload = "'{}'::text"
        ordering_key = "aggregate"
        exchange = "exchange"
        routing_key = "topic""#,
    );
    world.sql(&format!(
        "create table own_outbox (name text unique, aggregate text, exchange text, topic text, position serial);
        insert into own_outbox {ROWS}"
    ));
    assert_blank_rows_fail(&mut world, &queue);
}
