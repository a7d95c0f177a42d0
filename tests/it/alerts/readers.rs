//! `status`, `check` and the status page show the same alerts as `outboxd alerts`, and keep their exit codes.

use super::{assert_alerts, assert_quiet, write};
use crate::harness::wait_until;
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World};

const HELD_BACK: &str = "event has been held back for 1h";

fn printed(world: &World, command: &str) -> String {
    let output = world.outboxd(&[command, "--config", world.config_path()]);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout
}

#[test]
fn status_check_and_the_page_call_a_held_back_event_urgent() {
    let mut world = World::new();
    world.configure("exchange = 'amq.topic'");
    let times = "now() - interval '61 minutes', now() + interval '1 day'";
    write(&mut world, 2, "ordering_key, created_at, available_at", &format!("'k', {times}"));
    assert_quiet(&world, &[]);
    let status = printed(&world, "status");
    assert!(!status.contains("alert:") && !status.contains("blocked keys"), "{status}");
    assert!(printed(&world, "check").contains("no event is dead, backing off or blocked"));

    world.sql("update event_outbox set available_at = null where id = 2");
    assert!(assert_alerts(&world, &[], 75, &["held_back"]).contains(HELD_BACK));
    let status = printed(&world, "status");
    assert!(
        status.contains(&format!("alert: an {HELD_BACK}")) && status.contains("blocked keys 1"),
        "{status}"
    );
    assert!(printed(&world, "check").contains(HELD_BACK));

    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let addr = address(&mut relay);
    let page = wait_until("the page shows the alert", DEADLINE, || {
        Some(get(addr, "/").body).filter(|page| page.contains(HELD_BACK))
    });
    assert!(page.contains("<title>outboxd: error</title>"), "{page}");
}

/// A purge that runs each night leaves events that are a day older than the retention.
#[test]
fn status_and_check_warn_of_events_that_have_long_outlived_the_retention() {
    let mut world = World::new();
    let warning = "still in the table, although the retention is";
    let says = |world: &World| ["status", "check"].map(|command| printed(world, command).contains(warning));
    let old = "now() - interval '400 days'";
    write(&mut world, 1, "status, created_at", &format!("'DEAD', {old}"));
    write(
        &mut world,
        1,
        "status, created_at, published_at",
        &format!("'PUBLISHED', {old}, now() - interval '25 hours'"),
    );
    world.configure("exchange = 'amq.topic'\nretention = '1h'");
    assert_eq!(says(&world), [false, false]);

    world.sql(&format!("update event_outbox set published_at = {old} where id = 2"));
    assert_eq!(says(&world), [true, true]);
    world.configure("exchange = 'amq.topic'");
    assert_eq!(says(&world), [false, false]);
}

#[test]
fn the_search_for_blocked_keys_reads_only_the_ends_of_a_long_series_of_reminders() {
    let mut world = World::new();
    write(&mut world, 5000, "ordering_key, available_at", "'k', now() + interval '1 day'");
    assert!(!printed(&world, "status").contains("blocked keys"));
    world.wait_for_statistics();
    let sql = "select idx_tup_read from pg_stat_user_indexes where indexrelname = 'event_outbox_keys'";
    let entries: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert!((1..1000).contains(&entries), "{entries} entries");

    write(&mut world, 1, "ordering_key", "'k'");
    assert!(printed(&world, "status").contains("blocked keys 1"));
}

#[test]
fn no_command_calls_a_key_late_that_was_just_released_on_a_busy_table() {
    let mut world = World::new();
    world.configure("exchange = 'amq.topic'");
    write(&mut world, 1, "ordering_key, status, available_at", "'k', 'SKIPPED', now()");
    write(&mut world, 10_001, "status, published_at", "'PUBLISHED', now()");
    write(&mut world, 1, "ordering_key, created_at", "'k', now() - interval '20 hours 10 minutes'");
    let call_it_late = |world: &World| {
        ["status", "check", "alerts"].map(|it| {
            world.outboxd(&[it, "--config", world.config_path()]).stdout.contains("has been due for 20h")
        })
    };
    assert_eq!(call_it_late(&world), [false; 3]);
    world.sql("update event_outbox set available_at = null where id = 1");
    assert_eq!(call_it_late(&world), [true; 3]);
}

#[test]
fn an_old_expired_event_causes_no_warning_if_published_events_are_deleted_at_once() {
    let mut world = World::new();
    write(&mut world, 1, "status, created_at, available_at", "'EXPIRED', '2020-01-01', '2020-01-01'");
    for (retention, warns) in [("0s", false), ("1d", true)] {
        world.configure(&format!("retention = '{retention}'"));
        assert_eq!(printed(&world, "status").contains("outboxd purge"), warns, "{retention}");
    }
}
