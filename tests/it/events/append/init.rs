//! `init` creates and updates the append function, and never replaces a function that the user wrote.

use postgres::Client;
use postgres::error::SqlState;

use crate::harness::{Database, Proc, Servers};
use crate::world::{DEADLINE, OUTBOXD, World, outboxd_on};

const SIGNATURE: &str = "outbox_append(text, text, text, jsonb, interval, interval, text, text, text)";

pub(super) fn definition(client: &mut Client) -> String {
    let sql = format!("select pg_get_functiondef('public.{SIGNATURE}'::regprocedure)");
    client.query_one(&sql, &[]).unwrap().get(0)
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
    let expected = "outboxd: function \"public\".\"outbox_append\" is not outboxd's function for table event_outbox: \
        rename that function, then run: outboxd init\n";
    assert_eq!((refused.code, refused.stderr.as_str()), (Some(78), expected));
    assert!(client.batch_execute(&printed("event_outbox")).is_err());
    assert_eq!(definition(&mut client), before);
    // The tables `outbox` and `event_outbox` would both name their function `outbox_append`.
    let mut world = World::new();
    let refused = world.outboxd(&["init", "--table", "outbox"]);
    assert_eq!(refused.code, Some(78), "{refused:?}");
    assert!(refused.stderr.contains("so table outbox cannot have it"), "{refused:?}");
    world.client.execute("select outbox_append('t', '{}')", &[]).unwrap();
    assert_eq!(world.count("WAITING"), 1);
}

pub(super) fn printed(table: &str) -> String {
    Proc::run(OUTBOXD, &["init", "--print", "--notify", "--table", table], &[], DEADLINE).stdout
}

/// Pipes the SQL for `table` into psql, which goes on after an error. Returns psql's errors and notices.
fn pipe_into_psql(database: &Database, table: &str) -> String {
    let script = r#""$0" init --print --notify --table "$1" | psql --no-psqlrc "$2""#;
    let arguments = ["-c", script, OUTBOXD, table, &database.url];
    let output = Proc::run("/bin/sh", &arguments, &[], DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stderr
}

/// Lists the tables, indexes and functions, each with the transaction that last changed its definition.
fn versions(client: &mut Client) -> Vec<String> {
    let sql = "select relname || ' ' || xmin from pg_class where relnamespace = 'public'::regnamespace
        union select proname || ' ' || xmin from pg_proc where pronamespace = 'public'::regnamespace
        order by 1";
    client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn printed_sql_does_not_replace_the_functions_of_a_payload_that_is_not_text() {
    let mut world = World::new();
    world.sql("create domain document as jsonb; create domain words as text");
    for kind in ["json", "jsonb", "bytea", "document", "varchar", "words"] {
        world.sql(&format!(
            "truncate event_outbox; alter table event_outbox alter payload type {kind} using null"
        ));
        assert_eq!(world.outboxd(&["init"]).code, Some(0), "{kind}");
        let said = pipe_into_psql(&world.database, "event_outbox");
        assert_eq!(
            said.contains("run outboxd init"),
            !["varchar", "words"].contains(&kind),
            "{kind}: {said}"
        );
        world.sql("select outbox_append('t', '{}')");
    }
}

#[test]
fn printed_sql_completes_a_table_with_a_jsonb_payload_in_one_transaction() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(
        "create table event_outbox (
            id bigserial primary key, event_id text, event_type text, payload jsonb, status text,
            created_at timestamptz, last_retried_at timestamptz, fail_count integer
        )",
    );
    world.sql(&format!("begin; {}; commit", printed("event_outbox")));
    let queue = world.queue();
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status) values ('own', '{queue}', '{{}}', 'WAITING')"
    ));
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue), ["own"]);
}

#[test]
fn printed_sql_does_not_end_the_transaction_of_a_migration_tool() {
    let database = Servers::shared().database();
    let mut client = database.connect();
    let mut migration = client.transaction().unwrap();
    migration.batch_execute(&printed("event_outbox").repeat(2)).unwrap();
    let error = migration.savepoint("second").unwrap().batch_execute(&printed("outbox")).unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DUPLICATE_FUNCTION), "{error:?}");
    migration.batch_execute("select outbox_append('t', '{}')").unwrap();
    migration.query_one("select from event_outbox", &[]).unwrap();
    migration.rollback().unwrap();
    assert_eq!(versions(&mut client), [""; 0]);
}

#[test]
fn printed_sql_accepts_a_renamed_table_and_a_second_table_in_another_schema() {
    for preparation in
        ["alter table event_outbox rename to outbox", "create schema app; set search_path = app, public"]
    {
        let mut world = World::new();
        world.sql(preparation);
        world.sql(&printed("outbox"));
        world.sql("select outbox_append_ordered('t', '{}', 'k')");
        world.client.query_one("select from outbox", &[]).unwrap();
    }
}

#[test]
fn printed_sql_replaces_the_function_of_the_first_release_only_for_its_own_table() {
    let mut world = first_release();
    let without_schema = definition(&mut world.client).replace("\"public\".", "");
    world.sql(&without_schema);
    let error = world.client.batch_execute(&printed("outbox")).unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DUPLICATE_FUNCTION), "{error:?}");
    world.sql(&printed("event_outbox"));
}

/// The table and the function of the first release, without rows.
fn first_release() -> World {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let sql = include_str!("../../../released/stored/tables/table-v1.sql");
    world.database.connect().batch_execute(&format!("{sql}; truncate public.event_outbox")).unwrap();
    world
}

#[test]
fn init_updates_the_append_functions_after_their_schema_was_renamed() {
    let mut world = World::new();
    world.sql("alter schema public rename to app");
    let made = world.outboxd(&["init", "--table", "app.event_outbox"]);
    assert_eq!(made.code, Some(0), "{made:?}");
    assert_eq!(made.stderr, "");
    world.sql("select app.outbox_lock_keys('{k}'), app.outbox_append_ordered('t', '{}', 'k')");
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn printed_sql_in_psql_replaces_no_function_of_another_table() {
        // These two tables would share `append_ordered`, but not `append`.
        let [long, similar] = ["a", "b"].map(|last| "x".repeat(55) + last);
        for (first, second) in [
            ("event_outbox", "outbox"),
            ("outbox", "event_outbox"),
            ("event_outbox", "public.outbox"),
            (&long, &similar),
        ] {
            let database = Servers::shared().database();
            let mut client = database.connect();
            for _ in 0..2 {
                let said = pipe_into_psql(&database, first);
                assert!(!said.contains("ERROR"), "{said}");
            }
            let before = versions(&mut client);
            // The first run creates the second table, and the next run finds that table.
            for _ in 0..2 {
                let said = pipe_into_psql(&database, second);
                assert!(said.contains(&format!("belongs to table {first},")), "{said}");
                let after = versions(&mut client);
                let mut changed = before.iter().filter(|it| !after.contains(it));
                // The function of the trigger is the same for every table, so two tables may share it.
                assert!(changed.all(|it| it.contains("_notify ")), "{before:?} {after:?}");
            }
        }
    }
}
