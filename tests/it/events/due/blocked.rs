//! A relay beside many blocked keys: it reads few pages for a new event, and misses nothing.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::scheduled::share_read;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

const RUN: [&str; 4] = ["--interval", "20ms", "--min-age", "0s"];

/// Returns an outbox in which one event waits behind a DEAD one for each of `keys` keys, and a queue. The DEAD event of the
/// key `n` has the id `n`.
fn blocked(keys: usize) -> (World, String) {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(&format!(
        "alter table event_outbox set (autovacuum_enabled = false);
        insert into event_outbox (event_id, event_type, payload, ordering_key, status)
        select gen_random_uuid(), '{queue}', '{{}}', 1 + n % {keys}, case when n < {keys} then 'DEAD' else 'WAITING' end
        from generate_series(0, 2 * {keys} - 1) as n"
    ));
    (world, queue)
}

#[test]
fn a_relay_finds_late_commits_and_unblocked_keys_below_the_newest_id() {
    let (mut world, queue) = blocked(6000);
    let mut writer = world.database.connect();
    let mut late = writer.transaction().unwrap();
    let insert = "insert into event_outbox (id, event_id, event_type, payload) overriding system value \
        values (-1, 'late', $1, '{}')";
    late.execute(insert, &[&queue]).unwrap();
    let first = world.insert(&queue, "{}");
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, 1);

    late.commit().unwrap();
    world.sql("update event_outbox set status = 'SKIPPED' where id = 17");
    world.sql("update event_outbox set status = 'WAITING' where id = 18");
    world.wait_for_published_by(&relay, 5);
    let mut expected = [first, -1, 6017, 18, 6018].map(|id| world.row(id).event_id);
    let mut arrived = world.arrivals(&queue);
    expected.sort();
    arrived.sort();
    assert_eq!(arrived, expected);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    /// The sweep would need 80 seconds to come back to these rows.
    #[test]
    fn a_relay_takes_over_the_keys_and_rows_that_another_session_has_held_for_a_while() {
        let mut world = World::new();
        let queue = world.queue();
        let held = ["null", "'a'", "'b'"].map(|key| world.insert_with(&queue, "{}", "ordering_key", key));
        world.insert_with(&queue, "{}", "ordering_key", "'a'");
        world.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, ordering_key, status)
            select 'e' || n, '{queue}', '{{}}', 'blocked', case n when 0 then 'DEAD' else 'WAITING' end
            from generate_series(0, 201000) as n"
        ));
        let (mut first, mut second) = (world.database.connect(), world.database.connect());
        let lock = "select from event_outbox where id = any($1) for update";
        let (mut without_key, mut with_keys) = (first.transaction().unwrap(), second.transaction().unwrap());
        without_key.execute(lock, &[&&held[..1]]).unwrap();
        with_keys.execute(lock, &[&&held[1..]]).unwrap();
        let relay = world.start(&["--interval", "200ms", "--min-age", "0s"]);
        let mut published = 0;
        for (holder, events) in [(without_key, 1), (with_keys, 3)] {
            // New events are sent for a while, so that the relay's passes have left the locked rows behind.
            let began = Instant::now();
            while began.elapsed() < Duration::from_secs(4) {
                world.insert(&queue, "{}");
                published += 1;
                world.wait_for_published_by(&relay, published);
            }
            holder.rollback().unwrap();
            published += events;
            world.wait_for_published_by(&relay, published);
        }
        relay.kill();
        an_idle_once_counts_only_a_part_of_very_many_blocked_events(&world);
    }

    /// This case shares the large table of the test above.
    fn an_idle_once_counts_only_a_part_of_very_many_blocked_events(world: &World) {
        let summary: Value =
            serde_json::from_str(&world.once(&["--json", "--min-age", "0s"], 0).stdout).unwrap();
        assert_eq!(
            (&summary["not_due"]["held_back"], &summary["not_due_more"]),
            (&json!(200_000), &json!(true))
        );
    }

    #[test]
    fn a_running_relay_does_not_rescan_blocked_keys_for_each_new_event() {
        let (mut world, queue) = blocked(30_000);
        let (_, one_search) = share_read(&mut world, |world| world.once(&["--min-age", "0s"], 0));
        let began = Instant::now();
        let (_, forty_events) = share_read(&mut world, |world| {
            let relay = world.start(&RUN);
            for count in 1..=40 {
                let id = world.insert_with(&queue, "{}", "ordering_key", &format!("'new-{count}'"));
                wait_until("the new event leaves", DEADLINE, || {
                    (world.row(id).status == "PUBLISHED").then_some(())
                });
            }
            relay.kill();
        });
        // The sweep reads these rows again at most every twelve seconds, however few events are sent in that time.
        let sweeps = began.elapsed().as_secs_f64() / 12.0;
        let read_max = (4.0 + sweeps) * one_search;
        assert!(forty_events < read_max, "{forty_events} against {one_search}, with {sweeps} sweeps");
    }

    /// Each attempt to lock a row reads one entry of an index on id, so those entries are an upper limit for the attempts.
    #[test]
    fn a_relay_looks_up_a_key_once_for_each_attempt_to_lock_its_head() {
        const KEYS: i64 = 4000;
        let mut world = World::new();
        world.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, ordering_key)
            select 'e' || n, 't', '{{}}', n from generate_series(1, {KEYS}) as n"
        ));
        let mut other = world.database.connect();
        other.batch_execute("begin; select from event_outbox for update").unwrap();
        let _relay = world.start(&["--interval", "500ms", "--min-age", "0s"]);
        let counts = "select sum(idx_scan) filter (where is_by_key)::int8, sum(idx_tup_read) filter (where not is_by_key)::int8
            from pg_stat_user_indexes, lateral (select pg_get_indexdef(indexrelid) like '%ordering_key%' as is_by_key) as kind
            where relname = 'event_outbox'";
        let (lookups, attempts_max) =
            wait_until("the relay has asked for the keys many times", DEADLINE, || {
                let row = world.client.query_one(counts, &[]).unwrap();
                Some((row.get::<_, i64>(0), row.get::<_, i64>(1)))
                    .filter(|(lookups, _)| *lookups >= 12 * KEYS)
            });
        assert!(lookups <= attempts_max, "{lookups} lookups for at most {attempts_max} attempts");
    }

    #[test]
    fn without_the_index_by_due_time_a_relay_still_finds_an_old_event_that_becomes_due() {
        let (mut world, queue) = blocked(6000);
        world.sql("drop index event_outbox_due");
        let scheduled = world.insert_with(&queue, "{}", "available_at", "now() + '1 day'");
        world.insert(&queue, "{}");
        let relay = world.start(&RUN);
        world.wait_for_published_by(&relay, 1);

        world.sql(&format!("update event_outbox set available_at = now() + '3 s' where id = {scheduled}"));
        world.wait_for_published_by(&relay, 2);
        assert!(!relay.output().1.contains("outage"), "{relay}");
    }
}
