//! Rows whose `exchange` or `routing_key` is empty, as ORMs write unset texts.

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
