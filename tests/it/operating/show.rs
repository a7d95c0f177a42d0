//! `outboxd show`: everything about one event, and why it is or is not due.

use serde_json::{Value, json};

use super::{
    DEAD, EXPIRED, FAILED, PUBLISHED, SCHEDULED, WAITING, contents, ends, json, says, sending, write,
    write_keyed,
};
use crate::world::World;

/// Returns the event's state in `show`, and asserts that the explanation contains `part`.
fn state(world: &World, id: i64, part: &str) -> String {
    let id = id.to_string();
    let document = json(world, &["show", &id]);
    let why = document["due"]["why"].as_str().unwrap().to_owned();
    assert!(why.contains(part), "{part:?} in {why:?}");
    document["due"]["state"].as_str().unwrap().to_owned()
}

#[test]
fn show_explains_why_an_event_is_or_is_not_due() {
    let mut world = World::new();
    let cases = [
        (WAITING, "due", "late: it has been due for"),
        (("created_at", "now() - interval '31 seconds'"), "due", "due now"),
        (("created_at", "now()"), "young", "younger than min_age, due at 2"),
        (FAILED, "backing_off", "waiting to be retried after a failed attempt, due at 2"),
        (SCHEDULED, "scheduled", "its available_at is in the future, due at 2"),
        (("available_at", "'infinity'"), "scheduled", "due at infinity"),
        (DEAD, "dead", "outboxd retry --id"),
        (PUBLISHED, "finished", "finished: PUBLISHED"),
        (EXPIRED, "finished", "finished: EXPIRED"),
        (("expired_at, available_at", "now(), now() + interval '1 hour'"), "ending", "will mark it EXPIRED"),
        (("status, fail_count", "'FAILED', 3"), "ending", "will mark it DEAD"),
    ];
    let before: Vec<i64> = cases.iter().map(|(kind, ..)| write(&mut world, *kind)).collect();
    let contents_before = contents(&mut world);
    for (id, (_, expected, part)) in before.iter().zip(cases) {
        assert_eq!(state(&world, *id, part), expected);
    }
    let old = before[0].to_string();
    let document = json(&world, &["show", &old, "--max-age", "10m"]);
    assert_eq!(document["due"]["state"], "ending", "{document}");
    assert_eq!(contents(&mut world), contents_before);
}

#[test]
fn show_reports_a_locked_event_as_being_sent() {
    let mut world = World::new();
    let (head, follower) = (write_keyed(&mut world, "k", WAITING), write_keyed(&mut world, "k", WAITING));
    assert_eq!(state(&world, follower, "late"), "due");
    let relay = sending(&world, head);
    assert_eq!(state(&world, head, "locked by another session"), "sending");
    assert_eq!(state(&world, follower, &format!("(row {head}, WAITING); that event is locked")), "held_back");
    drop(relay);
}

#[test]
fn show_names_the_event_that_holds_a_later_one_back() {
    let mut world = World::new();
    for (key, head, part) in [
        ("a", DEAD, "DEAD); that event is dead and blocks all later events with its ordering key"),
        ("b", FAILED, "FAILED); that event is not due: waiting to be retried"),
        ("c", SCHEDULED, "WAITING); that event is not due: its available_at is in the future"),
        ("d", ("created_at", "now()"), "WAITING); that event is not due: younger than min_age"),
    ] {
        write_keyed(&mut world, key, PUBLISHED);
        let head = write_keyed(&mut world, key, head);
        let follower = write_keyed(&mut world, key, WAITING);
        assert_eq!(
            state(
                &world,
                follower,
                &format!("held back by an earlier event with the same ordering key (row {head}, {part}")
            ),
            "held_back"
        );
    }
    let free = write_keyed(&mut world, "e", WAITING);
    assert_eq!(state(&world, free, "late"), "due");
}

#[test]
fn show_prints_all_columns_except_that_the_payload_needs_the_payload_flag() {
    let mut world = World::new();
    let columns = "ordering_key, headers, exchange, routing_key, created_at, expired_at, status, fail_count, last_error";
    let values = "'order-7', '{\"trace\": [1, true]}', 'own', 'key.7', '2024-02-03 04:05:06+00', 'infinity', 'DEAD', 3, 'why'";
    let payload = "\"hidden-payload é\"";
    let id = world.insert_with("order.paid", payload, columns, values);
    let event_id = world.row(id).event_id;
    let document = json(&world, &["show", &event_id]);
    for (name, expected) in [
        ("id", json!(id)),
        ("event_id", json!(event_id)),
        ("event_type", json!("order.paid")),
        ("ordering_key", json!("order-7")),
        ("status", json!("DEAD")),
        ("fail_count", json!(3)),
        ("last_error", json!("why")),
        ("created_at", json!("2024-02-03T04:05:06.000Z")),
        ("expired_at", json!("infinity")),
        ("available_at", Value::Null),
        ("published_at", Value::Null),
        ("last_retried_at", Value::Null),
        ("headers", json!({"trace": [1, true]})),
        ("exchange", json!("own")),
        ("routing_key", json!("key.7")),
        ("payload_bytes", json!(payload.len())),
        ("route", json!({"exchange": "own", "routing_key": "key.7", "mandatory": true})),
    ] {
        assert_eq!(document[name], expected, "{name}");
    }
    let text = says(&world, &["show", &id.to_string()]);
    for part in ["order-7", "{\"trace\": [1, true]}", "19 bytes", "exchange \"own\", routing key \"key.7\""] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!format!("{text}{document}").contains("hidden-payload"));
    assert!(says(&world, &["show", &id.to_string(), "--payload"]).ends_with(&format!("\n{payload}\n")));
    assert_eq!(json(&world, &["show", &event_id, "--payload"])["payload"], payload);
}

#[test]
fn show_prints_the_configured_route_or_why_the_event_cannot_be_routed() {
    let mut world = World::new();
    world.configure(
        "[[route]]\nevent_type = \"order.*\"\nexchange = \"orders\"\nrouting_key = \"{event_type}.{ordering_key}\"\nunroutable = \"accept\"",
    );
    let keyed = world.insert_with("order.paid", "{}", "ordering_key", "'7'");
    let keyless = world.insert_with("order.paid", "{}", "created_at", "now()");
    let odd = world.insert_with("x", "{}", "headers", "'[]'");
    let config = world.config_path().to_owned();
    let route = |id: i64| json(&world, &["show", &id.to_string(), "--config", &config])["route"].clone();
    assert_eq!(
        route(keyed),
        json!({"exchange": "orders", "routing_key": "order.paid.7", "mandatory": false})
    );
    assert!(route(keyless)["error"].as_str().unwrap().contains("needs {ordering_key}"));
    assert!(route(odd)["error"].as_str().unwrap().contains("not a JSON object"));
}

#[test]
fn show_exits_with_66_for_an_unknown_event() {
    let world = World::new();
    for id in ["4711", "01JD0000000000000000000000", "99999999999999999999"] {
        let missing = ends(&world, 66, &["show", id]);
        assert!(missing.stderr.contains(&format!("there is no event {id} in event_outbox")), "{missing:?}");
        assert_eq!(missing.stdout, "");
    }
}

#[test]
fn show_prints_a_payload_in_base64_only_if_it_is_not_utf8() {
    let mut world = World::new();
    world.sql(
        r"alter table event_outbox alter payload type bytea using convert_to(payload, 'UTF8');
        insert into event_outbox (event_id, event_type, payload) values ('binary', 't', '\xff00fe'), ('text', 't', 'abc')",
    );
    world.configure("[[route]]\nevent_type = 't'\nexchange = ''\nheaders = { origin = 'shop' }");
    for (id, expected) in [("binary", json!([null, "/wD+"])), ("text", json!(["abc", null]))] {
        let shown = json(&world, &["show", id, "--payload", "--config", world.config_path()]);
        assert_eq!(json!([shown["payload"], shown["payload_base64"]]), expected);
        assert_eq!(json!([shown["message"]["body"], shown["message"]["body_base64"]]), expected);
    }
    assert!(says(&world, &["show", "binary", "--payload"]).ends_with("\npayload_base64   /wD+\n"));
    assert!(!says(&world, &["show", "binary", "--config", world.config_path()]).contains("/wD+"));
}

#[test]
fn show_prints_the_size_of_a_message_without_the_payload_flag() {
    let mut world = World::new();
    world.insert("t", "[1]");
    world.configure("[[route]]\nevent_type = 't'\nexchange = ''\nheaders = { origin = 'shop' }");
    let shown = json(&world, &["show", "1", "--config", world.config_path()]);
    assert_eq!(json!([shown["message"]["body_bytes"], shown["message"]["body"]]), json!([3, null]));
}
