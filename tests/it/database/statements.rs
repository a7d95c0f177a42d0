//! Every statement of `sql/`, prepared on a real server with the types that its header declares.

#[path = "../../../src/outbox/claim/destination.rs"]
mod destination;

use outboxd::event::Event;
use outboxd::postgres::types::Type;

use super::sql_texts::{STATEMENTS, filled, numbered};
use crate::world::World;
use destination::DestinationText;

#[test]
fn the_server_prepares_every_statement_with_its_declared_parameters() {
    let mut world = World::new();
    for arguments in [&["init", "--inbox", "--print"][..], &["replay", "--print-schema"]] {
        let schema = world.outboxd(arguments).stdout;
        world.sql(&schema);
    }
    let mut refused = Vec::new();
    let (_, search) = STATEMENTS.iter().find(|(name, _)| *name == "claim::search").unwrap();
    for (name, text) in STATEMENTS {
        let text = match *name {
            // These lateral subqueries refer to a row of `search`, so they are prepared in their place there.
            "claim::head_in_table" | "claim::head_in_span" => &search.replace("{head}", text),
            _ => *text,
        };
        let text = filled(text, name.split_once("::").unwrap().0, &[]).text;
        // The server prepares one command at a time.
        let commands = if text.starts_with("do ") { vec![&*text] } else { text.split(";\n").collect() };
        for command in commands {
            let (sql, parameters) = numbered(command);
            let mut types = Vec::new();
            for (_, kind) in parameters {
                let oid = world.client.query_one("select $1::text::regtype::oid", &[&kind]).unwrap().get(0);
                types.push(Type::from_oid(oid).unwrap());
            }
            match world.client.prepare_typed(&sql, &types) {
                Ok(prepared) => assert_eq!(prepared.params(), types, "{name}"),
                Err(error) => refused.push(format!("{name}: {}", error.as_db_error().unwrap())),
            }
        }
    }
    assert!(STATEMENTS.len() > 100);
    assert!(refused.is_empty(), "a new placeholder needs a sample in sql_texts.rs: {refused:#?}");
}

/// If the two texts differed, claims would take paused events over and over, or leave out events that may be sent.
#[test]
fn the_server_and_the_relay_build_the_same_text_for_a_destination() {
    let mut world = World::new();
    let long = format!("{}.7", "é".repeat(300));
    let keys = [
        "",
        " ",
        "billing",
        "billing-2",
        "7",
        ".",
        ".7",
        "7.a",
        "order.",
        "order.17",
        "order..17",
        "eu.order.17.paid.3",
        "order.a7f.x",
        "order.paid",
        "заказ.17",
        "order.٧",
        "a\n.b.1",
        "a\\.%_.1",
        &long,
    ];
    let keys = || keys.map(Some).into_iter().chain([None]);
    let sql = format!(
        "select {} from (select 'order.paid' as event_type, $1::text, $2::text, $3::text) as row (event_type, exchange, routing_key, ordering_key)",
        filled("{destination}", "claim", &[]).text
    );
    let statement = world.client.prepare(&sql).unwrap();
    // A claim fetches at most 256 characters of each text.
    let fetched = |text: Option<&str>| text.map(|text| text.chars().take(256).collect());
    for exchange in [None, Some(""), Some("shop.1")] {
        for (routing_key, ordering_key) in keys().flat_map(|first| keys().map(move |second| (first, second)))
        {
            let in_sql: String =
                world.client.query_one(&statement, &[&exchange, &routing_key, &ordering_key]).unwrap().get(0);
            let event = Event {
                exchange: fetched(exchange),
                routing_key: fetched(routing_key),
                ordering_key: fetched(ordering_key),
                ..Event::new(1, "01", "order.paid")
            };
            let in_rust = DestinationText::of(&event);
            assert_eq!(in_rust.whole(), in_sql, "{event:?}");
            assert_eq!(in_rust.has_own_routing_key, routing_key.is_some_and(|key| !key.is_empty()));
        }
    }
}
