//! Late confirms are written, and new events are sent, despite many blocked keys, a long backlog or constant writers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use outboxd::testing::claims::Claimer;
use outboxd::testing::settles::{Confirm, settle_late};

use crate::harness::{unique, wait_until};
use crate::world::{DEADLINE, World};

/// The number of blocked keys, which is more than a claim reads at once. Each key has due events behind its first.
const KEYS: i64 = 12_000;

/// A confirm from before an operator's `retry` must not mark the row. The row shows the retry only until the next
/// attempt.
#[test]
fn a_late_confirm_does_not_publish_an_event_after_an_operators_retry_or_a_newer_failure() {
    let mut world = World::new();
    let queue = world.queue();
    let ids: Vec<i64> = (0..5).map(|_| world.insert(&queue, "{}")).collect();
    let [sent_again, retried, tried_since, tried_before, waiting] = ids[..] else { panic!("{ids:?}") };
    let mut set = |id: i64, what: &str| {
        let sql = format!("update event_outbox set {what} where id = {id}");
        world.sql(&sql);
    };
    set(sent_again, "status = 'PUBLISHED', published_at = now()");
    set(retried, "status = 'DEAD', fail_count = 3, last_error = 'NO_ROUTE'");
    let tried = "fail_count = 1, last_error = 'NO_ROUTE', available_at = now(), last_retried_at = now()";
    set(tried_since, &format!("status = 'FAILED', {tried} + interval '50 seconds'"));
    set(tried_before, &format!("status = 'FAILED', {tried} - interval '5 seconds'"));
    set(waiting, &format!("{tried} + interval '50 seconds'"));
    for (id, further) in [(sent_again, &["--status", "published", "--since", "1h"][..]), (retried, &[])] {
        let output = world.outboxd(&[&["retry", "--id", &id.to_string()], further].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let mut claimer = Claimer::with(&world.settings());
    let all: Vec<Confirm> = ids.iter().copied().map(Confirm::of).collect();
    let late = settle_late(&mut claimer, &all).unwrap();
    assert_eq!((late.written, late.rejected, late.pending), (vec![tried_before, waiting], vec![], vec![]));
    assert_eq!(world.published(), 2);
    // If the row already showed the retry when it was claimed, the confirm belongs to the new attempt and is written.
    let of_it = Confirm { retried: world.row(retried).last_error, ..Confirm::of(retried) };
    assert_eq!(settle_late(&mut claimer, &[of_it]).unwrap().written, [retried]);
}

#[test]
fn a_row_that_rejects_its_late_confirm_does_not_keep_other_rows_from_being_marked() {
    let mut world = World::new();
    let queue = world.queue();
    let ids: Vec<i64> = (0..3).map(|_| world.insert(&queue, "{}")).collect();
    let sql = format!(
        "alter table event_outbox add constraint odd check (id <> {} or status <> 'PUBLISHED')",
        ids[1]
    );
    world.sql(&sql);
    let mut claimer = Claimer::with(&world.settings());
    let confirmed: Vec<Confirm> = ids.iter().copied().map(Confirm::of).collect();
    let late = settle_late(&mut claimer, &confirmed).unwrap();
    let [refused] = &late.rejected[..] else { panic!("{late:?}") };
    assert!(refused.row == ids[1] && refused.error.to_string().contains("odd"), "{refused:?}");
    assert_eq!((late.written, late.pending), (vec![ids[0], ids[2]], vec![ids[1]]));
    let statuses: Vec<String> = ids.iter().map(|id| world.row(*id).status).collect();
    assert_eq!(statuses, ["PUBLISHED", "WAITING", "PUBLISHED"]);
}

#[test]
fn a_row_whose_update_waits_for_a_lock_delays_other_late_confirms_only_briefly() {
    const MANY: i64 = 100;
    let mut world = World::new();
    let queue = world.queue();
    let ids: Vec<i64> = (0..MANY).map(|_| world.insert(&queue, "{}")).collect();
    let waits = ids[37];
    world.sql(&format!(
        "create function waits() returns trigger language plpgsql as $$
                 begin perform pg_advisory_xact_lock(7); return new; end $$;
             create trigger waits before update on event_outbox for each row when (old.id = {waits})
                 execute function waits();
             select pg_advisory_lock(7)"
    ));
    let mut claimer = Claimer::with(&world.settings());
    let all: Vec<Confirm> = ids.iter().copied().map(Confirm::of).collect();
    // On a slow machine this may take more than one call.
    let mut open = all;
    wait_until("all others are written, and it is found", DEADLINE, || {
        let late = settle_late(&mut claimer, &open).unwrap();
        open.retain(|it| late.pending.contains(&it.row));
        (open.len() == 1 && late.rejected.iter().any(|it| it.row == waits && it.alone)).then_some(())
    });
    assert_eq!((world.published(), open[0].row), (MANY - 1, waits));
    world.sql("select pg_advisory_unlock(7)");
    assert_eq!(settle_late(&mut claimer, &open).unwrap().written, [waits]);
}

/// These tests need a large table, or a writer that keeps a core busy.
mod slow {
    use std::time::Instant;

    use super::*;

    #[test]
    fn due_events_are_sent_even_behind_a_very_large_number_of_blocked_keys() {
        let mut world = World::new();
        let queue = world.queue();
        let sql = "insert into event_outbox
                (event_id, event_type, payload, created_at, ordering_key, status, fail_count, available_at)
            select lpad(n::text, 26, '0'), $1, '{}', now() - interval '1 hour', 'key ' || n % $2::bigint,
                case when n < $2 then 'FAILED' else 'WAITING' end,
                case when n < $2 then 1 else 0 end,
                case when n < $2 then now() + interval '1 hour' end
            from generate_series(0, $2::bigint * 4 - 1) as n";
        world.client.execute(sql, &[&queue, &KEYS]).unwrap();
        let ready: Vec<i64> = (0..10).map(|_| world.insert(&queue, "{}")).collect();
        let output = world.once(&[], 0);
        assert_eq!(output.stdout, "claimed 10: published 10\n", "{output:?}");
        assert!(ready.iter().all(|id| world.row(*id).status == "PUBLISHED"));
        let idle: serde_json::Value = serde_json::from_str(&world.once(&["--json"], 0).stdout).unwrap();
        assert_eq!([&idle["not_due"]["backing_off"], &idle["not_due"]["held_back"]], [KEYS, KEYS * 3]);
    }

    #[test]
    fn a_failed_event_is_retried_although_writers_never_stop() {
        let mut world = World::new();
        let (queue, missing) = (world.queue(), unique("missing"));
        let id = world.insert(&missing, "{}");
        let args = ["--interval", "1s", "--min-age", "0s", "--backoff-base", "10ms", "--backoff-max", "10ms"];
        let _relay = world.start(&[&args[..], &["--max-failures", "1000", "--batch-rows", "20"]].concat());
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let mut client = world.database.connect();
            let (is_done, queue) = (&is_done, &queue);
            scope.spawn(move || {
                let began = Instant::now();
                let sql = "insert into event_outbox (event_id, event_type, payload, ordering_key)
                    select $1 || lpad(n::text, 12, '0'), $2, '{}', 'key ' || n from generate_series(1, 20) as n";
                while !is_done.load(Ordering::Relaxed) && began.elapsed() < DEADLINE * 3 {
                    let prefix = &ulid::Ulid::generate().to_string()[12..];
                    client.execute(sql, &[&prefix, queue]).unwrap();
                }
            });
            let started = Instant::now();
            let tried_again = wait_until("the event was tried three times", DEADLINE, || {
                (world.row(id).fail_count >= 3).then(|| started.elapsed())
            });
            world.broker.declare_queue(&missing, &[]);
            wait_until("the event is PUBLISHED", DEADLINE, || {
                (world.row(id).status == "PUBLISHED").then_some(())
            });
            is_done.store(true, Ordering::Relaxed);
            assert!(tried_again < DEADLINE);
        });
    }

    /// The table's trigger makes the backlog last for minutes. The next poll is an hour away, so only the busy drain
    /// can find the new events.
    #[test]
    fn new_events_overtake_a_backlog_unless_their_key_is_in_it() {
        for key in ["null", "'old ' || n % 7", "'old ' || n / 3"] {
            let mut world = World::new();
            let queue = world.queue();
            let backlog = format!(
                "insert into event_outbox (event_id, event_type, payload, created_at, ordering_key)
                 select n, '{queue}', '{{}}', now() - interval '1 hour', case when n % 5 = 0 then 'late' else {key} end
                 from generate_series(1, 20000) as n;
                 create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.02); return new; end';
                 create trigger slow before update on event_outbox for each row execute function slow()"
            );
            world.sql(&backlog);
            let _relay = world.start(&["--interval", "1h", "--min-age", "10m", "--batch-rows", "10"]);
            world.wait_for_more_published_than(0);
            let [late, plain, first, second] = ["'late'", "null", "'new'", "'new'"].map(|key| {
                world.insert_with(
                    &queue,
                    "{}",
                    "ordering_key, created_at",
                    &format!("{key}, now() - interval '1 hour'"),
                )
            });
            let young = format!("select outbox_append('{queue}', '{{}}') from generate_series(1, 50)");
            world.sql(&young);
            wait_until("the new events are PUBLISHED", DEADLINE, || {
                [plain, first, second].iter().all(|id| world.row(*id).status == "PUBLISHED").then_some(())
            });
            assert!(world.count("WAITING") > 15_000, "{key}");
            let sql = "select count(*) from event_outbox where (id = $1 or id > $2) and status = 'WAITING'";
            assert_eq!(world.client.query_one(sql, &[&late, &second]).unwrap().get::<_, i64>(0), 51, "{key}");
        }
    }
}
