//! `outboxd declare`, and the rule by which an event reaches a queue.

use std::time::Duration;

use outboxd::config::{NewQueue, NewRoute};
use outboxd::outbox::{Audit, Outbox, When};
use proptest::collection::vec;
use proptest::sample::select;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::audit::shop::Shop;
use crate::harness::{ExchangeType, unique};
use crate::world::DEADLINE;

/// `declare` must need no database.
const DECLARE: &str = "env -u DATABASE_URL outboxd declare";

fn results(json: Value) -> Vec<String> {
    let words = |object: &Value| format!("{} {}", object["kind"], object["result"]).replace('"', "");
    json["objects"].as_array().unwrap().iter().map(words).collect()
}

#[test]
fn declare_creates_what_is_missing_and_keeps_the_messages() {
    let mut shop = Shop::new();
    let [exchange, queue] = ["orders", "billing"].map(unique);
    shop.world.configure(&format!(
        "[[route]]\nevent_type = '*'\nexchange = '{exchange}'\ndeclare = 'fanout'
         [[queue]]\nname = '{queue}'\nbindings = [{{ exchange = '{exchange}', routing_key = '#' }}]
         [[queue]]\nname = 'of a framework'\ndeclare = false"
    ));
    let created = ["exchange created", "queue created", "queue created", "binding bound"];
    shop.says(0, &format!("{DECLARE} --dry-run"), &["would have created fanout exchange", "to others"]);
    assert_eq!(results(shop.json(0, DECLARE, json!({ "error": null }))), created);
    // The broker would refuse this for an exchange of another type.
    shop.world.broker.declare_exchange(&exchange, ExchangeType::Fanout);

    shop.world.insert("order.paid", "");
    shop.world.once(&[], 0);
    assert_eq!(results(shop.json(0, DECLARE, json!({}))), created.map(|it| it.replace("created", "exists")));
    assert_eq!(shop.world.broker.drain(&queue, 1, DEADLINE).len(), 1);
    assert_eq!(shop.world.broker.queue_len(&format!("{queue}.dead")), 0);
}

#[test]
fn after_a_refusal_declare_goes_on_and_fails_at_the_end() {
    let mut shop = Shop::new();
    let [exchange, second] = ["orders", "second"].map(unique);
    shop.world.broker.declare_exchange(&exchange, ExchangeType::Direct);
    let queue = |name: &str| {
        format!(
            "[[queue]]\nname = '{name}'\ndead_letters = ''\nbindings = [{{ exchange = '{exchange}', routing_key = 't' }}]\n"
        )
    };
    // The shop's queue is a classic one, so its arguments differ.
    shop.world.configure(&format!("exchange = '{exchange}'\n{}{}", queue(&shop.queue), queue(&second)));
    shop.says(78, &format!("{DECLARE} --dry-run"), &["x-", "declare = false"]);
    let expected = ["exchange exists", "queue refused", "binding bound", "queue created", "binding bound"];
    assert_eq!(results(shop.json(78, DECLARE, json!({}))), expected);

    shop.world.insert("t", "");
    shop.world.once(&[], 0);
    assert_eq!((shop.take().len(), shop.world.broker.drain(&second, 1, DEADLINE).len()), (1, 1));

    shop.world.configure("");
    shop.says(78, DECLARE, &["has no [[queue]]"]);
}

#[test]
fn the_library_declares_the_queues_of_its_settings() {
    let shop = Shop::new();
    let [exchange, name] = ["orders", "billing"].map(unique);
    let queue = NewQueue::new(&name).binding(&exchange, "order.#");
    let declare =
        |queue: NewQueue| outboxd::declare_with(&shop.world.builder().queue(queue).build().unwrap());
    assert_eq!(declare(queue.clone()), Ok(()));
    assert_eq!(shop.world.broker.queue_len(&name), 0);
    let refusal = declare(queue.parallel(true)).unwrap_err().to_string();
    assert!(refusal.contains("x-single-active-consumer"), "{refusal}");
}

/// The events have every routing key of up to four words, of which some are empty. The bindings differ in each run.
#[test]
fn an_audit_expects_exactly_the_events_that_the_broker_delivers() {
    let mut shop = Shop::new();
    let exchange = unique("orders");
    shop.world.broker.declare_exchange(&exchange, ExchangeType::Topic);
    shop.world.broker.bind(&shop.queue, &exchange, "#");
    let binding_key = vec(select(&["a", "b", "", "*", "#"][..]), 1..5).prop_map(|words| words.join("."));
    let binding_key = binding_key.prop_filter("the empty key is refused", |key| !key.is_empty());
    let bindings = vec(vec(binding_key, 1..3), 20).new_tree(&mut TestRunner::default()).unwrap().current();

    // A row cannot have the empty routing key, so that comes from the route.
    let mut builder = shop.world.builder().route(NewRoute::new("*", &exchange).routing_key(""));
    let queues = Vec::from_iter(bindings.iter().map(|keys| (shop.world.queue(), keys)));
    for (name, keys) in &queues {
        keys.iter().for_each(|key| shop.world.broker.bind(name, &exchange, key));
        builder =
            builder.queue(keys.iter().fold(NewQueue::new(name), |queue, key| queue.binding(&exchange, key)));
    }
    shop.sql(
        "insert into event_outbox (event_id, event_type, payload, routing_key, created_at)
         with recursive words (word) as (values ('a'), ('b'), ('')),
         keys (key, length) as (
             select word, 1 from words
             union all
             select key || '.' || word, length + 1 from keys, words where length < 4
         )
         select 'key ' || key, 't', '', nullif(key, ''), now() - interval '1 hour' from keys",
    );
    shop.world.configure(&format!("[[route]]\nevent_type = '*'\nexchange = '{exchange}'\nrouting_key = ''"));
    shop.world.once(&[], 0);

    let mut outbox = Outbox::with(&builder.build().unwrap());
    for (name, keys) in &queues {
        let mut audit = Audit::new(name);
        audit.grace = Duration::ZERO;
        audit.filter.published_since = Some(When::Ago(Duration::from_secs(3600)));
        let mut expected = Vec::new();
        let list = |events: &[outboxd::outbox::Missing], _: &_| {
            expected.extend(events.iter().map(|event| event.event_id.clone()));
            true
        };
        outbox.audit(&audit, list).unwrap();
        let mut delivered = shop.world.arrivals(name);
        expected.sort();
        delivered.sort();
        assert_eq!(expected, delivered, "{keys:?}");
    }
}
