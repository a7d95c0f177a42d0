//! Which rows a run claims. Each rule for being due is tested at its limits, by the database's clock.

mod blocked;
mod ids;
mod max_age;
mod rounded;
mod scheduled;

use crate::world::World;

/// A row and its expected outcome.
struct Case {
    name: &'static str,
    /// `status, fail_count, created_at, available_at, expired_at`, as SQL.
    values: &'static str,
    /// The status after the run.
    becomes: &'static str,
    /// Whether its message arrives.
    sent: bool,
}

const COLUMNS: &str = "status, fail_count, created_at, available_at, expired_at";

fn sent(name: &'static str, values: &'static str) -> Case {
    Case { name, values, becomes: "PUBLISHED", sent: true }
}

fn unsent(name: &'static str, values: &'static str, becomes: &'static str) -> Case {
    Case { name, values, becomes, sent: false }
}

/// Checks the cases twice: beside 600 scheduled events, which make a claim use a different query, and then alone.
fn check(world: &mut World, arguments: &[&str], code: i32, cases: &[Case]) {
    check_beside(world, 600, arguments, code, cases);
    check_beside(world, 0, arguments, code, cases);
}

/// Writes the cases' rows, runs once, and compares every row and every message.
fn check_beside(world: &mut World, scheduled: usize, arguments: &[&str], code: i32, cases: &[Case]) {
    world.sql("truncate event_outbox restart identity");
    let queue = world.queue();
    let ids: Vec<i64> =
        cases.iter().map(|case| world.insert_with(&queue, "{}", COLUMNS, case.values)).collect();
    scheduled::schedule(world, &queue, scheduled, "status", "'WAITING'");
    world.once(arguments, code);
    let rows: Vec<_> = ids.iter().map(|id| world.row(*id)).collect();
    for (case, row) in cases.iter().zip(&rows) {
        assert_eq!(row.status, case.becomes, "{}, beside {scheduled}: {row:?}", case.name);
    }
    let mut arrived = world.arrivals(&queue);
    arrived.sort();
    let mut expected: Vec<String> =
        cases.iter().zip(&rows).filter(|(case, _)| case.sent).map(|(_, row)| row.event_id.clone()).collect();
    expected.sort();
    assert_eq!(arrived, expected, "the rows: {rows:#?}");
}

#[test]
fn a_waiting_event_is_due_once_it_is_as_old_as_min_age() {
    let cases = [
        sent("exactly as old as min_age", "'WAITING', 0, clock_timestamp() - interval '1 hour', null, null"),
        unsent("younger", "'WAITING', 0, clock_timestamp() - interval '57 minutes', null, null", "WAITING"),
        unsent("just written", "'WAITING', 0, clock_timestamp(), null, null", "WAITING"),
    ];
    check(&mut World::new(), &["--min-age", "1h"], 0, &cases);
}

#[test]
fn without_a_min_age_an_event_is_due_as_soon_as_it_is_written() {
    let cases = [
        sent("just written", "'WAITING', 0, clock_timestamp(), null, null"),
        sent("created far ahead", "'WAITING', 0, clock_timestamp() + interval '1 hour', null, null"),
        unsent("a little ahead", "'WAITING', 0, clock_timestamp() + interval '59 s', null, null", "WAITING"),
    ];
    check(&mut World::new(), &["--min-age", "0s"], 0, &cases);
}

#[test]
fn a_failed_event_is_due_when_its_back_off_is_over_whatever_its_age() {
    let cases = [
        sent("no back-off", "'FAILED', 1, clock_timestamp(), null, null"),
        sent("back-off over", "'FAILED', 1, clock_timestamp(), clock_timestamp(), null"),
        sent("long over", "'FAILED', 2, clock_timestamp(), '-infinity', null"),
        unsent(
            "back-off ahead",
            "'FAILED', 1, clock_timestamp() - interval '1 day', clock_timestamp() + interval '3 minutes', null",
            "FAILED",
        ),
        unsent("never again", "'FAILED', 1, '-infinity', 'infinity', null", "FAILED"),
    ];
    check(&mut World::new(), &[], 0, &cases);
}

#[test]
fn a_scheduled_event_is_not_sent_before_available_at() {
    let cases = [
        sent("time reached", "'WAITING', 0, clock_timestamp() - interval '1 hour', clock_timestamp(), null"),
        unsent(
            "time ahead",
            "'WAITING', 0, clock_timestamp() - interval '1 hour', clock_timestamp() + interval '3 minutes', null",
            "WAITING",
        ),
        unsent(
            "time reached but younger than min_age",
            "'WAITING', 0, clock_timestamp(), clock_timestamp() - interval '1 hour', null",
            "WAITING",
        ),
    ];
    check(&mut World::new(), &["--min-age", "5m"], 0, &cases);
}

#[test]
fn an_event_past_its_deadline_expires_unsent_even_if_it_is_not_due() {
    let cases = [
        unsent(
            "old",
            "'WAITING', 0, clock_timestamp() - interval '1 hour', null, clock_timestamp()",
            "EXPIRED",
        ),
        unsent("too young", "'WAITING', 0, clock_timestamp(), null, clock_timestamp()", "EXPIRED"),
        unsent(
            "scheduled for later",
            "'WAITING', 0, clock_timestamp(), clock_timestamp() + interval '1 day', clock_timestamp()",
            "EXPIRED",
        ),
        unsent("failed", "'FAILED', 1, clock_timestamp(), null, clock_timestamp()", "EXPIRED"),
        unsent(
            "failed and backing off",
            "'FAILED', 1, clock_timestamp(), 'infinity', '2020-01-01'",
            "EXPIRED",
        ),
        // The deadline wins over the failure limit, because an expired event needs no attention from an operator.
        unsent("failed at the limit", "'FAILED', 3, clock_timestamp(), null, clock_timestamp()", "EXPIRED"),
        sent("an hour ahead", "'WAITING', 0, '2020-01-01', null, clock_timestamp() + interval '1 hour'"),
        sent("at infinity", "'WAITING', 0, '2020-01-01', null, 'infinity'"),
        sent("the year 290000", "'WAITING', 0, '2020-01-01', null, '290000-01-01'"),
        sent("failed before", "'FAILED', 1, '2020-01-01', null, 'infinity'"),
    ];
    let mut world = World::new();
    check(&mut world, &[], 0, &cases);
    let sql = "select count(*) from event_outbox where status = 'EXPIRED'
        and (last_error is null or fail_count > 3 or published_at is not null)";
    let odd: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert_eq!(odd, 0, "each says why, counts no failure and has no time of publishing");
}

#[test]
fn a_time_that_the_application_left_unset_expires_no_event() {
    let cases = [
        sent("a deadline in the year 1", "'WAITING', 0, now() - interval '5 minutes', null, '0001-01-01'"),
        sent("a deadline at -infinity", "'FAILED', 1, now(), null, '-infinity'"),
        sent("a deadline in 1970", "'FAILED', 1, now(), null, '1970-01-01 00:00-08'"),
        sent("created in the year 1", "'WAITING', 0, '0001-01-01', null, null"),
        sent("created at -infinity", "'WAITING', 0, '-infinity', null, null"),
        unsent("scheduled", "'WAITING', 0, 'epoch', now() + interval '1 day', 'epoch'", "WAITING"),
        unsent("young", "'WAITING', 0, now(), null, 'epoch'", "WAITING"),
        unsent("a real deadline", "'FAILED', 1, now(), null, '1971-01-03'", "EXPIRED"),
    ];
    check(&mut World::new(), &["--min-age", "4m", "--max-age", "1h"], 0, &cases);
}

#[test]
fn the_operators_commands_take_an_unset_time_for_null() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_with(&queue, "{}", COLUMNS, "'DEAD', 3, now(), null, '0001-01-01'");
    world.insert_with(&queue, "{}", COLUMNS, "'WAITING', 0, '0001-01-01', null, null");
    world.outboxd(&["skip", "--older-than", "1d"]);
    assert_eq!(world.count("SKIPPED"), 0);
    let retried = world.outboxd(&["retry", "--status", "dead", "--rate", "100"]);
    assert!(retried.stdout.starts_with("retried 1 event") && retried.stderr.is_empty(), "{retried:?}");
}

#[test]
fn an_event_does_not_wait_for_min_age_if_it_could_expire_meanwhile() {
    let cases = [
        sent("within min_age", "'WAITING', 0, now(), null, now() + interval '50 minutes'"),
        sent("before the next poll", "'WAITING', 0, now(), null, now() + interval '1 hour 20 seconds'"),
        sent("before the poll after it", "'WAITING', 0, now(), null, now() + interval '1 hour 59 seconds'"),
        unsent("time enough", "'WAITING', 0, now(), null, now() + interval '1 hour 61 seconds'", "WAITING"),
        unsent(
            "scheduled",
            "'WAITING', 0, now(), now() + interval '10 minutes', now() + interval '50 minutes'",
            "WAITING",
        ),
    ];
    let mut world = World::new();
    check(&mut world, &["--min-age", "1h"], 0, &cases);

    let new = "'WAITING', 0, now(), null, null";
    for (max_age, case) in
        [("3659s", sent("a short max_age", new)), ("3661s", unsent("a long one", new, "WAITING"))]
    {
        check(&mut world, &["--min-age", "1h", "--max-age", max_age], 0, &[case]);
    }
}

#[test]
fn a_new_event_does_not_wait_for_min_age_if_a_later_event_of_its_key_could_expire_meanwhile() {
    let mut world = World::new();
    let queue = world.queue();
    for (key, life) in [("short", "50 minutes"), ("long", "2 hours")] {
        world.sql(&format!(
            "select outbox_append('{queue}', '{key} 1', '{key}');
             select outbox_append('{queue}', '{key} 2', '{key}', expires_in => '{life}')"
        ));
    }
    world.sql(&format!("select outbox_append('{queue}', 'no key')"));
    world.once(&["--min-age", "1h"], 0);
    assert_eq!(
        Vec::from_iter(world.broker.drain_ready(&queue).iter().map(|it| it.text())),
        ["short 1", "short 2"]
    );
}

#[test]
fn max_age_expires_waiting_events_but_not_failed_ones() {
    let cases = [
        unsent("over", "'WAITING', 0, clock_timestamp() - interval '1 hour', null, null", "EXPIRED"),
        unsent("old but scheduled", "'WAITING', 0, '2020-01-01', 'infinity', null", "WAITING"),
        unsent("since 1971", "'WAITING', 0, '1971-01-03', null, null", "EXPIRED"),
        sent("within", "'WAITING', 0, clock_timestamp() - interval '57 minutes', null, null"),
        sent("failed, however old", "'FAILED', 1, '2020-01-01', null, null"),
    ];
    check(&mut World::new(), &["--max-age", "1h"], 0, &cases);
}

#[test]
fn a_failed_event_becomes_dead_without_another_attempt_after_max_failures_was_lowered() {
    let cases = [
        unsent("at the limit", "'FAILED', 2, '2020-01-01', null, null", "DEAD"),
        unsent("above it", "'FAILED', 7, '2020-01-01', null, null", "DEAD"),
        unsent("backing off", "'FAILED', 2, '2020-01-01', 'infinity', null", "DEAD"),
        sent("below it", "'FAILED', 1, '2020-01-01', null, null"),
        // An operator set this event back to WAITING, so it gets another attempt.
        sent("waiting again", "'WAITING', 2, '2020-01-01', null, null"),
    ];
    let mut world = World::new();
    check(&mut world, &["--max-failures", "2"], 75, &cases);
    let sql = "select fail_count from event_outbox where status = 'DEAD' order by id";
    let counts: Vec<i32> = world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect();
    assert_eq!(counts, [2, 7, 2], "an event that is not sent costs no attempt");
}

#[test]
fn finished_and_dead_rows_and_unknown_statuses_are_never_changed() {
    let mut world = World::new();
    world.sql("alter table event_outbox drop constraint event_outbox_status_is_known");
    let queue = world.queue();
    for status in ["PUBLISHED", "DEAD", "EXPIRED", "SKIPPED", "waiting", "Failed", "NEW", "WAITING "] {
        let values = format!("'{status}', 9, '2020-01-01', '2020-01-01', '2020-01-01'");
        world.insert_with(&queue, "{}", COLUMNS, &values);
    }
    let rows = "select string_agg(event_outbox::text, ';' order by id) from event_outbox";
    let before: String = world.client.query_one(rows, &[]).unwrap().get(0);
    let output = world.once(&["--min-age", "0s", "--max-age", "1s", "--max-failures", "1"], 0);
    let after: String = world.client.query_one(rows, &[]).unwrap().get(0);
    assert_eq!(after, before);
    assert!(output.stdout.starts_with("0 due"), "{output:?}");
    assert_eq!(world.broker.queue_len(&queue), 0);
}

#[test]
fn one_worker_with_a_window_of_one_sends_in_the_order_of_ids() {
    let mut world = World::new();
    let queue = world.queue();
    // The higher ids are the older events, so the test would notice an order by time. There are only two batches,
    // because a drain of more batches also claims the newest rows once it has lasted a second.
    let ids: Vec<i64> = (1..=14)
        .map(|n| {
            let created = format!("clock_timestamp() - interval '1 hour' - {n} * interval '1 minute'");
            world.insert_with(&queue, "{}", "created_at", &created)
        })
        .collect();
    world.once(&["--workers", "1", "--window", "1", "--batch-rows", "7"], 0);
    let expected: Vec<String> = ids.iter().map(|id| world.row(*id).event_id).collect();
    assert_eq!(world.arrivals(&queue), expected);
}

#[test]
fn rows_with_ids_beyond_32_bits_are_published() {
    let mut world = World::new();
    let queue = world.queue();
    let mut ids = Vec::new();
    for start in [2_147_483_647, 4_294_967_295, i64::MAX - 1] {
        let sql = format!("alter table event_outbox alter column id restart with {start}");
        world.sql(&sql);
        ids.extend([world.insert(&queue, "{}"), world.insert(&queue, "{}")]);
    }
    assert_eq!(ids.last(), Some(&i64::MAX));
    // Each claim takes one row, so every id also serves as the start of the next claim.
    world.once(&["--batch-rows", "1"], 0);
    assert_eq!(world.published(), 6);
    assert_eq!(world.arrivals(&queue).len(), 6);
}

#[test]
fn events_with_extreme_created_at_are_sent_with_a_timestamp_only_if_amqp_can_hold_it() {
    let mut world = World::new();
    let queue = world.queue();
    let mut timestamps = Vec::new();
    for (status, created_at, timestamp) in [
        ("WAITING", "'infinity'", None),
        ("WAITING", "'5000-01-01 00:00:00Z'", Some(95_617_584_000)),
        ("WAITING", "'-infinity'", None),
        ("WAITING", "'1969-12-31 23:59:59Z'", None),
        ("WAITING", "'1970-01-01 00:00:00Z'", None),
        ("WAITING", "'1971-02-01 00:00:00Z'", Some(34_214_400)),
        ("FAILED", "'infinity'", None),
        ("FAILED", "'5000-01-01 00:00:00Z'", Some(95_617_584_000)),
    ] {
        let values = format!("'{status}', 0, {created_at}, null, null");
        let id = world.insert_with(&queue, "{}", COLUMNS, &values);
        timestamps.push((world.row(id).event_id, timestamp));
    }
    world.once(&["--workers", "1"], 0);
    let arrived = world.broker.drain_ready(&queue);
    let arrived: Vec<_> = arrived.iter().map(|it| (it.id().to_owned(), it.timestamp)).collect();
    assert_eq!(arrived, timestamps);
    assert_eq!(world.count("WAITING"), 0);
}

/// Checks in `zone` that due events are sent with correct times, young and scheduled ones wait, and an overdue one
/// expires.
fn check_in_time_zone(world: &mut World, zone: &str) {
    let name = world.database.name.clone();
    world.sql(&format!("alter database {name} set timezone = '{zone}'"));
    world.client = world.database.connect();
    let shown: String = world.client.query_one("show timezone", &[]).unwrap().get(0);
    assert_eq!(shown, zone);
    world.configure(&format!("time_zone = '{zone}'"));
    let queue = world.queue();
    let sent = world.insert_with(&queue, "{}", "created_at", "to_timestamp(1700000000)");
    let old = world.insert_with(&queue, "{}", "created_at", "clock_timestamp() - interval '1 hour'");
    let cases = [
        (sent, "PUBLISHED"),
        (old, "PUBLISHED"),
        (
            world.insert_with(&queue, "{}", "created_at", "clock_timestamp() - interval '57 minutes'"),
            "WAITING",
        ),
        (
            world.insert_with(
                &queue,
                "{}",
                "created_at, available_at",
                "'2020-01-01', clock_timestamp() + interval '3 minutes'",
            ),
            "WAITING",
        ),
        (
            world.insert_with(&queue, "{}", "created_at, expired_at", "'2020-01-01', clock_timestamp()"),
            "EXPIRED",
        ),
    ];
    world.once(&["--min-age", "1h", "--workers", "1"], 0);
    for (id, status) in cases {
        let row = world.row(id);
        assert_eq!(row.status, status, "{zone}: {row:?}");
    }
    let arrived = world.broker.drain_ready(&queue);
    let timestamps: Vec<_> = arrived.iter().map(|it| it.timestamp).collect();
    assert_eq!(timestamps.len(), 2, "{zone}");
    assert_eq!(timestamps.first(), Some(&Some(1_700_000_000)), "{zone}");
    let recent = "select published_at > clock_timestamp() - interval '10 minutes' \
             and published_at <= clock_timestamp() and last_retried_at <= clock_timestamp() \
         from event_outbox where id = $1";
    let recent: bool = world.client.query_one(recent, &[&sent]).unwrap().get(0);
    assert!(recent, "{zone}: the times that the relay wrote");
}

#[test]
fn due_times_and_timestamps_are_correct_in_a_database_that_is_not_in_utc() {
    check_in_time_zone(&mut World::new(), "Asia/Kathmandu");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn due_times_and_timestamps_are_correct_for_columns_without_time_zone() {
        for zone in ["Asia/Kathmandu", "America/St_Johns"] {
            let mut world = World::new();
            world.sql(
                "alter table event_outbox alter created_at type timestamp, alter available_at type timestamp, \
                 alter expired_at type timestamp, alter last_retried_at type timestamp, \
                 alter published_at type timestamp",
            );
            check_in_time_zone(&mut world, zone);
        }
    }
}
