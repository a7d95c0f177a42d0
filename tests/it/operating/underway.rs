//! Commands that run while a relay has events in flight.

use serde_json::json;

use super::{json, leaves, leaves_json, write_keyed};
use crate::harness::Direction::ToClient;
use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, database_env};

#[test]
fn retry_and_skip_neither_wait_for_nor_change_an_event_in_flight() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let queue = world.queue();
    let mut relay = world.start(&["--interval", "100ms", "--publish-timeout", "60s"]);
    let first = world.insert(&queue, "{}");
    wait_until("the relay to be at work", DEADLINE, || {
        (world.row(first).status == "PUBLISHED").then_some(())
    });

    // The next event is sent, but its confirm does not arrive.
    proxy.stall(ToClient);
    let columns = "status, fail_count, created_at, ordering_key";
    let id = world.insert_with(&queue, "{}", columns, "'FAILED', 1, now() - interval '1 hour', 'k'");
    let text = id.to_string();
    wait_until("the event to be on its way", DEADLINE, || {
        (json(&world, &["show", &text])["due"]["state"] == "sending").then_some(())
    });
    let follower = write_keyed(&mut world, "k", ("created_at", "now() - interval '1 hour'")).to_string();
    let held = json(&world, &["show", &follower]);
    assert_eq!(held["due"]["state"], "held_back", "{held}");

    let before = world.row(id);
    let retried = leaves_json(&world, &["retry", "--id", &text, "--status", "failed"]);
    assert_eq!((&retried["changed"], &retried["being_sent"]), (&json!(0), &json!(1)), "{retried}");
    let skipped = leaves(&world, &["skip", "--key", "k", "--head"]);
    assert!(skipped.contains(", is locked by another session"), "{skipped}");
    assert_eq!(world.row(id), before);

    proxy.heal();
    wait_until("its confirm to be written", DEADLINE, || (world.row(id).status == "PUBLISHED").then_some(()));
    assert_eq!(leaves_json(&world, &["skip", "--id", &text])["matched"], 0);
    relay.signal("TERM");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
}

/// A policy holds the command's statement after it has taken its snapshot, and before it locks the row. Beside an index on
/// (status, id), the statement finds the row by a ctid that is then out of date.
#[test]
fn retry_and_skip_do_not_blame_the_table_for_a_row_that_another_session_has_just_updated() {
    let mut world = World::new();
    let role = world.create_role("select, update");
    world.sql(
        "create index on event_outbox (status, id);
         create function wait_before_locking(bigint) returns boolean language sql as $$
             select pg_advisory_xact_lock_shared(1) where current_query() like '%with outboxd_free as%';
             select true
         $$;
         alter table event_outbox enable row level security;
         create policy waits on event_outbox using (wait_before_locking(id))",
    );
    let waits = "select count(*) > 0 from pg_locks join pg_database on oid = database
        where not granted and datname = current_database()";
    for command in ["retry", "skip"] {
        let id = world.insert_with("t", "{}", "status, fail_count", "'DEAD', 3").to_string();
        world.sql("select pg_advisory_lock(1)");
        let running = Proc::spawn(OUTBOXD, &[command, &id, "--json"], &database_env(&role.url));
        wait_until("the command to wait", DEADLINE, || {
            world.client.query_one(waits, &[]).unwrap().get::<_, bool>(0).then_some(())
        });
        world.sql("update event_outbox set fail_count = 4");
        world.sql("select pg_advisory_unlock(1)");
        let report: serde_json::Value = serde_json::from_str(&running.wait(DEADLINE).stdout).unwrap();
        assert_eq!((&report["matched"], &report["kept"]), (&json!(1), &json!(0)), "{report}");
    }
}
