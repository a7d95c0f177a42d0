//! An error from the server keeps its SQLSTATE, so that a caller can decide whether to repeat its transaction.

use std::error::Error as _;

use outboxd::error::Kind;
use outboxd::postgres::error::DbError;
use outboxd::{NewEvent, Outbox, Settings, append, inbox};
use postgres::IsolationLevel;

use crate::world::World;

#[test]
fn only_an_event_that_the_server_rejects_has_a_sqlstate() {
    let mut world = World::new();
    let first = NewEvent::new("t").event_id("same");
    for (event, kind, sqlstate) in [
        (NewEvent::new(""), Kind::Invalid, None),
        (first.clone(), Kind::Invalid, Some("23505")),
        (NewEvent::new("t").binary_payload([0]), Kind::Configuration, Some("42883")),
    ] {
        let mut tx = world.client.transaction().unwrap();
        append(&mut tx, &first).unwrap();
        let error = append(&mut tx, &event).unwrap_err();
        assert_eq!((error.kind(), error.sqlstate()), (kind, sqlstate), "{error}");
        assert!(error.source().is_none(), "the server's report may quote the payload: {error}");
    }
}

#[test]
fn a_serialization_failure_has_another_sqlstate_than_a_lost_session() {
    let mut world = World::new();
    world.sql(inbox::schema_sql());
    let mut client = world.database.connect();
    let pid: i32 = client.query_one("select pg_backend_pid()", &[]).unwrap().get(0);

    let mut tx = client.build_transaction().isolation_level(IsolationLevel::RepeatableRead).start().unwrap();
    tx.batch_execute("select from event_inbox").unwrap();
    world.sql("insert into event_inbox values ('billing', 'e')");
    let error = inbox::first_time(&mut tx, "billing", "e").unwrap_err();
    assert_eq!((error.kind(), error.sqlstate()), (Kind::Conflict, Some("40001")), "{error}");
    let report = error.source().and_then(|source| source.downcast_ref::<DbError>());
    assert_eq!(report.map(|report| report.code().code()), Some("40001"));
    drop(tx);

    let mut tx = client.transaction().unwrap();
    world.sql(&format!("select pg_terminate_backend({pid}, 60000)"));
    let error = append(&mut tx, &NewEvent::new("t")).unwrap_err();
    // The client may notice the closed connection before it has read the server's reason.
    assert!(error.is_transient() && matches!(error.sqlstate(), None | Some("57P01")), "{error}");
}

#[test]
fn a_failed_login_keeps_its_sqlstate_if_its_message_is_replaced() {
    let world = World::new();
    let url = url::Url::parse(&world.database.url).unwrap();
    let server = format!("{}:{}", url.host_str().unwrap(), url.port().unwrap_or(5432));
    let passfile = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&passfile, "*:*:*:*:c").unwrap();
    // These messages hide a user's name that seems to hold a password, name two servers, and name the password's file.
    for url in [
        format!("postgres://a%3Ab:c@{server}/d"),
        format!("postgres://a:c@{server},{server}/d"),
        format!("postgres://a@{server}/d?passfile={}", passfile.path().display()),
    ] {
        let settings = Settings::builder(&url, "amqp://h").build().unwrap();
        let error = Outbox::with(&settings).advice().unwrap_err();
        assert!(error.sqlstate().is_some_and(|code| code.starts_with("28")), "{error}");
    }
}
