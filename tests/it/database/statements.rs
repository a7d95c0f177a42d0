//! Every statement of `sql/`, prepared on a real server with the types that its header declares.

#[path = "../../../src/outbox/claim/destination.rs"]
mod destination;

use std::collections::BTreeSet;

use outboxd::event::Event;
use outboxd::testing::sql::{Facts, Form, numbered};

use super::sql_texts::{beside_locking_forms, filled, samples};
use crate::world::World;
use destination::DestinationText;

/// This text stands for the name of the outbox or of a source.
const TABLE: &str = "<table>";

/// Returns the name and the text of each statement, in which only [`TABLE`] remains to be replaced.
fn texts() -> impl Iterator<Item = (String, String)> {
    let tables = [("table", TABLE), ("source", TABLE)];
    let mut texts = Vec::from_iter(beside_locking_forms().map(|name| (name.into(), filled(name, &tables))));
    for form in Form::locking().iter().flat_map(Form::with_choices).filter(|form| form.is_in_sample) {
        let text = form.text(&[&Facts::of_samples(&tables), &samples("claim")]).unwrap();
        texts.push((form.description().into(), text.sql));
    }
    assert!(texts.len() > 100);
    texts.into_iter()
}

/// Returns the word before each occurrence of `mark`, unless the word begins with our prefix.
fn plain_names_before<'a>(text: &'a str, mark: &str) -> BTreeSet<&'a str> {
    let ends_word = |c: char| !c.is_alphabetic() && c != '_';
    let words = text.match_indices(mark).filter_map(|(at, _)| text[..at].rsplit(ends_word).next());
    words.filter(|word| !word.is_empty() && !word.starts_with("outboxd_")).collect()
}

/// Prepares a statement for this table, and returns the server's error.
fn refusal(world: &mut World, text: &str, table: &str) -> Option<String> {
    let text = text.replace(TABLE, table);
    // The server prepares one command at a time.
    let commands = if text.starts_with("do ") { vec![&*text] } else { text.split(";\n").collect() };
    for command in commands {
        let (sql, parameters) = numbered(command);
        let types = Vec::from_iter(parameters.into_iter().map(|(_, kind)| kind));
        match world.client.prepare_typed(&sql, &types) {
            Ok(prepared) => assert_eq!(prepared.params(), types, "{sql}"),
            Err(error) => return Some(error.as_db_error().unwrap().to_string()),
        }
    }
    None
}

#[test]
fn the_server_prepares_every_statement_with_its_declared_parameters() {
    let mut world = World::new();
    for arguments in [&["init", "--inbox", "--print"][..], &["replay", "--print-schema"]] {
        let schema = world.outboxd(arguments).stdout;
        world.sql(&schema);
    }
    let mut refused = Vec::new();
    for (name, text) in texts() {
        refused.extend(refusal(&mut world, &text, "event_outbox").map(|error| format!("{name}: {error}")));
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

#[test]
fn no_with_query_can_hide_a_table_of_the_user() {
    let mut hiding = Vec::new();
    for (name, text) in texts().filter(|(_, text)| text.contains(TABLE)) {
        for mark in [" as (", " as materialized (", " as not materialized ("] {
            let mut queries = plain_names_before(&text, mark);
            queries.retain(|query| !text.contains(&format!("window {query} ")));
            hiding.extend(queries.iter().map(|query| format!("{name}: {query}")));
        }
    }
    assert!(hiding.is_empty(), "these names must begin with outboxd_: {hiding:?}");
}

#[test]
fn a_table_may_have_the_name_of_any_alias_in_a_statement() {
    let (mut world, mut refused) = (World::new(), Vec::new());
    for (name, text) in texts().filter(|(_, text)| text.contains(TABLE)) {
        for alias in plain_names_before(&text, ".").into_iter().filter(|it| !it.starts_with("pg_")) {
            let table = format!("\"{alias}\"");
            world.sql(&format!("create table if not exists {table} (like event_outbox)"));
            refused.extend(
                refusal(&mut world, &text, &table).map(|error| format!("{name} on {table}: {error}")),
            );
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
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
        filled("{destination}", &[])
    );
    let statement = world.client.prepare(&sql).unwrap();
    // A claim fetches at most 256 characters of each text.
    let fetched = |text: Option<&str>| text.map(|text| text.chars().take(256).collect());
    for exchange in [None, Some(""), Some("shop.1")] {
        for (routing_key, ordering_key) in keys().flat_map(|first| keys().map(move |second| (first, second)))
        {
            let in_sql: String =
                world.client.query_one(&statement, &[&exchange, &routing_key, &ordering_key]).unwrap().get(0);
            let mut event = Event::new(1, "01", "order.paid");
            event.exchange = fetched(exchange);
            event.routing_key = fetched(routing_key);
            event.ordering_key = fetched(ordering_key);
            let in_rust = DestinationText::of(&event);
            assert_eq!(in_rust.full(), in_sql, "{event:?}");
            assert_eq!(in_rust.has_own_routing_key, routing_key.is_some_and(|key| !key.is_empty()));
        }
    }
}
