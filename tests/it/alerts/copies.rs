//! The alert about events in another schema's outbox of the same name.

use outboxd::relay::{Relay, Stop};

use super::{assert_alerts, assert_quiet};
use crate::world::World;

/// Runs the migration in a new schema, as a framework does for a tenant.
fn add_tenant(world: &mut World, schema: &str) {
    let migration = world.outboxd(&["init", "--print"]).stdout;
    world.sql(&format!("create schema {schema}; set search_path = {schema}"));
    world.sql(&migration);
    world.sql("reset search_path");
}

fn append(world: &mut World, schema: &str, age: &str) {
    let queue = world.queue();
    world.sql(&format!(
        "insert into {schema}.event_outbox (event_id, event_type, payload, created_at)
         values ('e', '{queue}', '{{}}', now() - interval '{age}')"
    ));
}

#[test]
fn a_late_event_in_a_copy_raises_an_alert_until_it_is_sent() {
    let mut world = World::new();
    for schema in ["acme", "empty", "globex"] {
        add_tenant(&mut world, schema);
    }
    append(&mut world, "acme", "1 minute");
    assert_quiet(&world, &[]);
    append(&mut world, "globex", "1 day");
    let line = assert_alerts(&world, &[], 75, &["other_outbox"]);
    assert!(line.contains("outbox globex.event_outbox, which"), "{line}");
    let line = assert_alerts(&world, &["--max-wait", "1s", "--interval", "1s"], 75, &["other_outbox"]);
    assert!(line.contains("acme.event_outbox (and at least 1 more)"), "{line}");

    assert_quiet(&world, &["--alert-ignore", "other_outbox"]);
    assert_quiet(&world, &["--table", "public.event_outbox"]);
    world.sql("update globex.event_outbox set available_at = now() + interval '1 day'");
    assert_quiet(&world, &[]);
    world.sql("update globex.event_outbox set available_at = null");
    world.once(&["--table", "globex.event_outbox"], 0);
    assert_quiet(&world, &[]);
}

#[test]
fn a_copy_that_is_a_source_is_judged_as_a_source() {
    let mut world = World::new();
    add_tenant(&mut world, "tenant_a");
    append(&mut world, "tenant_a", "1 day");
    world.configure(
        "[[source]]\ntable = 'tenant_*.event_outbox'\npending = 'true'\ndone = 'delete'\norder_by = 'id'\n\
         event_type = 'event_type'\npayload = 'payload'",
    );
    assert_alerts(&world, &[], 75, &["source_late"]);
}

/// A relay's role usually has no privilege in a tenant's schema, just as it has none in another service's.
#[test]
fn a_copy_that_cannot_be_read_raises_an_alert_until_a_relay_polls_it() {
    let mut world = World::new();
    add_tenant(&mut world, "acme");
    let role = world.create_role("select, update");
    let owner_url = std::mem::replace(&mut world.database.url, role.url.clone());
    assert_quiet(&world, &[]);

    // The server publishes a session's statistics at the latest when the session ends.
    let mut writer = postgres::Client::connect(&owner_url, postgres::NoTls).unwrap();
    let insert = "insert into acme.event_outbox (event_id, event_type, payload, available_at)
        values ('e', 't', '{}', now() + interval '1 day')";
    writer.batch_execute(insert).unwrap();
    drop(writer);
    world.wait_for_statistics();
    let line = assert_alerts(&world, &[], 75, &["other_outbox"]);
    assert!(line.contains("acme.event_outbox") && line.contains("cannot read"), "{line}");

    // The command that the alert suggests reads the table too, but sends nothing.
    world.database.url = owner_url.clone();
    assert!(world.outboxd(&["status", "--table", "acme.event_outbox"]).stdout.contains("WAITING"));
    world.wait_for_statistics();
    world.database.url = role.url.clone();
    assert_alerts(&world, &[], 75, &["other_outbox"]);

    world.database.url = owner_url;
    let mut relay = Relay::with(world.builder().set("table", "acme.event_outbox").build().unwrap());
    for _ in 0..100 {
        assert!(relay.tick(&Stop::new()).is_complete());
    }
    drop(relay);
    world.wait_for_statistics();
    world.database.url = role.url;
    assert_quiet(&world, &[]);
}

#[test]
fn a_copy_that_makes_the_query_fail_raises_an_alert_and_is_no_failure_of_the_database() {
    let mut world = World::new();
    world.sql(
        "create schema odd;
         create table odd.event_outbox as select 0 as fail_count, now() as available_at",
    );
    assert_alerts(&world, &[], 75, &["other_outbox"]);
    assert_quiet(&world, &["--table", "public.event_outbox"]);
}

#[test]
fn a_late_event_is_found_behind_hundreds_of_other_copies() {
    let mut world = World::new();
    world.sql(
        "do $$ begin for n in 100..310 loop
             execute format(
                 'create schema t%s create table event_outbox (id int, status text, fail_count int,
                      created_at timestamptz, available_at timestamptz);
                  insert into t%1$s.event_outbox values (1, ''WAITING'', 0, now() + interval ''1 hour'')', n);
         end loop; end $$",
    );
    assert_quiet(&world, &[]);
    world.sql("update t310.event_outbox set created_at = now() - interval '1 day'");
    assert!(assert_alerts(&world, &[], 75, &["other_outbox"]).contains("t310.event_outbox, which"));
}
