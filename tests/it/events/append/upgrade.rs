//! `init` and its printed SQL bring the functions of every earlier format up to date, and overwrite nothing of the
//! user's.

use outboxd::outbox::init_with;
use outboxd::{NewEvent, Settings, append};

use super::init::{definition, printed};
use crate::harness::{Servers, describe};
use crate::released::releases::{TABLES, stored};
use crate::table::shapes::{complaints, init};
use crate::world::{World, outboxd_on};

const LOCK: &str = "pg_advisory_xact_lock";

/// Brings the functions up to date, and returns the error if that is refused.
type Way = fn(&mut World) -> Result<(), String>;

const COMMAND: Way = |world| {
    let output = world.outboxd(&["init"]);
    if output.code == Some(0) { Ok(()) } else { Err(output.stderr) }
};
const PRINTED: Way =
    |world| world.client.batch_execute(&printed("event_outbox")).map_err(|error| describe(&error));

/// Returns the table and the functions of a stored format, without rows.
fn restored(table: &str) -> World {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let sql = format!("{}; truncate public.event_outbox", stored(table));
    world.database.connect().batch_execute(&sql).unwrap();
    world
}

fn last_format() -> World {
    restored(TABLES.last().unwrap())
}

fn add_tenant_header(world: &mut World) {
    let edit = "headers := '{\"tenant\": \"acme\"}'; kind := event_type;";
    let edited = definition(&mut world.client).replace("kind := event_type;", edit);
    world.sql(&edited);
}

fn attributes(world: &mut World) -> String {
    let sql = "select (proowner, proacl, prosecdef, proconfig, procost)::text from pg_proc where proname = 'outbox_append'";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

#[test]
fn the_function_of_each_format_gets_the_lock_and_keeps_its_owner_grants_and_settings() {
    for table in TABLES {
        for upgrade in [COMMAND, PRINTED] {
            let mut world = restored(table);
            let owner = world.create_role("insert").name;
            world.sql(&format!(
                "alter function outbox_append owner to {owner};
                alter function outbox_append security definer cost 7 set search_path = pg_catalog, \"it's\";
                revoke execute on function outbox_append from public;
                grant execute on function outbox_append to pg_read_all_data"
            ));
            let before = attributes(&mut world);

            upgrade(&mut world).unwrap();
            assert!(definition(&mut world.client).contains(LOCK), "{table}");
            assert_eq!(attributes(&mut world), before);
            assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
            world.sql("set role pg_read_all_data; select outbox_append_ordered('t', '{}', 'k')");
        }
    }
}

#[test]
fn a_function_that_a_migration_tool_has_only_reformatted_is_upgraded() {
    for upgrade in [COMMAND, PRINTED] {
        let mut world = last_format();
        let original = definition(&mut world.client);
        let lines = original.lines().map(str::trim).filter(|line| !line.starts_with("--"));
        world.sql(&Vec::from_iter(lines).join("\r\n\t"));
        upgrade(&mut world).unwrap();
        assert!(definition(&mut world.client).contains(LOCK));
    }
}

#[test]
fn an_edited_function_of_an_earlier_format_is_refused_until_it_is_dropped() {
    for upgrade in [COMMAND, PRINTED] {
        let mut world = last_format();
        add_tenant_header(&mut world);
        let edited = definition(&mut world.client);
        let refusal = upgrade(&mut world).unwrap_err();
        assert!(refusal.contains("outbox_append") && refusal.contains("your edit"), "{refusal}");
        assert_eq!(definition(&mut world.client), edited);

        world.sql("drop function outbox_append");
        upgrade(&mut world).unwrap();
        assert_eq!(complaints(&world), "");
    }
}

#[test]
fn an_edit_of_the_current_function_stays_and_does_not_stop_init() {
    let mut world = World::new();
    add_tenant_header(&mut world);
    let edited = definition(&mut world.client);
    world.sql("drop index event_outbox_held");
    assert!(init(&world, 0).contains("has what it lacked"));
    assert!(PRINTED(&mut world).unwrap_err().contains("your edit"));
    assert_eq!(definition(&mut world.client), edited);
    let said = complaints(&world);
    assert!(said.starts_with("warning append") && said.contains("has been edited"), "{said}");
}

#[test]
fn the_printed_sql_keeps_an_edited_function_of_the_trigger() {
    let mut world = World::new();
    PRINTED(&mut world).unwrap();
    let sql = "select pg_get_functiondef('event_outbox_notify'::regproc)";
    let edited =
        world.client.query_one(sql, &[]).unwrap().get::<_, &str>(0).replace("return", "null; return");
    world.sql(&format!("{edited}; drop trigger event_outbox_notify on event_outbox"));
    assert!(PRINTED(&mut world).unwrap_err().contains("your edit"));
    assert_eq!(world.outboxd(&["init", "--notify"]).stdout, "table event_outbox has what it lacked\n");
    assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, &str>(0), edited);
}

#[test]
fn an_application_starts_beside_any_function_with_any_role_and_replaces_none() {
    let prepared: [fn(&mut World); 2] = [|_| (), add_tenant_header];
    for table in TABLES {
        for prepare in prepared {
            let mut world = restored(table);
            prepare(&mut world);
            let before = definition(&mut world.client);
            let reader = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
            for url in [&reader, &world.database.url] {
                init_with(&Settings::builder(url, "amqp://h").build().unwrap()).unwrap();
            }
            assert_eq!(definition(&mut world.client), before);
            world.sql("select outbox_lock_keys('{k}')");
        }
    }
}

#[test]
fn the_command_fails_for_a_role_that_cannot_upgrade_the_function() {
    let world = last_format();
    let reader = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
    let tried = outboxd_on(&reader, &["init"]);
    assert!(tried.code == Some(77) && tried.stderr.contains("the role that owns the table"), "{tried:?}");
}

#[test]
fn the_library_locks_its_key_beside_the_function_of_the_first_release() {
    let mut world = restored(TABLES[0]);
    let mut tx = world.client.transaction().unwrap();
    append(&mut tx, &NewEvent::new("t").ordering_key("k")).unwrap();
    tx.query_one("select from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()", &[]).unwrap();
}

#[test]
fn check_fails_beside_an_old_function_only_if_events_have_keys() {
    let mut world = last_format();
    let about_append = |world: &World| {
        complaints(world).lines().find(|line| line.contains(" append ")).unwrap_or_default().to_owned()
    };
    world.sql("select outbox_append('t', '{}')");
    assert!(about_append(&world).starts_with("warning"));
    for status in ["WAITING", "PUBLISHED"] {
        world.sql(&format!(
            "select outbox_append('t', '{{}}', 'k'); update event_outbox set status = '{status}'"
        ));
        let said = about_append(&world);
        assert!(said.starts_with("error") && said.ends_with("run: outboxd init"), "{said}");
    }
    init(&world, 0);
    assert_eq!(about_append(&world), "");
}
