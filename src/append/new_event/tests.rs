//! Tests which values a `NewEvent` accepts and which it rejects.

use serde_json::json;

use super::*;

#[test]
fn a_payload_can_be_given_as_text_utf8_bytes_or_json() {
    let event = |payload: NewPayload| NewEvent::new("t").payload(payload).payload_text().map(str::to_owned);
    assert_eq!(NewEvent::new("t").payload_text(), Ok("{}"));
    for payload in
        ["[1]".into(), "[1]".to_owned().into(), b"[1]".into(), b"[1]"[..].into(), json!([1]).into()]
    {
        assert_eq!(event(payload), Ok("[1]".into()));
    }
    assert_eq!(event((&json!("é")).into()), Ok("\"é\"".into()));
    assert_eq!(event(b"\xff".into()), Err("the payload is not UTF-8".into()));
}

#[test]
fn the_header_method_sets_one_header_while_the_headers_method_replaces_all() {
    let event = NewEvent::new("t").header("a", 1).header("b", "x").header("a", true);
    assert_eq!(event.headers, Some(json!({"a": true, "b": "x"})));
    assert_eq!(event.headers(json!({"c": null})).header("d", 1).headers, Some(json!({"c": null, "d": 1})));
    // Adding a header does not repair headers that are not a JSON object, so the event is still rejected.
    assert!(NewEvent::new("t").headers(json!([])).header("a", 1).check().is_err());
}

#[test]
fn an_event_stays_secret_in_any_order_of_the_setters() {
    let new = || NewEvent::new("t");
    for event in [
        new().secret().headers(json!({"a": 1})),
        new().headers(json!({"a": 1})).secret(),
        new().secret().header("a", 1).payload("x"),
        new().headers(json!([])).secret().headers(Value::Null).headers(json!({"a": 1})),
    ] {
        assert_eq!(event.headers, Some(json!({"a": 1, "x-outboxd-secret": true})));
    }
    assert!(new().secret().headers(json!([])).check().is_err());
}

#[test]
fn an_unsendable_event_is_rejected_with_an_error_that_names_the_field() {
    let new = || NewEvent::new("t");
    let long = |length: usize| "x".repeat(length);
    let day = Duration::from_secs(24 * 60 * 60);
    let cases = [
        (NewEvent::new(""), "the event type is empty"),
        (NewEvent::new(long(256)), "the event type has 256 bytes, at most 255 can be sent"),
        (new().event_id(""), "the event id is empty"),
        (new().event_id(long(256)), "the event id has 256 bytes, at most 255 can be sent"),
        (new().ordering_key(long(1025)), "the ordering key has 1025 bytes, at most 1024 can be sent"),
        (new().routing_key(long(256)), "the routing key has 256 bytes, at most 255 can be sent"),
        (new().exchange(long(201)), "the exchange has 201 bytes, at most 200 can be sent"),
        (new().exchange("a\0b"), "the exchange holds a NUL, which the database does not store in text"),
        (new().payload("a\0b"), "the payload holds a NUL, which the database does not store in text"),
        (new().headers(json!([1])), "the headers are not a JSON object"),
        (new().headers(Value::Null), "the headers are not a JSON object"),
        (new().header(long(256), 1), "a header's name is over 255 bytes long"),
        (new().header("x", vec![1; 2_000]), "headers hold 2001 values, at most 2000 can be sent"),
        (new().header("CC", 1), "header CC is not an array of routing keys"),
        (
            new().header("x", json!(["\0"])),
            "the headers hold a NUL, which the database does not store in text",
        ),
        (new().header("x", long(131_072)), "the headers take 131083 bytes, at most 129872 can be sent"),
        (new().expires_in(Duration::ZERO), "expires_in is zero"),
        (new().expires_in(day).available_in(day), "it would expire before it is available"),
        (new().expires_in(36_501 * day), "expires_in is more than 36500 days"),
        (new().available_in(Duration::MAX), "available_in is more than 36500 days"),
        (new().available_at(DateTime::<Utc>::MAX_UTC), "available_at is not within the years 1970 to 9999"),
    ];
    for (event, reason) in cases {
        assert_eq!(event.check(), Err(reason.into()));
    }
    let longest = NewEvent::new(long(255))
        .ordering_key(long(1024))
        .exchange(long(200))
        .routing_key("")
        .header(long(255), long(100_000))
        .expires_in(36_500 * day)
        .available_at(std::time::SystemTime::now());
    assert_eq!(longest.check(), Ok(()));
}

/// Headers that pass `NewEvent::check` must also pass `Message::of`, even with the longest event id and event type.
#[test]
fn the_largest_accepted_headers_fit_into_an_amqp_frame() {
    use crate::config::Settings;
    use crate::event::{Event, Headers, Payload};
    use crate::message::Message;

    let largest = |length: usize| NewEvent::new("t").header("x", "y".repeat(length));
    let length = (129_800..129_900).rev().find(|length| largest(*length).check().is_ok()).unwrap();
    assert!(length < 129_899 && largest(131_072).check().is_err());
    let routing = Settings::builder("postgres://h/d", "amqp://h").build().unwrap().routing;
    let event = Event {
        headers: Headers::Json(json!({"x": "y".repeat(length)}).to_string()),
        created_at: Some(1),
        expires_in: Some(Duration::from_secs(3600)),
        last_error: Some("unconfirmed".into()),
        ..Event::new(1, "i".repeat(255), "t".repeat(255))
    };
    assert!(Message::of(&event.into(), Payload::Stored(Vec::new()), &routing).is_ok());
}
