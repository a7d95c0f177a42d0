//! No private type shows a payload, a header's value or a password in its `Debug` output. `tests/it/rust/debug.rs`
//! checks the public types.

use std::fmt::Debug;

use crate::config::settings::given::GivenRoute;
use crate::config::{Given, Origin, Secret};
use crate::event::Payload;
use crate::message::Message;

const SECRET: &str = "hunter2";

/// Expects the output to have the secret neither as text nor as a list of bytes. Returns the output.
#[track_caller]
fn assert_hides(value: &dyn Debug) -> String {
    let shown = format!("{value:?}");
    let bytes = format!("{:?}", SECRET.as_bytes());
    assert!(!shown.contains(SECRET) && !shown.contains(bytes.trim_matches(['[', ']'])), "{shown}");
    shown
}

#[test]
fn a_payload_and_a_message_hide_the_body_and_the_headers() {
    assert_hides(&Payload::Stored(SECRET.into()));
    let message = Message {
        exchange: "orders".into(),
        headers: [("token".to_owned(), SECRET.into())].into_iter().collect(),
        body: SECRET.into(),
        ..Message::test_message()
    };
    assert!(assert_hides(&message).contains("orders"));
}

#[test]
fn given_values_hide_passwords_and_headers() {
    let given = |name: &str, value: String| Given::new(name, value, Origin::Code);
    let url = given("database_url", format!("postgres://app:{SECRET}@h/d"));
    let headers = given("headers", format!(r#"{{"token": "{SECRET}"}}"#));
    let route = GivenRoute { entries: vec![headers], index: 1, origin: Origin::Code };
    assert_hides(&(url, route, Secret::new(SECRET)));
}
