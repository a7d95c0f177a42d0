//! The alerts stay true if several waits or failures coincide, and if times or names are unusual.

use super::{assert_alerts, assert_printed, write};
use crate::world::World;

#[test]
fn the_event_that_has_waited_longest_is_named_whatever_its_id() {
    let mut world = World::new();
    write(&mut world, 1, "created_at, ordering_key", "now() - interval '1 minute', 'k'");
    write(&mut world, 2, "created_at", "now() - n * interval '1 hour'");
    assert!(assert_alerts(&world, &[], 75, &["due"]).contains("show row:3"));
}

#[test]
fn an_event_with_an_infinite_date_hides_no_late_event() {
    let mut world = World::new();
    write(&mut world, 1, "created_at", "'-infinity'");
    write(&mut world, 1, "created_at", "now() - interval '1 hour'");
    assert!(assert_alerts(&world, &[], 75, &["due"]).contains("show row:2"));
}

#[test]
fn an_event_with_a_damaged_last_error_is_still_reported_as_late() {
    let mut world = World::new();
    world.sql("create extension pg_surgery; alter table event_outbox alter last_error set storage external");
    let values = "'FAILED', 1, now() - interval '1 hour', repeat('x', 2300)";
    write(&mut world, 1, "status, fail_count, created_at, last_error", values);
    let sql = "select reltoastrelid::regclass::text from pg_class where relname = 'event_outbox'";
    let toast: String = world.client.query_one(sql, &[]).unwrap().get(0);
    world.sql(&format!("select heap_force_kill('{toast}', array(select ctid from {toast}))"));
    assert_alerts(&world, &[], 75, &["due"]);
}

#[test]
fn the_exit_code_is_that_of_the_database_if_both_servers_fail() {
    let mut world = World::new();
    let broker = world.proxy_broker();
    broker.refuse(true);
    assert_alerts(&world, &["--table", "missing"], 78, &["database", "broker"]);
}

#[test]
fn a_character_that_turns_the_direction_of_writing_is_escaped_in_an_alert() {
    let mut world = World::new();
    write(&mut world, 1, "status", "'DEAD'");
    world.sql("alter table event_outbox rename to \"a\u{202e}b\"");
    let line = assert_printed(&world, &["--table", "a\u{202e}b"], 75, &["dead"]);
    assert!(line.contains(r"a\u{202e}b") && !line.contains('\u{202e}'), "{line:?}");
}

/// This test waits until all test messages have timed out.
mod slow {
    use super::*;
    use crate::alerts::run;
    use crate::harness::{Proxy, rabbit};

    #[test]
    fn a_broker_that_confirms_nothing_raises_an_alert() {
        let (mut world, proxy) = (World::new(), Proxy::to_broker(rabbit().port()));
        world.amqp_url = format!("amqp://guest:guest@127.0.0.1:{}/%2F", proxy.port());
        proxy.mute(1);
        let output = run(&world, &[]);
        assert!(output.code == Some(69) && output.stdout.contains("did not confirm"), "{output:?}");
    }
}
