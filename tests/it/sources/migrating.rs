//! The recipes of `docs/migrating.md`, run as they are printed.

use serde_json::{Value, json};

use super::App;

/// Returns a world whose source has the keys of the first TOML block under this heading of the page.
fn app_with_recipe(heading: &str) -> App {
    let (_, section) = include_str!("../../../docs/migrating.md").split_once(heading).unwrap();
    let recipe = section.split("```").nth(1).unwrap().strip_prefix("toml\n").unwrap();
    let mut app = App::new(&[]);
    app.sql(
        "create table outbox (id serial primary key, type text, payload text, \
         created_at timestamptz default now(), sent_at timestamptz)",
    );
    app.configure(&format!("routing_key = \"{}\"\n{recipe}", app.queue));
    app
}

#[test]
fn the_manuals_recipe_builds_a_json_body_from_columns() {
    let mut app = app_with_recipe("### A body made of columns");
    app.sql(r#"insert into outbox (type, payload, created_at) values ('paid', '{"order": 7}', '2026-01-02 04:04:05+01')"#);
    app.once(&[], 0);
    let body: Value = serde_json::from_str(&app.bodies().concat()).unwrap();
    assert_eq!(
        body,
        json!({ "id": 1, "type": "paid", "occurredAt": "2026-01-02T03:04:05.000Z", "data": { "order": 7 } })
    );
}

#[test]
fn young_rows_are_left_to_an_application_that_publishes_by_itself() {
    let mut app = app_with_recipe("### An application that also publishes by itself");
    app.sql(
        "insert into outbox (type, payload, created_at) \
         values ('paid', 'missed', now() - interval '1 hour'), ('paid', 'young', now())",
    );
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["missed"]);
    assert_eq!(app.number("select count(*) from outbox where sent_at is null"), 1);
}
