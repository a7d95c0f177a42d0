//! The numbers in headers, the content type and the deadline reach the broker as the application meant them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{AmqpValue, Direction, wait_until};
use crate::world::{DEADLINE, World};

const HEADERS: &str = r#"{"id": 17297704936375866999, "rate": 0.12345678901234567891, "price": 19.90, "max": 9223372036854775807}"#;

#[test]
fn a_number_that_a_header_cannot_hold_arrives_as_text() {
    let mut world = World::new();
    let (queue, replayed) = (world.queue(), world.queue());
    world.configure(
        "min_age = '0s'\n[[route]]\nevent_type = '*'\nexchange = ''\nheaders = { share = 0.33333333333333333333 }",
    );
    world.sql(&format!("select outbox_append('{queue}', '{{}}', headers => '{HEADERS}')"));
    world.outboxd(&["enqueue", &queue, "--headers", HEADERS]);

    let mut expected = json!({"id": "17297704936375866999", "rate": "0.12345678901234567891", "price": 19.9, "max": i64::MAX});
    let parse = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    assert_eq!(parse(world.outboxd(&["show", "1", "--json"]).stdout)["headers"], expected);
    expected["share"] = "0.33333333333333333333".into();
    let dry_run = parse(world.once(&["--dry-run", "--payload", "--json"], 0).stdout);
    assert_eq!([0, 1].map(|at| &dry_run["events"][at]["message"]["headers"]), [&expected; 2]);

    world.once(&[], 0);
    world.outboxd(&["replay", "--to", &replayed, "--config", world.config_path()]);
    let messages = [world.broker.drain_ready(&queue), world.broker.drain_ready(&replayed)];
    assert_eq!(messages.each_ref().map(Vec::len), [2, 2]);
    for message in messages.iter().flatten() {
        for name in ["id", "rate", "share"] {
            assert_eq!(message.headers[name], AmqpValue::LongString(expected[name].as_str().unwrap().into()));
        }
        assert_eq!(message.headers["price"], AmqpValue::Double(19.9));
        assert_eq!(message.headers["max"], AmqpValue::LongLongInt(i64::MAX));
    }
}

#[test]
fn the_payload_decides_the_content_type_only_if_neither_a_type_nor_an_encoding_is_set() {
    const JSON: &str = "application/json";
    let mut world = World::new();
    let (queue, replayed) = (world.queue(), world.queue());
    world.sql("alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8')");
    world.outboxd(&["init"]);
    let route = |name, key| {
        format!("[[route]]\nevent_type = '{name}'\nexchange = ''\nrouting_key = '{queue}'\n{key}\n")
    };
    world.configure(&format!(
        "min_age = '0s'\n{}{}{}",
        route("typed", "content_type = 'application/json'"),
        route("packed", "headers = { x-outboxd-content-encoding = 'gzip' }"),
        route("*", "")
    ));
    let cases = [
        ("t", "{}", "{}", JSON),
        ("t", "<order/>", "{}", "text/plain"),
        ("t", r"\x0a0137", "{}", "application/octet-stream"),
        ("t", r"\x0a0137", r#"{"x-outboxd-content-type": null}"#, "application/octet-stream"),
        ("t", r"\x0a0137", r#"{"x-outboxd-content-type": "application/json"}"#, JSON),
        ("t", r"\x1f8b", r#"{"x-outboxd-content-encoding": "gzip"}"#, JSON),
        ("packed", r"\x1f8b", "{}", JSON),
        ("typed", "<order/>", "{}", JSON),
    ];
    for (event_type, payload, headers, _) in cases {
        world.sql(&format!("select outbox_append_bytes('{event_type}', '{payload}', 'key', '{headers}')"));
    }

    let expected = cases.map(|case| case.3);
    let dry_run: Value =
        serde_json::from_str(&world.once(&["--dry-run", "--payload", "--json"], 0).stdout).unwrap();
    let shown = dry_run["events"].as_array().unwrap().iter();
    assert_eq!(Vec::from_iter(shown.map(|event| &event["message"]["properties"]["content_type"])), expected);
    world.once(&[], 0);
    world.outboxd(&["replay", "--to", &replayed, "--config", world.config_path()]);
    for queue in [queue, replayed] {
        let messages = world.broker.drain_ready(&queue);
        assert_eq!(
            Vec::from_iter(messages.into_iter().map(|message| message.content_type.unwrap())),
            expected
        );
    }
}

#[test]
fn an_event_whose_deadline_passes_inside_the_relay_expires_and_frees_its_key() {
    const LIFE: Duration = Duration::from_secs(2);
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_broker());
    world.configure("min_age = '0s'\ninterval = '50ms'\nworkers = 1\nwindow = 1\npublish_timeout = '2m'");
    let relay = world.start(&[]);
    world.insert(&queue, "{}");
    world.wait_for_published_by(&relay, 1);
    world.arrivals(&queue);

    // The first event gets no confirm for now, so the others wait for room in the window.
    proxy.stall(Direction::ToClient);
    world.sql(&format!(
        "select outbox_append('{queue}', '1');
        select outbox_append('{queue}', '2', 'key', expires_in => '{LIFE:?}');
        select outbox_append('{queue}', '3', 'key');
        select outbox_append('{queue}', '4', expires_in => '1 hour')"
    ));
    wait_until("the first event has arrived", DEADLINE, || world.arrivals(&queue).pop());
    std::thread::sleep(LIFE);
    proxy.heal();

    world.wait_for_published_by(&relay, 4);
    assert_eq!(world.row(3).status, "EXPIRED");
    let mut messages = world.broker.drain_ready(&queue);
    messages.sort_by(|a, b| a.body.cmp(&b.body));
    assert_eq!(Vec::from_iter(messages.iter().map(|message| message.text())), ["3", "4"]);
    let left = Duration::from_millis(messages[1].expiration.as_ref().unwrap().parse().unwrap());
    assert!(left + LIFE <= Duration::from_secs(3600), "{left:?}");
}
