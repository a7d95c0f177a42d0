//! A route's `headers` and `body`, and the advice of `docs/consumers.md` and `docs/frameworks.md`. `make interop` tries them on
//! real frameworks.

mod queue;
#[allow(dead_code, reason = "`make interop` uses the rest of this file")]
#[path = "../../../interop/recipes.rs"]
pub mod recipes;

use std::fs;

use outboxd::Settings;
use outboxd::relay::Stage1;
use postgres::SimpleQueryMessage;
use serde_json::{Value, json};

use crate::harness::{AmqpValue, Servers, manual};
use crate::world::{DEADLINE, World, outboxd_on};

const ID: &str = "01ARZ3NDEKTSV4RRFFQ69G5FAV";

const OPTIONS: &str = r#"
body = '{"key": "{ordering_key}", "at": "{created_at}", "data": [{payload}, {}]}'
[route.headers]
ids = ["{event_uuid}"]
key = "{ordering_key}"
own = "the route's"
source = "https://shop.example"
retries = 0x10
x-outboxd-correlation-id = "{event_id}"
"#;

fn route(queue: &str, options: &str) -> String {
    format!("[[route]]\nevent_type = '*'\nexchange = ''\nrouting_key = '{queue}'\n{options}")
}

fn printed(world: &World, command: &[&str], code: i32) -> String {
    let output = world.outboxd(&[command, &["--config", world.config_path()]].concat());
    assert_eq!(output.code, Some(code), "{output:?}");
    output.stdout + &output.stderr
}

#[test]
fn a_route_gives_the_same_message_in_the_relay_in_stage_1_in_replay_and_in_show() {
    let mut world = World::new();
    let (queue, key) = (world.queue(), "\", \"x\": \"{payload}\\\n");
    let routes = route(&queue, OPTIONS);
    world.configure(&routes);
    let insert = r#"insert into event_outbox (event_id, event_type, payload, ordering_key, headers, created_at)
        values ($1, 't', '"{event_id}"', $2, '{"own": true}', '2020-01-02 03:04:05.2509+01')"#;
    world.client.execute(insert, &[&ID, &key]).unwrap();
    let body = json!({ "key": key, "at": "2020-01-02T02:04:05.250Z", "data": ["{event_id}", {}] });
    let arrives = |world: &World| {
        let message = world.broker.drain(&queue, 1, DEADLINE).remove(0);
        let text = |text: &str| AmqpValue::LongString(text.into());
        assert_eq!(message.text().parse::<Value>().unwrap(), body);
        assert_eq!(message.correlation_id.as_deref(), Some(ID));
        let ids = AmqpValue::FieldArray(vec![text("01563e3a-b5d3-d676-4c61-efb99302bd5b")]);
        let expected = [ids, text(key), AmqpValue::Boolean(true), AmqpValue::LongLongInt(16)];
        assert_eq!(["ids", "key", "own", "retries"].map(|it| message.headers[it].clone()), expected);
    };

    printed(&world, &["check"], 0);
    let shown: Value = printed(&world, &["show", ID, "--json", "--payload"], 0).parse().unwrap();
    assert_eq!(shown["message"]["body"].as_str().unwrap().parse::<Value>().unwrap(), body);
    let shown = printed(&world, &["show", ID], 0);
    assert!(shown.contains("01563e3a") && !shown.contains("{event_id}"), "{shown}");

    world.once(&[], 0);
    arrives(&world);
    printed(&world, &["replay", "--to", &queue, "--type", "t"], 0);
    arrives(&world);

    world.sql("delete from event_outbox");
    world.client.execute(insert, &[&ID, &key]).unwrap();
    let stage1 = Stage1::start_with(world.builder().toml(&routes).unwrap().build().unwrap()).unwrap();
    stage1.publish_now(&[ID], DEADLINE);
    arrives(&world);
}

#[test]
fn an_event_that_does_not_fit_its_route_is_refused_and_others_are_sent() {
    let mut world = World::new();
    let queue = world.queue();
    world.configure(&format!("payload_max = '1KiB'\n{}", route(&queue, OPTIONS)));
    let cases = [
        (r#"1], "admin": [true"#, "'a'", "not valid JSON"),
        ("", "'b'", "not valid JSON"),
        ("{} {}", "'c'", "not valid JSON"),
        (&"1".repeat(1000), "'d'", "payload_max is 1024"),
        ("{}", "null", "needs {ordering_key}"),
        ("{}", "repeat('k', 300)", "over 255 bytes"),
    ];
    let mut insert = |payload, key| {
        world.insert_with("t", payload, "created_at, ordering_key", &format!("'2020-01-01', {key}"))
    };
    let refused = cases.map(|(payload, key, why)| (insert(payload, key), why));
    let good = insert("null", "'e'");
    assert!(printed(&world, &["check"], 0).contains("have no ordering key"));
    let planned = printed(&world, &["once", "--dry-run"], 0);
    for (_, why) in refused {
        assert!(planned.contains(why), "{why}");
    }
    for (id, why) in [refused[0], refused[3]] {
        assert!(printed(&world, &["show", &id.to_string()], 0).contains(why), "{why}");
    }
    world.once(&[], 75);
    for (row, why) in refused.map(|(id, why)| (world.row(id), why)) {
        assert!(row.status == "FAILED" && row.last_error.as_ref().unwrap().contains(why), "{row:?}");
    }
    assert_eq!(world.arrivals(&queue), [world.row(good).event_id]);
}

#[test]
fn a_routing_key_can_hold_the_event_id() {
    let mut world = World::new();
    let id = world.insert_with("t", "{}", "status", "'WAITING'");
    let queue = format!("to.{}", world.row(id).event_id);
    world.broker.declare_queue(&queue, &[]);
    world.configure(&route("to.{event_id}", ""));
    assert!(printed(&world, &["check"], 0).contains("to.{event_id}"));
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn an_invalid_route_header_or_body_is_a_configuration_error() {
    let world = World::new();
    let cases = [
        ("headers = { a = '{eventid}' }", "unknown placeholder {eventid}"),
        ("headers = { x-outboxd-priority = 'high' }", "from 0 to 255"),
        ("headers = { a = nan }", "headers of route 1"),
        ("body = '[{paylod}]'", "unknown placeholder {paylod}"),
        ("body = '[{event_type}]'", "within quotes"),
    ];
    for (option, why) in cases {
        world.configure(&route("q", option));
        let error = printed(&world, &["once"], 78);
        assert!(error.contains(why) && error.contains("line 5"), "{error}");
    }
}

#[test]
fn every_toml_example_with_routes_or_sources_is_a_valid_configuration() {
    let pages = [
        include_str!("../../../../docs/secrets.md"),
        include_str!("../../../../docs/frameworks.md"),
        include_str!("../../../../docs/routes.md"),
        include_str!("../../../../docs/sources.md"),
    ];
    for block in pages.iter().flat_map(|page| manual::blocks(page, "toml")) {
        let builder = Settings::builder("postgres://h/d", "amqp://h");
        builder.toml(block).unwrap().build().unwrap();
    }
}

#[test]
fn the_consumers_of_make_interop_have_the_lines_that_their_recipes_print() {
    for (heading, path) in recipes::CONSUMERS {
        let consumer = fs::read_to_string(path).unwrap();
        let printed = &recipes::framework_blocks(heading)[1..];
        // CloudEvents is only a format, so its recipe is only a route.
        assert!(!printed.is_empty() || heading == "CloudEvents", "{heading} has no lines for its consumer");
        for block in printed {
            let indented = String::from_iter(block.split_inclusive('\n').flat_map(|line| ["    ", line]));
            assert!(consumer.contains(block) || consumer.contains(&indented), "{path} lacks:\n{block}");
        }
    }
}

#[test]
fn the_printed_inbox_transaction_inserts_a_row_only_for_the_first_delivery() {
    let database = Servers::shared().database();
    assert_eq!(outboxd_on(&database.url, &["init", "--inbox"]).code, Some(0));
    let mut client = database.connect();
    let transaction = recipes::code_blocks("Handle each event once")[0];
    let mut deliver = || {
        let answers = client.simple_query(transaction).unwrap();
        let row_counts = answers.iter().map(|answer| match answer {
            SimpleQueryMessage::CommandComplete(rows) => *rows,
            _ => 0,
        });
        row_counts.sum::<u64>()
    };
    assert_eq!([deliver(), deliver()], [1, 0]);
}
