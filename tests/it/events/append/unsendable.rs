//! The SQL function and the library reject the same events, and the relay can send every event that they accept.

use std::time::Duration;

use outboxd::error::Kind;
use outboxd::{NewEvent, append};
use serde_json::{Value, json};

use super::rows;
use crate::harness::describe;
use crate::world::World;

/// Returns JSON arrays that are nested `depth` levels deep.
fn nested(depth: usize) -> String {
    format!("{}{}", "[".repeat(depth), "]".repeat(depth))
}

#[test]
fn an_event_that_would_expire_before_it_is_due_is_rejected() {
    let mut world = World::new();
    let second = Duration::from_secs(1);
    let cases = [
        (NewEvent::new("t").expires_in(Duration::ZERO), "expires_in is zero"),
        (
            NewEvent::new("t").expires_in(second).available_in(second),
            "it would expire before it is available",
        ),
    ];
    let mut tx = world.client.transaction().unwrap();
    for (event, reason) in cases {
        let refused = append(&mut tx, &event).unwrap_err();
        assert_eq!(
            (refused.kind(), refused.to_string()),
            (Kind::Invalid, format!("event could never be sent: {reason}"))
        );
    }
    tx.commit().unwrap();
    // An absolute due time is compared with the database's clock.
    let later = std::time::SystemTime::now() + 60 * second;
    let mut tx = world.client.transaction().unwrap();
    let refused = append(&mut tx, &NewEvent::new("t").expires_in(second).available_at(later)).unwrap_err();
    assert_eq!(refused.kind(), Kind::Invalid);
    drop(tx);
    for (arguments, reason) in [
        ("expires_in => '0'", "expires_in is not positive"),
        ("expires_in => '-1 s'", "expires_in is not positive"),
        ("expires_in => '1 s', available_in => '1 s'", "it would expire before it is available"),
    ] {
        let refused = world.client.execute(&format!("select outbox_append('t', '{{}}', {arguments})"), &[]);
        assert_eq!(
            describe(&refused.unwrap_err()),
            format!("the event could never be sent: {reason} (22023)")
        );
    }
    // A due time in the past is accepted.
    let event = NewEvent::new("t").available_at(std::time::SystemTime::UNIX_EPOCH).expires_in(60 * second);
    let mut tx = world.client.transaction().unwrap();
    append(&mut tx, &event).unwrap();
    tx.commit().unwrap();
    assert_eq!(rows(&mut world.client, "available_at < clock_timestamp()"), [json!([true])]);
}

/// Returns whether both the SQL function and the library accept the event. They must agree.
fn is_accepted(world: &mut World, event_type: &str, payload: &str, headers: &Value) -> bool {
    let sql = "select outbox_append($1, $2, headers => $3::text::jsonb)";
    let by_sql = world.client.execute(sql, &[&event_type, &payload, &headers.to_string()]);
    assert!(by_sql.as_ref().err().is_none_or(|error| describe(error).ends_with("(22023)")), "{by_sql:?}");
    let by_library = NewEvent::new(event_type).payload(payload).headers(headers.clone()).check();
    assert_eq!(by_sql.is_ok(), by_library.is_ok(), "{payload} {headers}: {by_sql:?} {by_library:?}");
    by_sql.is_ok()
}

#[test]
fn bytes_that_were_cast_to_text_are_refused_unless_a_content_type_says_that_the_text_is_meant() {
    let mut world = World::new();
    let queue = world.queue();
    for (payload, content_type, expected) in [
        (r"\x7b7d", None, false),
        (r"\x7b7d", Some("application/cloudevents+json; charset=utf-8"), false),
        (r"\x089601", Some("application/x-protobuf"), false),
        (r"\x7b7d", Some("text/json"), false),
        (r"\x7b7d", Some("Text/Plain; name=a.json"), true),
        (r"\x7b is a brace", None, true),
        (r#""\\x7b7d""#, None, true),
    ] {
        let headers = json!({"x-outboxd-content-type": content_type});
        assert_eq!(is_accepted(&mut world, &queue, payload, &headers), expected, "{payload} {headers}");
    }
    world.once(&["--min-age", "0s"], 0);

    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload) values ('e', '{queue}', '{{}}'::bytea)"
    ));
    assert!(world.once(&["--min-age", "0s"], 75).stderr.contains("hexadecimal"));
    assert_eq!((world.count("DEAD"), world.arrivals(&queue).len()), (1, 3));
}

#[test]
fn a_number_that_is_sent_as_a_string_counts_as_one_towards_the_size_of_the_headers() {
    let mut world = World::new();
    let queue = world.queue();
    let mut append = |number: &str| {
        let headers =
            format!(r#"{{"a": [{}], "b": "{}"}}"#, vec![number; 1900].join(","), "x".repeat(100_000));
        world
            .client
            .execute("select outbox_append($1, '{}', headers => $2::text::jsonb)", &[&queue, &headers])
    };
    for number in ["9223372036854775808", "0.1234567890123456789", "1e-400", &"7".repeat(77)] {
        assert!(describe(&append(number).unwrap_err()).contains("takes more than"), "{number}");
    }
    for number in ["9223372036854775807", "-123456789.123456", "1e300"] {
        append(number).unwrap();
    }
    world.once(&["--min-age", "0s"], 0);
}

#[test]
fn a_misspelt_secret_mark_is_refused_but_no_other_header() {
    let mut world = World::new();
    for name in [
        "x-outboxd-secrets",
        "x-outbox-secret",
        "outboxd-secret",
        "xOutboxdSecret",
        "x-outboxd-secert",
        "x-outbxd-secret",
    ] {
        assert!(!is_accepted(&mut world, "t", "{}", &json!({name: true})), "{name}");
    }
    for name in [
        "x-outboxd-secret",
        "X_Outboxd_Secret",
        "x-client-secret-version",
        "x-outbox-delay-seconds",
        "x-outboxd-possible-duplicate",
        "x-outboxd-original-exchange",
    ] {
        assert!(is_accepted(&mut world, "t", "{}", &json!({name: "x-outbox-secret"})), "{name}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn the_sql_and_rust_append_functions_accept_only_headers_that_the_relay_can_send() {
        let long = |length: usize| "x".repeat(length);
        let many = |item: &str, count: usize| format!("[{}]", vec![item; count].join(","));
        // Each case has headers that are just within a limit, and headers that are just beyond it.
        let pairs = [
            ("a name", format!(r#"{{"{}": 1}}"#, long(255)), format!(r#"{{"{}": 1}}"#, long(256))),
            (
                "a name further down",
                format!(r#"{{"a": [{{"b": {{"{}": 1}}}}]}}"#, "é".repeat(127)),
                format!(r#"{{"a": [{{"b": {{"{}": 1}}}}]}}"#, "é".repeat(128)),
            ),
            ("depth", format!(r#"{{"a": {}}}"#, nested(126)), format!(r#"{{"a": {}}}"#, nested(127))),
            (
                "a text",
                format!(r#"{{"a": "{}"}}"#, long(129_861)),
                format!(r#"{{"a": "{}"}}"#, long(129_862)),
            ),
            (
                "values",
                format!(r#"{{"a": {}}}"#, many(r#"{"b":1e300,"c":[-1.5]}"#, 499)),
                format!(r#"{{"a": {}}}"#, many(r#"{"b":1e300,"c":[-1.5]}"#, 500)),
            ),
            (
                "everything together",
                format!(r#"{{"a": [null,true,-1.5,{{"bé":"{}"}}]}}"#, long(129_835)),
                format!(r#"{{"a": [null,true,-1.5,{{"bé":"{}"}}]}}"#, long(129_836)),
            ),
            ("CC", r#"{"CC": ["a", ""]}"#.into(), r#"{"CC": "a"}"#.into()),
            ("CC's types", r#"{"CC": []}"#.into(), r#"{"CC": ["a", 1]}"#.into()),
            (
                "BCC's lengths",
                format!(r#"{{"BCC": ["{}"]}}"#, long(255)),
                format!(r#"{{"BCC": ["{}"]}}"#, long(256)),
            ),
            ("a large number", r#"{"a": -1.7e308}"#.into(), r#"{"a": 1e400}"#.into()),
        ];
        let mut world = World::new();
        let queue = world.queue();
        let mut written = 0;
        for (what, within, beyond) in pairs {
            let mut tx = world.client.transaction().unwrap();
            let sql = "select outbox_append($1, '{}', headers => $2::text::jsonb)";
            tx.execute(sql, &[&queue, &within])
                .unwrap_or_else(|error| panic!("{what}: {}", describe(&error)));
            let headers: Value = serde_json::from_str(&within).unwrap();
            append(&mut tx, &NewEvent::new(&queue).headers(headers))
                .unwrap_or_else(|error| panic!("{what}: {error}"));
            written += 2;
            tx.commit().unwrap();
            let refused = world.client.execute(sql, &[&queue, &beyond]);
            let refused = refused.expect_err(what);
            assert!(
                describe(&refused).starts_with("the event could never be sent: header"),
                "{}",
                describe(&refused)
            );
            // A number that `serde_json` cannot represent never reaches the library.
            if let Ok(headers) = serde_json::from_str::<Value>(&beyond) {
                assert!(NewEvent::new(&queue).headers(headers).check().is_err(), "{what}");
            }
        }
        assert_eq!(rows(&mut world.client, "id").len(), written);
        world.once(&["--min-age", "0s"], 0);
        let left = rows(&mut world.client, "case when status <> 'PUBLISHED' then last_error end");
        let left: Vec<_> = left.into_iter().filter(|it| *it != json!([null])).collect();
        assert!(left.is_empty(), "{left:?}");
        // Events with a CC header arrive only once, because no queue has the names in that header.
        assert_eq!(world.arrivals(&queue).len(), written);
    }
}
