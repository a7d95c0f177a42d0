//! The recipes of `docs/migrating.md`, run as they are printed.

use serde_json::{Value, json};

use super::App;
use crate::harness::manual;

const PAGE: &str = include_str!("../../../docs/migrating.md");

/// Returns a world whose source has the page's condition for an application that also publishes by itself.
fn app_that_also_publishes() -> App {
    let pending = manual::blocks_under(PAGE, "An application that also publishes by itself")[0];
    app_with(&format!("{pending}payload = 'payload'"))
}

/// Returns a world whose source has these keys, which must include `pending` and `payload`.
fn app_with(keys: &str) -> App {
    let mut app = App::new(&[]);
    app.sql(
        "create table outbox (id serial primary key, type text, payload text, \
         created_at timestamptz default now(), sent_at timestamptz)",
    );
    let source =
        "[[source]]\ntable = 'outbox'\ndone = 'sent_at = now()'\norder_by = 'id'\nevent_type = 'type'";
    app.configure(&format!("routing_key = \"{}\"\n{source}\n{keys}", app.queue));
    app
}

#[test]
fn the_manuals_recipe_builds_a_json_body_from_columns() {
    let payload = PAGE.split('`').find(|code| code.starts_with("payload = \"json_build_object")).unwrap();
    let mut app = app_with(&format!("pending = 'sent_at is null'\n{payload}"));
    app.sql(r#"insert into outbox (type, payload) values ('paid', '{"order": 7}')"#);
    app.once(&[], 0);
    let body: Value = serde_json::from_str(&app.bodies().concat()).unwrap();
    assert_eq!(body, json!({ "id": 1, "data": { "order": 7 } }));
}

#[test]
fn young_rows_are_left_to_an_application_that_publishes_by_itself() {
    let mut app = app_that_also_publishes();
    app.sql(
        "insert into outbox (type, payload, created_at) \
         values ('paid', 'missed', now() - interval '1 hour'), ('paid', 'young', now())",
    );
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["missed"]);
    assert_eq!(app.number("select count(*) from outbox where sent_at is null"), 1);
}

#[test]
fn an_age_on_a_zoneless_column_is_refused_until_time_zone_is_set() {
    let mut app = app_that_also_publishes();
    let is_refused = |app: &App| {
        let output = app.outboxd(&["check", "--config", app.config_path()]);
        let names_zone = output.stdout.contains("without a time zone (in the condition `pending`)");
        assert_eq!(output.code, Some(if names_zone { 78 } else { 0 }), "{output:?}");
        names_zone
    };
    app.sql("alter table outbox alter sent_at type timestamp");
    assert!(!is_refused(&app));

    app.sql("create domain moment as timestamp");
    for zoneless in ["timestamp(6)", "moment"] {
        app.sql(&format!("alter table outbox alter created_at type {zoneless}"));
        assert!(is_refused(&app), "{zoneless}");
    }

    app.sql(
        "set time zone 'Asia/Seoul';
        insert into outbox (type, payload, created_at)
        values ('paid', 'missed', now() - interval '1 hour'), ('paid', 'not due', now() + interval '1 hour')",
    );
    app.once(&["--time-zone", "Asia/Seoul"], 0);
    assert_eq!(app.bodies(), ["missed"]);
}

#[test]
fn a_payloads_expression_reads_a_time_without_a_zone_in_the_configured_zone() {
    let mut app = app_with(
        r#"pending = "sent_at is null"
        payload = "json_build_object('at', created_at::timestamptz at time zone 'UTC')""#,
    );
    app.sql(
        "alter table outbox alter created_at type timestamp;
        insert into outbox (type, payload, created_at) values ('paid', '{}', '2026-07-10 11:30:00')",
    );
    app.once(&["--time-zone", "Europe/Berlin"], 0);
    let body: Value = serde_json::from_str(&app.bodies().concat()).unwrap();
    assert_eq!(body["at"], "2026-07-10T09:30:00");
}
