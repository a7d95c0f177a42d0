//! Tests how events become messages, and which events are rejected.

use std::time::Duration;

use super::headers::VALUES_MAX;
use super::*;
use crate::event::{Headers, Outcome, last_error};
use crate::route::{CONTENT_TYPE, Pattern, Route, RouteTable, Template, Unroutable};

fn event() -> Event {
    Event {
        ordering_key: Some("order-7".into()),
        created_at: Some(1_700_000_000),
        ..Event::new(1, "01JD0000000000000000000000", "order.created")
    }
}

fn to(exchange: &str, key: &str, unroutable: Unroutable) -> Route {
    Route {
        exchange: exchange.into(),
        routing_key: Template::parse(key).unwrap(),
        unroutable,
        ..Route::default()
    }
}

fn routing() -> RouteTable {
    let route = |pattern: &str, route| Route { event_type: Pattern::parse(pattern).unwrap(), ..route };
    RouteTable {
        routes: vec![
            route("keyed.*", to("keys", "{ordering_key}", Unroutable::Fail)),
            route("news.*", to("news", "{event_type}", Unroutable::Accept)),
        ],
        fallback: to("", "{event_type}", Unroutable::Fail),
        payload_max: 10,
    }
}

fn encode(event: &Event, payload: Payload, routing: &RouteTable) -> Result<Message, Outcome> {
    Message::of(&event.clone().into(), payload, routing)
}

fn encoded(event: &Event) -> Result<Message, Outcome> {
    encode(event, Payload::Stored(b"{}".to_vec()), &routing())
}

fn with_headers(json: &str) -> Event {
    Event { headers: Headers::Json(json.into()), ..event() }
}

#[test]
fn an_event_without_a_route_goes_to_the_default_exchange_with_its_type_as_routing_key() {
    let message = encoded(&event()).unwrap();
    assert_eq!((message.exchange.as_str(), message.routing_key.as_str()), ("", "order.created"));
    assert_eq!(message.content_type, "application/json");
    assert_eq!(message.message_id, "01JD0000000000000000000000");
    assert_eq!(message.timestamp, Some(1_700_000_000));
    assert!(message.mandatory);
    assert!(message.headers.is_empty());
}

#[test]
fn the_exchange_and_routing_key_of_a_row_override_its_route() {
    let event = Event {
        event_type: "news.sport".into(),
        exchange: Some("own".into()),
        routing_key: Some("key".into()),
        ..event()
    };
    let message = encoded(&event).unwrap();
    assert_eq!((message.exchange.as_str(), message.routing_key.as_str()), ("own", "key"));
    assert!(!message.mandatory, "the route's unroutable setting still applies");
}

#[test]
fn a_rows_blank_routing_key_overrides_the_route_only_beside_an_exchange() {
    // Each case has the route, the row, and the message's exchange, routing key and `mandatory`.
    let cases = [
        (("news", "key"), (Some(""), Some("")), ("news", "key", false)),
        (("news", "key"), (Some(""), None), ("", "key", true)),
        (("news", "key"), (Some(""), Some("queue")), ("", "queue", true)),
        (("news", "key"), (None, Some("")), ("news", "key", false)),
        (("news", "key"), (None, Some(" \t")), ("news", "key", false)),
        (("news", "key"), (Some(" "), None), (" ", "key", true)),
        (("news", "key"), (Some("own"), Some("")), ("own", "", true)),
        (("news", ""), (None, Some("")), ("news", "", false)),
        (("news", ""), (Some("own"), Some("")), ("own", "", false)),
        (("news", ""), (Some(""), Some("")), ("news", "", false)),
        (("news", ""), (Some(""), None), ("news", "", false)),
        (("", "key"), (None, None), ("", "key", false)),
        (("", "key"), (Some(""), Some("")), ("", "key", false)),
        (("", "key"), (None, Some("")), ("", "key", false)),
        (("", "key"), (None, Some("queue")), ("", "queue", false)),
        (("", "key"), (Some(""), None), ("", "key", true)),
        (("", "key"), (Some(""), Some("queue")), ("", "queue", true)),
        (("", "key"), (Some("own"), Some("")), ("own", "", true)),
    ];
    for (route, row, (exchange, routing_key, mandatory)) in cases {
        let event = Event { exchange: row.0.map(Into::into), routing_key: row.1.map(Into::into), ..event() };
        for (unroutable, mandatory) in [(Unroutable::Accept, mandatory), (Unroutable::Fail, true)] {
            let routing = RouteTable { fallback: to(route.0, route.1, unroutable), ..routing() };
            let message = encode(&event, Payload::Stored(Vec::new()), &routing).unwrap();
            assert_eq!(
                (message.exchange.as_str(), message.routing_key.as_str(), message.mandatory),
                (exchange, routing_key, mandatory),
                "route {route:?} with {unroutable:?}, row {row:?}"
            );
        }
    }
}

#[test]
fn a_blank_value_in_a_routes_routing_key_makes_the_message_mandatory() {
    let keyed = |key: Option<&str>, own: Option<&str>| Event {
        ordering_key: key.map(Into::into),
        routing_key: own.map(Into::into),
        ..event()
    };
    // Each case has the route's template, the event, and the message's routing key and `mandatory`.
    let cases = [
        ("{ordering_key}", keyed(Some("7"), None), ("7", false)),
        ("{ordering_key}", keyed(Some(""), None), ("", true)),
        ("order.{ordering_key}", keyed(Some(" "), None), ("order. ", true)),
        ("{ordering_key}", keyed(Some(""), Some("")), ("", true)),
        ("{ordering_key}", keyed(Some("7"), Some("")), ("7", false)),
        ("{ordering_key}", keyed(Some(""), Some("own")), ("own", false)),
        ("{event_type}", keyed(Some(""), None), ("order.created", false)),
        ("{event_type}", Event { event_type: " ".into(), ..event() }, (" ", true)),
        ("{event_id}", Event { event_id: " ".into(), ..event() }, (" ", true)),
    ];
    for (template, event, expected) in cases {
        let routing = RouteTable { fallback: to("news", template, Unroutable::Accept), ..routing() };
        let message = encode(&event, Payload::Stored(Vec::new()), &routing).unwrap();
        assert_eq!((message.routing_key.as_str(), message.mandatory), expected, "{template}, {event:?}");
    }
}

#[test]
fn an_event_that_amqp_cannot_carry_is_invalid() {
    let long = || "x".repeat(256);
    let cases = [
        Event { event_id: long(), ..event() },
        Event { event_type: long(), ..event() },
        Event { event_id: String::new(), ..event() },
        Event { event_type: String::new(), ..event() },
        Event { routing_key: Some(long()), ..event() },
        Event { exchange: Some("x".repeat(EXCHANGE_MAX + 1)), ..event() },
        Event { headers: Headers::TooLarge(9_999_999), ..event() },
        with_headers("[]"),
        with_headers("3"),
        with_headers("{"),
        with_headers(&format!(r#"{{"{}": 1}}"#, long())),
        with_headers(&format!(r#"{{"a": [{{"{}": 1}}]}}"#, long())),
        with_headers(r#"{"CC": "key"}"#),
        with_headers(r#"{"BCC": [1]}"#),
        with_headers(&format!(r#"{{"a": "{}"}}"#, "x".repeat(131_064))),
        with_headers(&format!(r#"{{"a": [1{}]}}"#, ",1".repeat(VALUES_MAX - 1))),
    ];
    for event in cases {
        assert!(matches!(encoded(&event), Err(Outcome::Invalid(_))), "{:.300}", format!("{event:?}"));
    }
    assert!(matches!(encode(&event(), Payload::Missing, &routing()), Err(Outcome::Invalid(_))));
}

#[test]
fn an_unusable_ordering_key_or_an_oversized_payload_makes_an_event_refused_and_not_invalid() {
    let no_key = Event { event_type: "keyed.a".into(), ordering_key: None, ..event() };
    let long_key = Event { event_type: "keyed.a".into(), ordering_key: Some("x".repeat(256)), ..event() };
    for event in [no_key, long_key] {
        assert!(matches!(encoded(&event), Err(Outcome::Refused(..))), "{event:?}");
    }
    for payload in [Payload::Stored(vec![0; 11]), Payload::TooLarge(11)] {
        let outcome = encode(&event(), payload, &routing());
        let Err(Outcome::Refused(_, reason)) = outcome else { panic!("{outcome:?}") };
        assert!(reason.contains("11 bytes") && reason.contains("payload_max is 10"), "{reason}");
    }
}

#[test]
fn values_exactly_at_their_size_limits_are_accepted() {
    let event = Event {
        event_id: "x".repeat(255),
        event_type: "x".repeat(255),
        exchange: Some("x".repeat(EXCHANGE_MAX)),
        routing_key: Some("x".repeat(255)),
        ..event()
    };
    assert!(encoded(&event).is_ok());
    assert!(encode(&event, Payload::Stored(vec![0; 10]), &routing()).is_ok());
}

#[test]
fn the_error_for_headers_past_a_limit_names_that_limit() {
    let nested = |levels| with_headers(&format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels)));
    assert!(encoded(&nested(127)).is_ok());
    for (event, limit) in [
        (nested(128), "at most 127 levels"),
        (Event { headers: Headers::TooLarge(9_999_999), ..event() }, "at most 1048576"),
        (with_headers(&format!(r#"{{"a": [1{}]}}"#, ",1".repeat(VALUES_MAX))), "at most 2000"),
        (with_headers(&format!(r#"{{"a": "{}"}}"#, "x".repeat(131_064))), "at most 131064"),
        (with_headers(&format!(r#"{{"{}": 1}}"#, "x".repeat(256))), "over 255 bytes"),
    ] {
        let text = encoded(&event).unwrap_err().into_text();
        assert!(text.contains(limit), "{text}");
    }
}

#[test]
fn headers_keep_their_json_types() {
    let json = r#"{"a":"x","b":1,"c":1.5,"d":true,"e":null,"f":[1],"g":{"h":"i"},"CC":["k"]}"#;
    let message = encoded(&with_headers(json)).unwrap();
    assert_eq!(Value::Object(message.headers), serde_json::from_str::<Value>(json).unwrap());
    assert!(encoded(&with_headers("null")).unwrap().headers.is_empty());
}

#[test]
fn a_payload_without_a_content_type_is_called_json_only_if_it_is() {
    let (text, binary) = ("text/plain", "application/octet-stream");
    let cases: [(&[u8], _); 10] = [
        (b" {\"a\": 1}\n", CONTENT_TYPE),
        (b"1e400", CONTENT_TYPE),
        (b"\"\\ud800\"", CONTENT_TYPE),
        (b"", text),
        (b"{\"a\": 1", text),
        (b"{} {}", text),
        ("<é/>\r\n".as_bytes(), text),
        (b"\n\x07order-7", binary),
        (b"\"\xe9\"", binary),
        (b"\x1f\x8b", binary),
    ];
    for (payload, expected) in cases {
        let message = encode(&event(), Payload::Stored(payload.into()), &routing()).unwrap();
        assert_eq!((message.content_type.as_str(), &message.body[..]), (expected, payload));
    }
}

#[test]
fn a_message_that_may_be_a_duplicate_carries_the_duplicate_header() {
    for last_error in ["unconfirmed x1: connection lost", "re-sent by hand; was PUBLISHED"] {
        let event = Event { last_error: Some(last_error.into()), ..event() };
        let message = encoded(&event).unwrap();
        assert_eq!(message.headers.get(POSSIBLE_DUPLICATE), Some(&Value::Bool(true)), "{last_error}");
    }
}

#[test]
fn the_largest_accepted_headers_still_fit_when_the_duplicate_header_is_added() {
    let sized = |size| with_headers(&format!(r#"{{"a": "{}"}}"#, "x".repeat(size)));
    let largest = (130_000..131_000).rev().map(sized).find(|event| encoded(event).is_ok()).unwrap();
    assert!(encoded(&Event { last_error: Some("unconfirmed x1: reset".into()), ..largest }).is_ok());
}

#[test]
fn the_time_until_expiry_becomes_the_message_expiration_up_to_ten_years() {
    const TEN_YEARS_MS: u64 = 315_360_000_000;
    let cases = [
        (Duration::from_millis(1500), Some(1500)),
        (Duration::from_micros(10), Some(1)),
        (Duration::from_micros(1001), Some(2)),
        (Duration::from_millis(TEN_YEARS_MS), Some(TEN_YEARS_MS)),
        (Duration::from_millis(TEN_YEARS_MS + 1), None),
        (Duration::MAX, None),
    ];
    for (left, expected) in cases {
        let event = Event { expires_in: Some(left), ..event() };
        assert_eq!(encoded(&event).unwrap().expiration_ms, expected, "{left:?}");
    }
}

/// `event/reason.rs` does the same for the texts of an event without a route.
#[test]
fn the_reason_and_the_cause_of_a_refusal_can_be_read_back_from_its_text() {
    let row = Row::from(Event::new(1, "no ULID", "t"));
    let bad_header = [("CC".into(), 1.into())].into_iter().collect();
    let too_many = [("list".into(), vec![0; VALUES_MAX].into())].into_iter().collect();
    let large_body = envelope::body("[{payload}]", &row, b"1", 2).unwrap_err();
    let large_frame = headers::check_frame(&Message::test_message(), 9).unwrap_err();
    assert_eq!(last_error::cause(&large_body.clone().into_text()), "payload_max is 2");
    assert_eq!(last_error::cause(&large_frame.clone().into_text()), "frame_max is 9");
    for outcome in [
        large_body,
        large_frame,
        envelope::body("[{payload}]", &row, b"no JSON", 99).unwrap_err(),
        envelope::body("{event_uuid}", &row, b"1", 99).unwrap_err(),
        envelope::add_headers(&mut serde_json::Map::new(), &bad_header, &row).unwrap_err(),
        Outcome::Invalid(headers::check(&too_many).unwrap_err()),
    ] {
        let (reason, text) = (outcome.reason(), outcome.into_text());
        assert_eq!(Some(last_error::reason(&text)), reason, "{text}");
    }
}

#[test]
fn the_mark_of_a_secret_event_is_not_sent_in_any_spelling_or_with_any_value() {
    let too_many = format!("[{}0]", "0,".repeat(VALUES_MAX));
    for name in ["x-outboxd-secret", "X-Outboxd-Secret", "X_OUTBOXD_SECRET"] {
        for value in ["true", "false", "null", &too_many] {
            let message = encoded(&with_headers(&format!(r#"{{"{name}": {value}, "a": 1}}"#))).unwrap();
            assert_eq!(Vec::from_iter(message.headers.keys()), ["a"], "{name}");
        }
    }
    let warning = encoded(&with_headers(r#"{"x-outbox-secret": 1}"#)).unwrap().misspelt_header().unwrap();
    assert!(warning.to_string().ends_with(SECRET), "{warning}");
}

#[test]
fn an_erased_event_is_invalid() {
    let outcome = encoded(&with_headers(r#"{"x-outboxd-erased": null}"#));
    assert!(matches!(&outcome, Err(Outcome::Invalid(why)) if why.contains("erased")), "{outcome:?}");
    assert!(encoded(&with_headers(r#"{"a": {"x-outboxd-erased": "x-outboxd-erased"}}"#)).is_ok());
}
