//! A remedy that the library gives names nothing that cannot help its caller.

use std::time::Duration;

use outboxd::{NewEvent, append, inbox};

use crate::world::World;

#[test]
fn a_consumer_that_lacks_a_privilege_is_not_told_of_the_relays_role() {
    let mut world = World::new();
    world.sql(inbox::schema_sql());
    let role = world.create_role("select").name;
    world.sql(&format!("set role {role}"));
    let recording = inbox::first_time(&mut world.client.transaction().unwrap(), "billing", "e").unwrap_err();
    let purging = inbox::purge(&mut world.client, Duration::ZERO, 1).unwrap_err();
    for error in [recording, purging] {
        let remedy = error.remedy().unwrap();
        assert!(remedy.contains("a consumer's role") && !remedy.contains("relay"), "{error}");
    }
}

#[test]
fn a_writer_that_a_policy_rejects_is_told_of_row_security() {
    let mut world = World::new();
    let role = world.create_role("insert").name;
    world.sql(&format!("alter table event_outbox enable row level security; set role {role}"));
    let error = append(&mut world.client.transaction().unwrap(), &NewEvent::new("t")).unwrap_err();
    let remedy = error.remedy().unwrap();
    assert!(remedy.contains("row security") && !remedy.contains("grant"), "{error}");
}
