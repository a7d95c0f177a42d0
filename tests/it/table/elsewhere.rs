//! An outbox in a schema outside the search path is named, so that nobody relays from a second, empty table.

use crate::harness::Servers;
use crate::world::{World, outboxd_on};

const OTHER: &str = "messaging.event_outbox";

fn without_outbox() -> World {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql("create schema messaging");
    world
}

/// Runs a command, expects the exit code, and returns whether the command has suggested the other table.
fn suggests_other(world: &World, arguments: &[&str], code: i32) -> bool {
    let output = world.outboxd(arguments);
    assert_eq!(output.code, Some(code), "{output:?}");
    (output.stdout + &output.stderr).contains(&format!("--table {OTHER}"))
}

#[test]
fn the_error_for_a_missing_table_and_the_first_init_name_the_outbox_of_another_schema() {
    let world = without_outbox();
    assert!(!suggests_other(&world, &["init", "--table", OTHER], 0));
    for command in ["once", "status", "alerts", "list", "check"] {
        assert!(suggests_other(&world, &[command], 78), "{command}");
    }
    assert!(!suggests_other(&world, &["init", "--table", "tenant.event_outbox"], 0));
    assert!(suggests_other(&world, &["init"], 0));
    assert!(!suggests_other(&world, &["init"], 0));
}

#[test]
fn a_table_of_the_same_name_that_is_no_outbox_is_not_suggested() {
    let mut world = without_outbox();
    world.sql(&format!("create table {OTHER} (payload text, sent bool)"));
    assert!(!suggests_other(&world, &["once"], 78));
    assert!(!suggests_other(&world, &["init"], 0));
}

/// Runs the SQL of `init --print` in three schemas, as a framework does that migrates each tenant's schema.
fn migrate_each_schema(init_flags: &[&str]) -> World {
    let mut world = without_outbox();
    let migration = world.outboxd(&[&["init", "--print"], init_flags].concat()).stdout;
    for schema in ["acme", "public", "globex"] {
        world.sql(&format!("create schema if not exists {schema}; set search_path = {schema}"));
        world.sql(&migration);
    }
    world
}

/// Returns the warning of `check` about other outboxes.
fn warning_of_check(database_url: &str, flags: &[&str]) -> Option<String> {
    let output = outboxd_on(database_url, &[&["check"], flags].concat());
    assert!(output.stdout.contains("has all required columns"), "{output:?}");
    output.stdout.lines().find(|line| line.starts_with("warning  table ")).map(str::to_owned)
}

#[test]
fn check_warns_of_the_outboxes_that_a_migration_has_made_in_each_tenants_schema() {
    let world = migrate_each_schema(&[]);
    let warning = warning_of_check(&world.database.url, &[]).unwrap();
    assert!(warning.contains("the outbox acme.event_outbox (and 1 more)"), "{warning}");
    assert_eq!(world.outboxd(&["check"]).code, Some(0));
    assert_eq!(warning_of_check(&world.database.url, &["--table", "public.event_outbox"]), None);
}

#[test]
fn check_does_not_warn_of_a_partition_a_source_or_another_services_outbox() {
    let mut world = migrate_each_schema(&[]);
    world.sql("set search_path = public");
    let role = world.create_role("select, update");
    assert_eq!(warning_of_check(&role.url, &[]), None, "the role may not use the tenants' schemas");

    world.sql(
        "create table history (like event_outbox) partition by list (status);
         create table messaging.event_outbox partition of history default",
    );
    world.configure(
        "[[source]]\ntable = 'a*.event_outbox'\npending = 'true'\ndone = 'delete'\n\
         event_type = 'event_type'\npayload = 'payload'",
    );
    let warning = warning_of_check(&world.database.url, &["--config", world.config_path()]).unwrap();
    assert!(warning.contains("the outbox globex.event_outbox, whose"), "{warning}");
}

/// This is the advice of `docs/stacks.md`.
#[test]
fn a_migration_that_names_the_schema_makes_one_outbox_for_all_tenants() {
    let mut world = migrate_each_schema(&["--table", "public.event_outbox"]);
    let queue = world.queue();
    world.sql(&format!(
        "set search_path = acme;
         select public.outbox_append('{queue}', '{{}}');
         select public.outbox_lock_keys(array['k']);
         select public.outbox_append_ordered('{queue}', '{{}}', 'k')"
    ));
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue).len(), 2);
    let outboxes = world.client.query("select from pg_class where relname = 'event_outbox'", &[]).unwrap();
    assert_eq!(outboxes.len(), 1);
}
