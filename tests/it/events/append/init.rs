//! `init` creates and updates the append function, and never replaces a function that the user wrote.

use outboxd::{NewEvent, append};
use postgres::Client;

use crate::harness::Servers;
use crate::table::shapes::{complaints, init};
use crate::world::{World, outboxd_on};

const SIGNATURE: &str = "outbox_append(text, text, text, jsonb, interval, interval, text, text, text)";

fn definition(client: &mut Client) -> String {
    let sql = format!("select pg_get_functiondef('public.{SIGNATURE}'::regprocedure)");
    client.query_one(&sql, &[]).unwrap().get(0)
}

#[test]
fn init_replaces_the_append_function_only_if_it_is_missing_or_outdated() {
    let mut world = World::new();
    let right = definition(&mut world.client);
    assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox is complete already\n");
    world.sql(&right.replace("is empty", "has no text"));
    assert_ne!(definition(&mut world.client), right);
    assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox has what it lacked\n");
    assert_eq!(definition(&mut world.client), right);
    world.sql(&format!("drop function {SIGNATURE}"));
    assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox has what it lacked\n");
    assert_eq!(definition(&mut world.client), right);
    assert_eq!(world.outboxd(&["init"]).stdout, "table event_outbox is complete already\n");
}

#[test]
fn init_creates_the_append_function_in_the_schema_of_the_table() {
    let mut world = World::new();
    world.sql("create schema app; alter table event_outbox set schema app");
    let url = format!("{}?options=-csearch_path%3Dpublic,app", world.database.url);
    world.sql(&format!("drop function {SIGNATURE}"));
    let made = outboxd_on(&url, &["init"]);
    assert_eq!(made.stdout, "table event_outbox has what it lacked\n", "{made:?}");
    world.client.execute("select app.outbox_append('t', '{}')", &[]).unwrap();
    let again = outboxd_on(&url, &["init"]);
    assert_eq!(again.stdout, "table event_outbox is complete already\n", "{again:?}");
}

#[test]
fn init_does_not_replace_an_unrelated_function_named_outbox_append() {
    let database = Servers::shared().database();
    let mut client = database.connect();
    let theirs = format!("create function {SIGNATURE} returns text language sql as $$ select 'mine' $$");
    client.batch_execute(&theirs).unwrap();
    let before = definition(&mut client);
    let refused = outboxd_on(&database.url, &["init"]);
    let expected = "outboxd: function \"public\".\"outbox_append\" exists and does not append to table event_outbox: \
        rename that object, then run: outboxd init\n";
    assert_eq!((refused.code, refused.stderr.as_str()), (Some(78), expected));
    assert_eq!(definition(&mut client), before);
    // The tables `outbox` and `event_outbox` would both name their function `outbox_append`.
    let mut world = World::new();
    let refused = world.outboxd(&["init", "--table", "outbox"]);
    assert_eq!(refused.code, Some(78), "{refused:?}");
    assert!(refused.stderr.contains("does not append to table outbox"), "{refused:?}");
    world.client.execute("select outbox_append('t', '{}')", &[]).unwrap();
    assert_eq!(world.count("WAITING"), 1);
}

/// The table and the function of the first release, without rows.
fn first_release() -> World {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let sql = include_str!("../../../released/0.1.0/table-v1.sql");
    world.database.connect().batch_execute(&format!("{sql}; truncate public.event_outbox")).unwrap();
    world
}

#[test]
fn init_adds_ordered_appends_to_the_schema_of_the_first_release() {
    let mut world = first_release();
    let said = complaints(&world);
    assert!(
        said.starts_with("warning append the basic append function works")
            && said.contains("outbox_append_ordered"),
        "{said}"
    );
    assert_eq!(world.outboxd(&["check"]).code, Some(0));
    let event = NewEvent::new("t").ordering_key("k");
    super::append_one(&mut world.client, &event);
    let refused = append(&mut world.client.transaction().unwrap(), &event.clone().ordered()).unwrap_err();
    assert!(refused.to_string().contains("outboxd init"), "{refused}");

    let reader = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
    let tried = outboxd_on(&reader, &["init"]);
    assert!(tried.code == Some(0) && tried.stderr.contains("as the table's owner"), "{tried:?}");

    assert_eq!(init(&world, 0), "table event_outbox has what it lacked\n");
    assert_eq!(complaints(&world), "");
    assert!(!definition(&mut world.client).contains("x-outboxd-priority"));
    super::append_one(&mut world.client, &event.ordered());

    world.sql("drop function outbox_append");
    init(&world, 0);
    assert!(definition(&mut world.client).contains("x-outboxd-priority"));
}

#[test]
fn init_keeps_the_security_definer_setting_when_upgrading_the_append_function() {
    let mut world = first_release();
    world.sql("alter function outbox_append security definer");
    init(&world, 0);
    world.sql("set role pg_read_all_data; select outbox_append_ordered('t', '{}', 'k')");
}

#[test]
fn init_updates_the_append_functions_after_their_schema_was_renamed() {
    let mut world = World::new();
    world.sql("alter schema public rename to app");
    let made = world.outboxd(&["init", "--table", "app.event_outbox"]);
    assert_eq!((made.code, made.stderr.as_str()), (Some(0), ""));
    world.sql("select app.outbox_lock_keys('{k}'), app.outbox_append_ordered('t', '{}', 'k')");
}
