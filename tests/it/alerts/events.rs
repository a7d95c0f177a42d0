//! The alerts about the outbox's events.

use super::{assert_alerts, assert_printed, assert_quiet, let_pass, run, write};
use crate::harness::{AmqpValue, unique};
use crate::world::{DEADLINE, World, run_in_shell};

const LAST_WEEK: &str = "now() - interval '7 days'";
const TOMORROW: &str = "now() + interval '1 day'";

#[test]
fn a_due_event_is_late_after_five_minutes_and_two_intervals() {
    let mut world = World::new();
    assert_eq!(run(&world, &["--json"]).stdout, "{\"alerts\":[]}\n");
    write(&mut world, 1, "created_at", "now() - interval '3 minutes'");
    assert_quiet(&world, &[]);
    assert_alerts(&world, &["--max-wait", "30s"], 75, &["due"]);

    let_pass(&mut world, "10 minutes");
    assert!(assert_alerts(&world, &[], 75, &["due"]).contains("outboxd show row:1"));
    for flags in [["--interval", "15m"], ["--min-age", "12m"], ["--max-wait", "1h"]] {
        assert_quiet(&world, &flags);
    }
}

#[test]
fn the_alert_for_events_that_wait_for_a_mistyped_exchange_leads_to_the_command_that_names_it() {
    let mut world = World::new();
    let mistyped = unique("ordres");
    world.configure(&format!("[[route]]\nevent_type = 't'\nexchange = '{mistyped}'"));
    write(&mut world, 1, "created_at", LAST_WEEK);
    let mut relay = world.start(&[]);
    relay.wait_for_line(&mistyped, DEADLINE);

    let line = assert_printed(&world, &[], 75, &["due"]);
    let mut commands =
        line.split("see: ").skip(1).map(|rest| rest.split_once("; ").map_or(rest, |(first, _)| first));
    let check = commands.find(|command| command.starts_with("outboxd check")).expect(&line);
    let output = run_in_shell(check, &world.env());
    assert!(output.code != Some(0) && output.stdout.contains(&mistyped), "{output:?}");
}

#[test]
fn thousands_of_scheduled_events_hide_no_late_one() {
    let mut world = World::new();
    let scheduled = format!("{LAST_WEEK}, {TOMORROW}");
    write(&mut world, 5000, "created_at, available_at", &scheduled);
    assert_quiet(&world, &[]);
    for (available_at, fail_count) in [("null", 0), (LAST_WEEK, 0), (LAST_WEEK, 1)] {
        world.sql(&format!(
            "update event_outbox set available_at = {available_at}, fail_count = {fail_count} where id = 2500"
        ));
        assert!(assert_alerts(&world, &[], 75, &["due"]).contains("row:2500"));
    }
}

#[test]
fn a_table_without_the_indexes_by_due_time_is_judged_by_its_first_and_last_events() {
    let mut world = World::new();
    world.sql("drop index event_outbox_due");
    write(&mut world, 2000, "available_at", TOMORROW);
    assert_quiet(&world, &[]);
    write(&mut world, 1, "created_at", LAST_WEEK);
    assert_alerts(&world, &[], 75, &["due"]);
}

#[test]
fn a_second_failure_of_an_old_event_raises_an_alert_and_so_does_a_dead_event() {
    let mut world = World::new();
    world.insert(&unique("nobody"), "{}");
    let fail = |world: &mut World| {
        world.end_backoff();
        world.once(&["--backoff-base", "10m"], 75);
    };
    fail(&mut world);
    assert_quiet(&world, &[]);
    fail(&mut world);
    assert_alerts(&world, &[], 75, &["refused"]);
    assert_quiet(&world, &["--max-wait", "2h"]);
    fail(&mut world);
    assert!(assert_alerts(&world, &["--max-wait", "2h"], 75, &["dead"]).starts_with("1 dead event waits"));
}

/// A nack does not raise `fail_count`, so an event that has failed once keeps that count while the queue is full.
#[test]
fn a_full_queue_raises_an_alert_once_its_events_are_late() {
    let mut world = World::new();
    let queue = unique("full");
    let overflow = AmqpValue::LongString("reject-publish".into());
    world.broker.declare_queue(&queue, &[("x-max-length", AmqpValue::LongInt(0)), ("x-overflow", overflow)]);
    for status_and_count in ["'WAITING', 0", "'FAILED', 1"] {
        world.sql("delete from event_outbox");
        world.insert_with(&queue, "{}", "status, fail_count", status_and_count);
        world.once(&["--min-age", "0s", "--backoff-base", "10m"], 75);
        assert_quiet(&world, &[]);
        world.sql("update event_outbox set created_at = now() - interval '1 hour'");
        assert_alerts(&world, &[], 75, &["refused"]);
    }
}

#[test]
fn the_count_of_many_dead_events_is_a_lower_bound_and_a_paced_retry_is_healthy() {
    let mut world = World::new();
    let columns = "created_at, ordering_key, status";
    write(&mut world, 2500, columns, &format!("{LAST_WEEK}, 'key-' || n, 'DEAD'"));
    write(&mut world, 2500, columns, &format!("{LAST_WEEK}, 'key-' || n, 'WAITING'"));
    assert!(assert_alerts(&world, &[], 75, &["dead", "held_back"]).starts_with("at least 2000 dead events"));
    assert_eq!(world.outboxd(&["retry", "--status", "dead", "--rate", "1"]).code, Some(0));
    assert_quiet(&world, &[]);

    write(&mut world, 1, "status", "'DEAD'");
    assert_alerts(&world, &[], 75, &["dead"]);
}

#[test]
fn a_reminder_raises_an_alert_only_if_a_late_event_waits_behind_it() {
    let mut world = World::new();
    write(&mut world, 2, "ordering_key, created_at, available_at", &format!("'k', {LAST_WEEK}, {TOMORROW}"));
    assert_quiet(&world, &[]);
    write(&mut world, 1, "ordering_key", "'k'");
    assert_quiet(&world, &[]);
    let_pass(&mut world, "1 hour");
    assert!(assert_alerts(&world, &[], 75, &["held_back"]).contains("show row:3"));
}

#[test]
fn the_events_of_a_key_are_late_only_some_time_after_the_key_was_released() {
    let mut world = World::new();
    let values = format!("'k', {LAST_WEEK}, case n when 1 then 'DEAD' else 'WAITING' end");
    write(&mut world, 3, "ordering_key, created_at, status", &values);
    assert_alerts(&world, &["--on-dead", "skip"], 75, &["due", "dead"]);
    assert_eq!(world.outboxd(&["skip", "--status", "dead"]).code, Some(0));
    assert_quiet(&world, &[]);
    let_pass(&mut world, "1 hour");
    assert!(assert_alerts(&world, &[], 75, &["due"]).contains("due for 1h"));
}

#[test]
fn one_expired_event_raises_an_alert_for_an_hour_however_many_rows_are_newer() {
    let mut world = World::new();
    write(&mut world, 1, "created_at, expired_at", &format!("{LAST_WEEK}, '2000-01-01'"));
    write(&mut world, 10_000, "status, published_at", "'PUBLISHED', now()");
    world.once(&[], 0);
    let alert = assert_alerts(&world, &[], 75, &["expired"]);
    assert!(alert.starts_with("1 event has expired"), "{alert}");
    assert_alerts(&world, &["--retention", "0s"], 75, &["expired"]);
    let_pass(&mut world, "61 minutes");
    assert_quiet(&world, &[]);
    world.sql("select outbox_cancel(event_id) from event_outbox where status = 'EXPIRED'");
    assert_quiet(&world, &[]);
}

#[test]
fn without_its_index_the_alert_finds_an_expired_event_among_the_newest_rows() {
    let mut world = World::new();
    world.sql("drop index event_outbox_expired");
    assert!(world.outboxd(&["check"]).stdout.contains("can overlook expired events"));
    write(&mut world, 1, "status, available_at", "'EXPIRED', now()");
    assert_alerts(&world, &[], 75, &["expired"]);
    let_pass(&mut world, "61 minutes");
    assert_quiet(&world, &[]);
}

#[test]
fn an_unknown_status_and_a_date_in_the_future_raise_alerts() {
    let mut world = World::new();
    world.sql(
        "do $$ declare name name; begin
            for name in select conname from pg_constraint where conrelid = 'event_outbox'::regclass and contype = 'c' loop
                execute format('alter table event_outbox drop constraint %I', name);
            end loop;
        end $$",
    );
    write(&mut world, 1, "created_at", "now() + interval '30 seconds'");
    assert_quiet(&world, &[]);
    write(&mut world, 1, "created_at, available_at", &format!("{TOMORROW}, {TOMORROW}"));
    write(&mut world, 1, "status", "'waiting'");
    assert_alerts(&world, &[], 75, &["unknown_status", "future"]);
}

#[test]
fn a_policy_raises_an_alert_unless_it_shows_the_role_every_row() {
    let mut world = World::new();
    write(&mut world, 1, "status", "'SKIPPED'");
    world.database.url = world.create_role("select, update").url;
    world.sql("alter table event_outbox enable row level security");
    assert_alerts(&world, &[], 77, &["database"]);
    world.sql("create policy visible on event_outbox using (true)");
    assert_quiet(&world, &[]);
    world.sql("alter policy visible on event_outbox using (event_type = 't')");
    assert_alerts(&world, &[], 75, &["row_security"]);
}

#[test]
fn the_command_needs_only_to_read_and_waits_for_no_row_lock() {
    let mut world = World::new();
    write(&mut world, 3, "ordering_key, created_at", &format!("'k', {LAST_WEEK}"));
    world.database.url = world.create_role("select").url;
    world.sql("begin; update event_outbox set payload = '[]'");
    assert_alerts(&world, &[], 75, &["due"]);
    world.sql("rollback");
}

/// The smaller table has more rows than any query may read.
#[test]
fn the_command_reads_as_many_rows_of_a_large_table_as_of_a_small_one() {
    let rows_read = |events| {
        let mut world = World::new();
        // Without this constraint, the command also looks for unknown statuses among the newest rows.
        world.sql("alter table event_outbox drop constraint event_outbox_status_is_known");
        write(&mut world, events, "status, published_at", "'PUBLISHED', now()");
        let status = "case when n % 5 = 0 then 'FAILED' else 'WAITING' end";
        let due_time = format!("case when n % 2 = 0 then {TOMORROW} end");
        write(
            &mut world,
            events,
            "created_at, status, available_at",
            &format!("{LAST_WEEK}, {status}, {due_time}"),
        );
        assert_eq!(run(&world, &[]).code, Some(75));
        world.wait_for_statistics();
        let sql =
            "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'event_outbox'";
        world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0)
    };
    let (small, large) = (rows_read(11_000), rows_read(22_000));
    assert!(small > 10_000 && large <= small + 100, "{small} rows, and then {large}");
}

#[test]
fn an_unconfirmed_event_counts_as_refused_during_and_after_its_back_off() {
    let mut world = World::new();
    // The last event is a reminder whose first send was not confirmed, and which has had no back-off.
    for (due_in, is_refused) in [("1 hour", true), ("-1 second", true), ("-70 seconds", false)] {
        world.sql("delete from event_outbox");
        let times =
            format!("now() - interval '1 hour', now() - interval '1 minute', now() + interval '{due_in}'");
        let columns = "created_at, last_retried_at, available_at, last_error";
        write(&mut world, 1, columns, &format!("{times}, 'unconfirmed x3: connection lost'"));
        if is_refused {
            assert!(assert_alerts(&world, &[], 75, &["refused"]).contains("outboxd show row:"));
        } else {
            assert_quiet(&world, &[]);
        }
        let settings = outboxd::Settings::builder(&world.database.url, &world.amqp_url).build().unwrap();
        let backlog = outboxd::outbox::Outbox::with(&settings).backlog().unwrap();
        assert_eq!(backlog.oldest_refused.is_some(), is_refused, "{due_in}");
    }
}

#[test]
fn a_purge_by_a_retention_of_zero_leaves_the_alert_about_refused_events() {
    let mut world = World::new();
    write(&mut world, 5, "status, available_at, fail_count", "'EXPIRED', now(), 1");
    write(&mut world, 1, "status", "'SKIPPED'");
    assert!(world.outboxd(&["purge", "--retention", "0s"]).stdout.starts_with("purged 1 event"));
    assert_alerts(&world, &["--retention", "0s"], 75, &["expired"]);
}

#[test]
fn the_alert_about_expired_events_names_their_cause() {
    let mut world = World::new();
    // The broker returns an event for a missing queue, and nacks one for a full queue.
    for (life, attempt, cause) in [
        ("1 hour", "0, null, null", "an outage"),
        ("15 seconds", "0, null, null", "shorten interval"),
        ("15 seconds", "1, now(), '312 NO_ROUTE'", "the relay's log"),
        ("1 hour", "0, now(), 'nacked by the broker'", "the relay's log"),
    ] {
        world.sql("delete from event_outbox");
        let columns = "status, available_at, created_at, expired_at, fail_count, last_retried_at, last_error";
        write(
            &mut world,
            5,
            columns,
            &format!("'EXPIRED', now(), now() - interval '{life}', now(), {attempt}"),
        );
        let alerts = world.outboxd(&["alerts"]);
        assert!(alerts.code == Some(75) && alerts.stdout.contains(cause), "{alerts:?}");
    }
}
