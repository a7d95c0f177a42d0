//! `init` and its printed SQL bring the functions of every earlier format up to date, and overwrite nothing of the
//! user's.

use outboxd::Settings;
use outboxd::outbox::init_with;

use super::init::{definition, printed};
use crate::harness::{Servers, describe};
use crate::released::releases::{TABLES, stored};
use crate::table::shapes::{complaints, init};
use crate::world::{World, outboxd_on};

/// Brings the functions up to date, and returns the error if that is refused.
pub type Way = fn(&mut World) -> Result<(), String>;

pub const COMMAND: Way = |world| {
    let output = world.outboxd(&["init"]);
    if output.code == Some(0) { Ok(()) } else { Err(output.stderr) }
};
pub const PRINTED: Way =
    |world| world.client.batch_execute(&printed("event_outbox")).map_err(|error| describe(&error));

/// Returns the table and the functions of a stored format, without rows.
fn restored(table: &str) -> World {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let sql = format!("{}; truncate public.event_outbox", stored(table));
    world.database.connect().batch_execute(&sql).unwrap();
    world
}

/// Returns the table of the fourth format, whose append function locks an event's key, and which has no trigger.
pub fn locking_format() -> World {
    restored(TABLES[3])
}

/// Returns true if the append function locks an event's key.
pub fn locks(world: &mut World) -> bool {
    definition(&mut world.client).contains("pg_advisory_xact_lock(")
}

/// Returns true if the database has exactly one trigger that orders events.
pub fn has_trigger(world: &mut World) -> bool {
    let sql = "select count(*) = 1 from pg_trigger where tgname like '%order_at_commit'";
    world.client.query_one(sql, &[]).unwrap().get(0)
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
fn the_function_of_each_format_is_updated_with_the_trigger_and_keeps_its_owner_grants_and_settings() {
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
            assert!(has_trigger(&mut world) && !locks(&mut world), "{table}");
            assert_eq!(attributes(&mut world), before);
            assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
            world.sql("set role pg_read_all_data; select outbox_append_ordered('t', '{}', 'k')");
        }
    }
}

#[test]
fn a_function_that_a_migration_tool_has_only_reformatted_is_upgraded() {
    for upgrade in [COMMAND, PRINTED] {
        let mut world = locking_format();
        let original = definition(&mut world.client);
        let lines = original.lines().map(str::trim).filter(|line| !line.starts_with("--"));
        world.sql(&Vec::from_iter(lines).join("\r\n\t"));
        upgrade(&mut world).unwrap();
        assert!(!locks(&mut world));
    }
}

#[test]
fn an_edited_function_that_locks_stays_with_a_warning_until_it_is_dropped() {
    let mut world = locking_format();
    add_tenant_header(&mut world);
    let edited = definition(&mut world.client);
    let refusal = PRINTED(&mut world).unwrap_err();
    assert!(refusal.contains("outbox_append") && refusal.contains("your edit"), "{refusal}");
    let said = init(&world, 0);
    assert!(said.contains("can deadlock") && said.contains("your edit"), "{said}");
    assert!(definition(&mut world.client) == edited && has_trigger(&mut world));

    world.sql("drop function outbox_append");
    init(&world, 0);
    assert_eq!(complaints(&world), "");
}

#[test]
fn the_printed_sql_installs_the_trigger_beside_a_payload_that_is_not_text() {
    let mut world = locking_format();
    world.sql("alter table event_outbox alter payload type jsonb using payload::jsonb");
    PRINTED(&mut world).unwrap();
    assert!(has_trigger(&mut world));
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
fn an_application_starts_beside_any_function_with_any_role_and_replaces_only_a_released_one() {
    for table in TABLES {
        for is_edited in [false, true] {
            let mut world = restored(table);
            if is_edited {
                add_tenant_header(&mut world);
            }
            let before = (definition(&mut world.client), has_trigger(&mut world));
            let reader = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
            init_with(&Settings::builder(&reader, "amqp://h").build().unwrap()).unwrap();
            assert!((definition(&mut world.client), has_trigger(&mut world)) == before);

            init_with(&world.settings()).unwrap();
            // The last format has today's append function.
            let stays = is_edited || table == TABLES[5];
            assert_eq!(definition(&mut world.client) == before.0, stays);
            assert!(has_trigger(&mut world));
            world.sql("select outbox_lock_keys('{k}')");
        }
    }
}

#[test]
fn a_role_that_owns_the_function_but_not_the_table_does_not_take_the_lock_away() {
    let mut world = locking_format();
    let role = world.create_role("all");
    let name = &role.name;
    world.sql(&format!(
        "grant create on schema public to {name}; alter function outbox_append owner to {name}"
    ));
    init_with(&Settings::builder(&role.url, "amqp://h").build().unwrap()).unwrap();
    assert_eq!((locks(&mut world), has_trigger(&mut world)), (true, false));
}

#[test]
fn the_command_fails_for_a_role_that_cannot_upgrade_the_function() {
    let world = locking_format();
    let reader = format!("{}?options=-crole%3Dpg_read_all_data", world.database.url);
    let tried = outboxd_on(&reader, &["init"]);
    assert!(tried.code == Some(77) && tried.stderr.contains("the role that owns the table"), "{tried:?}");
}

#[test]
fn check_fails_without_the_trigger_only_if_events_have_keys_that_no_function_locks() {
    let about_order = |world: &World| {
        complaints(world).lines().find(|line| line.contains(" order table")).unwrap_or_default().to_owned()
    };
    for (table, with_keys) in [(TABLES[2], "error"), (TABLES[3], "warning")] {
        let mut world = restored(table);
        world.sql("select outbox_append('t', '{}')");
        assert!(about_order(&world).starts_with("warning"));
        for status in ["WAITING", "PUBLISHED"] {
            world.sql(&format!(
                "select outbox_append('t', '{{}}', 'k'); update event_outbox set status = '{status}'"
            ));
            let said = about_order(&world);
            assert!(said.starts_with(with_keys) && said.ends_with("run: outboxd init"), "{said}");
        }
        init(&world, 0);
        assert_eq!(about_order(&world), "");
    }
}
