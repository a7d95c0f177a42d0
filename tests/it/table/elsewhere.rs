//! An outbox in a schema outside the search path is named, so that nobody relays from a second, empty table.

use crate::harness::Servers;
use crate::world::World;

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
