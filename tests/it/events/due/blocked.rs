//! A relay beside many blocked keys: it reads few pages for a new event, and misses nothing.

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
fn a_running_relay_does_not_rescan_blocked_keys_for_each_new_event() {
    let (mut world, queue) = blocked(30_000);
    let (_, one_search) = share_read(&mut world, |world| world.once(&["--min-age", "0s"], 0));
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
    assert!(forty_events < 4.0 * one_search, "{forty_events} against {one_search}");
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
