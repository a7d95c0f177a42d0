//! An append rejects an event that the relay could never send, and writes no row.

use outboxd::error::Kind;
use outboxd::{NewEvent, append, append_all};
use serde_json::json;

use super::rows;
use crate::harness::describe;
use crate::world::World;

fn long(length: usize) -> String {
    "x".repeat(length)
}

#[test]
fn the_library_rejects_an_invalid_event_without_aborting_the_transaction() {
    let mut world = World::new();
    let new = || NewEvent::new("t");
    let cases = [
        (NewEvent::new(""), "the event type is empty"),
        (NewEvent::new(long(256)), "the event type has 256 bytes, at most 255 can be sent"),
        (new().event_id(""), "the event id is empty"),
        (new().ordering_key(long(1025)), "the ordering key has 1025 bytes, at most 1024 can be sent"),
        (new().routing_key(long(256)), "the routing key has 256 bytes, at most 255 can be sent"),
        (new().exchange(long(201)), "the exchange has 201 bytes, at most 200 can be sent"),
        (new().headers(json!([1])), "the headers are not a JSON object"),
        (new().header(long(256), 1), "a header's name is over 255 bytes long"),
        (new().payload(b"\xff"), "the payload is not UTF-8"),
        (new().payload("\0"), "the payload holds a NUL, which the database does not store in text"),
    ];
    let mut tx = world.client.transaction().unwrap();
    for (event, reason) in cases {
        let refused = append(&mut tx, &event).unwrap_err();
        assert_eq!(refused.to_string(), format!("event could never be sent: {reason}"));
        assert_eq!(refused.kind(), Kind::Invalid);
        // One invalid event keeps the whole batch from being written.
        let refused = append_all(&mut tx, &[new(), event]).unwrap_err();
        assert_eq!(refused.to_string(), format!("event 1 could never be sent: {reason}"));
    }
    // The transaction is still usable.
    let id = append(&mut tx, &new()).unwrap();
    tx.commit().unwrap();
    assert_eq!(rows(&mut world.client, "event_id"), [json!([id])]);
}

#[test]
fn outbox_append_rejects_an_invalid_argument_and_names_it() {
    let mut world = World::new();
    let cases = [
        ("'', '{}'", "event_type is empty"),
        ("null, '{}'", "event_type is empty"),
        ("repeat('x', 256), '{}'", "event_type has more than 255 bytes"),
        ("repeat('é', 128), '{}'", "event_type has more than 255 bytes"),
        ("'t', null", "payload is null"),
        ("'t', '{}', ordering_key => repeat('x', 1025)", "ordering_key has more than 1024 bytes"),
        ("'t', '{}', headers => '[1]'", "headers is not an object"),
        (
            "'t', '{}', headers => (repeat('{\"a\":', 128) || 1 || repeat('}', 128))::jsonb",
            "headers is nested more than 127 levels deep",
        ),
        (
            "'t', '{}', headers => jsonb_build_object('a', repeat('x', 130000))",
            "headers takes more than 129872 bytes in a message",
        ),
        ("'t', '{}', headers => '{\"a\": 1e309}'", "headers has a number beyond the range of a 64-bit float"),
        ("'t', '{}', headers => 'null'", "headers is not an object"),
        (
            "'t', '{}', headers => jsonb_build_object(repeat('x', 256), 1)",
            "headers has a name of more than 255 bytes",
        ),
        ("'t', '{}', exchange => repeat('x', 201)", "exchange has more than 200 bytes"),
        ("'t', '{}', routing_key => repeat('x', 256)", "routing_key has more than 255 bytes"),
        // Go's drivers pass a Duration as its nanoseconds, which PostgreSQL reads as seconds.
        ("'t', '{}', available_in => '900000000000'", "available_in is more than 36500 days"),
        ("'t', '{}', expires_in => '900000000000'", "expires_in is more than 36500 days"),
        ("'t', '{}', event_id => ''", "event_id is empty"),
        ("'t', '{}', event_id => repeat('x', 256)", "event_id has more than 255 bytes"),
    ];
    for (arguments, reason) in cases {
        let refused = world.client.execute(&format!("select outbox_append({arguments})"), &[]).unwrap_err();
        assert_eq!(describe(&refused), format!("the event could never be sent: {reason} (22023)"));
    }
    assert_eq!(rows(&mut world.client, "id").len(), 0);
    // Values that are exactly at the limits are accepted.
    let longest = "select outbox_append(repeat('x', 255), '', repeat('k', 1024), '{}', '36500 days', '100 years', \
        exchange => repeat('e', 200), routing_key => repeat('r', 255))";
    world.client.execute(longest, &[]).unwrap();
    assert_eq!(rows(&mut world.client, "id").len(), 1);
}

#[test]
fn an_insert_that_the_table_rejects_is_reported_without_the_payload() {
    let mut world = World::new();
    let sql = "alter table event_outbox alter column payload type json using payload::json";
    world.sql(sql);
    assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox has what it lacked\n");
    let mut tx = world.client.transaction().unwrap();
    let refused = append(&mut tx, &NewEvent::new("t").payload("{secret")).unwrap_err();
    drop(tx);
    assert_eq!(refused.kind(), Kind::Invalid);
    let expected = "writing an event into event_outbox failed: a value has an invalid format for its type; see the \
        database's log for the value (SQLSTATE 22P02): the value must be valid JSON";
    assert_eq!(refused.to_string(), expected);
    let refused = world.outboxd(&["enqueue", "t", "{secret"]);
    assert_eq!((refused.code, refused.stderr), (Some(78), format!("outboxd: {expected}\n")));

    let mut tx = world.client.transaction().unwrap();
    append(&mut tx, &NewEvent::new("t").event_id("01J")).unwrap();
    let refused = append(&mut tx, &NewEvent::new("t").event_id("01J")).unwrap_err();
    assert_eq!(refused.kind(), Kind::Invalid);
    let named =
        "a row of table \"event_outbox\" violates the unique constraint \"event_outbox_event_id_key\"";
    assert!(refused.to_string().contains(named), "{refused}");
}

#[test]
fn append_advises_init_if_the_function_is_missing() {
    let mut world = World::new();
    let drop = "drop function outbox_append(text, text, text, jsonb, interval, interval, text, text, text)";
    world.sql(drop);
    let mut tx = world.client.transaction().unwrap();
    let refused = append(&mut tx, &NewEvent::new("t")).unwrap_err();
    assert_eq!(refused.kind(), Kind::Configuration);
    assert!(
        refused
            .to_string()
            .contains("to create the table or add its missing parts, run: outboxd init; add --table"),
        "{refused}"
    );
}

#[test]
fn an_error_in_a_trigger_or_function_gives_advice_and_omits_the_payload() {
    let mut world = World::new();
    let sql = "create function look() returns trigger language plpgsql as $$
            begin perform to_tsquery(new.payload || ' ' || new.payload); return new; end $$;
        create trigger look before insert on event_outbox for each row execute function look()";
    world.sql(sql);
    let refuses = |client: &mut postgres::Client| {
        let mut tx = client.transaction().unwrap();
        append(&mut tx, &NewEvent::new("t").payload("secret")).unwrap_err().to_string()
    };
    let remedy = "if a trigger on the table fails, correct that trigger; otherwise, to update the table and its append function, run: outboxd init";
    let expected = |code: &str| {
        format!(
            "writing an event into event_outbox failed: a trigger or another function failed, and the database's log \
             says why (SQLSTATE {code}): {remedy}"
        )
    };
    assert_eq!(refuses(&mut world.client), expected("42601"));
    // The error is the same if `outbox_append` itself fails.
    world.sql("drop function look cascade; alter table event_outbox drop column exchange");
    assert_eq!(refuses(&mut world.client), expected("42703"));
}
