//! The output and exit code of `once` when both servers are up.

use super::ends;
use crate::harness::{Servers, unique};
use crate::world::{DEADLINE, World, as_logged};

#[test]
fn once_leaves_an_event_younger_than_min_age_and_says_why() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert_with(&queue, "{}", "created_at", "clock_timestamp()");
    let output = world.once(&[], 0);
    assert_eq!(
        output.stdout,
        "0 due; 1 younger than min_age 30s: to send without waiting, use --min-age 0s\n"
    );
    let row = world.row(id);
    assert_eq!((row.status.as_str(), row.attempted), ("WAITING", false), "{row:?}");
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.row(id).status, "PUBLISHED");
}

#[test]
fn once_lists_each_reason_why_events_are_not_due() {
    let mut world = World::new();
    world.insert_with("x", "{}", "created_at", "now()");
    world.insert_with("x", "{}", "status, fail_count, available_at", "'FAILED', 1, 'infinity'");
    world.insert_with(
        "x",
        "{}",
        "created_at, available_at",
        "now() - interval '1 hour', now() + interval '1 hour'",
    );
    let key = |status: &str| format!("'{status}', now() - interval '1 hour', 'order-7'");
    world.insert_with("x", "{}", "status, created_at, ordering_key", &key("DEAD"));
    world.insert_with("x", "{}", "status, created_at, ordering_key", &key("WAITING"));
    let expected = "0 due; 1 younger than min_age 30s: to send without waiting, use --min-age 0s; 1 failed and backing off, \
        the next is due at infinity: to retry now, run outboxd retry --status failed; \
        1 scheduled for later; 1 held back by the first event of their key: outboxd status shows that event\n";
    assert_eq!(world.once(&[], 0).stdout, expected);
}

#[test]
fn once_exits_with_75_only_if_an_event_failed_in_this_run() {
    let mut world = World::new();
    let nobody = unique("nobody");
    let id = world.insert(&nobody, "{}");
    let refused = world.once(&["--max-failures", "1"], 75);
    assert_eq!(refused.stdout, "claimed 1: dead 1\n", "{refused:?}");
    let row = world.row(id);
    assert_eq!((row.status.as_str(), row.fail_count), ("DEAD", 1), "{row:?}");
    let lines: Vec<_> = refused.stderr.lines().filter(|line| line.contains(&row.event_id)).collect();
    assert_eq!(lines.len(), 1, "{refused:?}");
    for part in [&nobody, "NO_ROUTE", &format!("there is no queue \"{nobody}\"")] {
        assert!(lines[0].contains(&as_logged(part)), "{part} in {lines:?}");
    }
    assert_eq!(world.once(&[], 0).stdout, "0 due\n");
}

#[test]
fn the_error_for_a_missing_table_suggests_init() {
    let world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    for arguments in [&["once"][..], &["enqueue", "x"], &["status"]] {
        let output = ends(78, arguments, &world.env());
        let told = if arguments == ["status"] { &output.stdout } else { &output.stderr };
        let expected = "table event_outbox does not exist: create it with: outboxd init";
        assert!(told.contains(expected), "{output:?}");
    }
}

#[test]
fn a_table_without_a_payload_column_is_reported_as_not_an_outbox() {
    let mut world = World::new();
    world.sql("alter table event_outbox drop column headers, drop column last_error");
    // Without these columns it is still an outbox, which `init` can complete.
    assert!(world.once(&[], 78).stderr.contains("lacks headers, last_error"));
    world.sql("alter table event_outbox drop column payload");
    let output = world.once(&[], 78);
    assert!(
        output.stderr.contains("table event_outbox is not an outbox: it has no column payload"),
        "{output:?}"
    );
}

#[test]
fn overlapping_runs_send_each_event_once() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 3_000);
    let mut other = world.start(&["--interval", "10ms"]);
    other.wait_for_line("msg=started", DEADLINE);
    for _ in 0..5 {
        world.once(&[], 0);
    }
    world.wait_for_published(3_000);
    other.signal("TERM");
    assert_eq!(other.wait(DEADLINE).code, Some(0));
    assert_eq!(world.broker.queue_len(&queue), 3_000);
}
