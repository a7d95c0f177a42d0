//! No public type shows a payload, a header's value or a password in its `Debug` output.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use outboxd::config::{NewRoute, Source};
use outboxd::event::{Headers, NewPayload};
use outboxd::outbox::{Reference, Show};
use outboxd::relay::preview_with;
use outboxd::{Monitor, NewEvent, Outbox, Relay, Settings, Stage1};
use serde_json::json;

use crate::world::{DEADLINE, World};

const SECRET: &str = "hunter2";

/// Expects the output to have the secret neither as text nor as a list of bytes. Returns the output.
#[track_caller]
fn assert_hides(value: &dyn Debug) -> String {
    let shown = format!("{value:?}");
    let bytes = format!("{:?}", SECRET.as_bytes());
    assert!(!shown.contains(SECRET) && !shown.contains(bytes.trim_matches(['[', ']'])), "{shown}");
    shown
}

fn event(event_type: &str) -> NewEvent {
    NewEvent::new(event_type).payload(json!({ "token": SECRET })).headers(json!({ "token": SECRET }))
}

#[test]
fn events_and_their_parts_hide_the_payload_and_the_headers() {
    assert!(assert_hides(&event("mail.reset")).contains("mail.reset"));
    assert_hides(&NewPayload::from(SECRET));
    assert_hides(&Headers::Json(json!({ "token": SECRET }).to_string()));
}

#[test]
fn the_types_of_the_configuration_hide_passwords_and_headers() {
    let (database, broker) = (format!("postgres://app:{SECRET}@h/d"), format!("amqp://app:{SECRET}@h"));
    let route =
        NewRoute::new("*", "orders").header("token", SECRET).body(format!(r#"["{SECRET}", {{payload}}]"#));
    let source = Source::new("mails").pending("true").done("delete").event_type("kind");
    let source =
        source.payload(format!("'{SECRET}'")).headers(format!("jsonb_build_object('token', '{SECRET}')"));
    let builder = Settings::builder(&database, &broker)
        .set("database_password_command", format!("echo {SECRET}"))
        .set("listen_url", &database)
        .route(route.clone())
        .source(source.clone());
    assert_hides(&(route, source, &builder));
    let settings = builder.build().unwrap();
    assert_hides(&(Outbox::with(&settings), Relay::with(settings.clone()), settings));
}

#[test]
fn running_parts_and_their_results_hide_the_events_and_the_passwords() {
    let mut world = World::new();
    let queue = world.queue();
    let mut tx = world.client.transaction().unwrap();
    let event_id = outboxd::append(&mut tx, &event(&queue)).unwrap();
    tx.commit().unwrap();
    let builder = Settings::builder(&format!("{}?password={SECRET}", world.database.url), &world.amqp_url);
    let settings = builder.min_age(Duration::ZERO).build().unwrap();

    let show = Show { event: Reference::Event(event_id.clone()), payload: true };
    let shown = Outbox::with(&settings).show(&show).unwrap();
    assert!(assert_hides(&shown).contains(&event_id));
    assert!(assert_hides(&preview_with(&settings, 1).unwrap()).contains(&event_id));

    let happenings = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&happenings);
    let mut relay = Relay::with(settings.clone())
        .observed_by(move |happening| seen.lock().unwrap().push(format!("{happening:?}")));
    let monitor = Monitor::start(&mut relay).unwrap();
    let handle = relay.spawn().unwrap();
    handle.flush(DEADLINE).unwrap();
    assert_hides(&(monitor, &handle, handle.status(), Stage1::start_with(settings).unwrap()));
    assert_hides(&handle.stop(DEADLINE));
    assert!(assert_hides(&happenings.lock().unwrap()).contains(&event_id));
}
