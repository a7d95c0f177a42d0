//! Every statement of `sql/`, prepared on a real server with the types that its header declares.

#[path = "../../../src/outbox/claim/destination.rs"]
mod destination;

use outboxd::event::Event;
use outboxd::postgres::types::Type;

use crate::world::World;
use destination::DestinationText;

type Texts = &'static [(&'static str, &'static str)];

const STATEMENTS: Texts = include!(concat!(env!("OUT_DIR"), "/statements.rs"));
const PARTS: Texts = include!(concat!(env!("OUT_DIR"), "/parts.rs"));

/// A sample for each placeholder that the code fills in. `topic::name` stands for that statement. A key may begin with
/// `topic.`, and then holds for that topic only.
const SAMPLES: Texts = &[
    ("adopt.pending", "true"),
    ("adopt.values", "status"),
    ("among", "{among_due}"),
    ("append", "outbox_append"),
    ("applies", "{retryable} and {published_within}"),
    ("behind", "sequence::behind"),
    ("beyond", ">"),
    ("channel", "outboxd"),
    ("claim_max_idle_ms", "1"),
    ("claimed", "select from event_outbox where {found}"),
    ("column", "payload"),
    ("condition", "n > 0"),
    ("created_at_rounding", "0.5"),
    ("default", "'NEW'"),
    ("direction", "asc"),
    ("ends", "{recent}"),
    ("few_events", "64"),
    ("first", "1 as n"),
    ("function", "outbox_lock_keys"),
    ("head", "claim::head_in_table"),
    ("holding", "'WAITING'"),
    ("id_bytes", "8"),
    ("index", "event_outbox_keys"),
    ("init.statement", "select"),
    ("inner", "$inner$"),
    ("is_paused", "{paused} and {due_unless_paused}"),
    ("is_wanted", "{in_range}"),
    ("last", "max"),
    ("last_error_max", "100"),
    ("last_retried_at_rounding", "0.5"),
    ("lock", "claim::newest"),
    ("loose_ids", "true"),
    ("milliseconds", "1"),
    ("name", "prepared"),
    ("outer", "$outer$"),
    ("over_max_age", "false"),
    ("payload_text", "payload"),
    ("payload_type", "text"),
    ("policies", "id > 0"),
    ("replays", "event_outbox_replays"),
    ("schema", "app"),
    ("second", "2"),
    ("sequence", "event_outbox_id_seq"),
    ("session.statement", "select"),
    ("settle.ids", "array[1]"),
    ("span", "claim::span_by_id"),
    ("source.assigned_columns", "fail_count"),
    ("source.available_at", "available_at"),
    ("source.batch", "'[]'"),
    ("source.batch_bytes", "1"),
    ("source.concurrently", ""),
    ("source.created_at", "created_at"),
    ("source.done", "fail_count = 1"),
    ("source.even_if_not_due", "true"),
    ("source.event_id", "event_id"),
    ("source.event_id_max", "26"),
    ("source.event_type", "event_type"),
    ("source.event_type_type", "text"),
    ("source.exchange", "exchange"),
    ("source.expired_at", "expired_at"),
    ("source.expression", "true"),
    ("source.has_event_ids", "true"),
    ("source.headers", "headers"),
    ("source.id_seed", "'seed'"),
    ("source.index_columns", "id"),
    ("source.mark", "{update_valid}"),
    ("source.may_have_triggers", "true"),
    ("source.order_by", "id"),
    ("source.ordering_key", "ordering_key"),
    ("source.outbox_takes_bytes", "false"),
    ("source.own_name", "app"),
    ("source.payload", "payload"),
    ("source.pending", "true"),
    ("source.reversed", "id desc"),
    ("source.routing_key", "routing_key"),
    ("source.row_lock", "for update"),
    ("source.row_name", "id"),
    ("source.schemas", "'app'"),
    ("source.source", "event_outbox"),
    ("source.source_oid", "1"),
    ("source.template", "'%I'"),
    ("source.violated", "null"),
    ("source.with_assigned", "1 as fail_count"),
    ("source.with_generated", "fail_count"),
    ("source.written_at", "created_at"),
    ("span_key", "ordering_key"),
    ("statement", "claim::span_by_id"),
    ("statuses", "'DEAD'"),
    ("table", "event_outbox"),
    ("table_name", "'event_outbox'"),
    ("tables", "source::tables"),
    ("time_zone", "default"),
    ("type", "text"),
    ("value", "'x'"),
];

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
        // The statements of survey.sql have the placeholders of source.sql.
        let text = filled(text, &name.split_once("::").unwrap().0.replace("survey", "source"));
        // The server prepares one command at a time.
        let commands = if text.starts_with("do ") { vec![&*text] } else { text.split(";\n").collect() };
        for command in commands {
            let (mut sql, mut types) = (String::new(), Vec::new());
            for (place, piece) in command.split('\0').enumerate() {
                if place % 2 == 0 {
                    sql += piece;
                    continue;
                }
                let kind = piece.split_once(' ').unwrap().1;
                let oid = world.client.query_one("select $1::text::regtype::oid", &[&kind]).unwrap().get(0);
                types.push(Type::from_oid(oid).unwrap());
                sql += &format!("${}", types.len());
            }
            match world.client.prepare_typed(&sql, &types) {
                Ok(prepared) => assert_eq!(prepared.params(), types, "{name}"),
                Err(error) => refused.push(format!("{name}: {}", error.as_db_error().unwrap())),
            }
        }
    }
    assert!(STATEMENTS.len() > 100);
    assert!(refused.is_empty(), "a new placeholder needs a sample in {}: {refused:#?}", file!());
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
        filled("{destination}", "claim")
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

fn filled(text: &str, topic: &str) -> String {
    let find = |texts: Texts, name: &str| texts.iter().find(|it| it.0 == name).map(|it| it.1);
    let Some((before, after)) = text.split_once('{') else { return text.into() };
    let (placeholder, rest) = after.split_once('}').unwrap_or_default();
    let (name, column) = placeholder.split_once(' ').unwrap_or((placeholder, ""));
    match find(SAMPLES, &format!("{topic}.{name}")).or(find(PARTS, name)).or(find(SAMPLES, name)) {
        Some(value) => {
            let value = find(STATEMENTS, value).unwrap_or(value).replace("{column}", column);
            [before, &filled(&value, topic), &filled(rest, topic)].concat()
        }
        None => [before, "{", &filled(after, topic)].concat(),
    }
}
