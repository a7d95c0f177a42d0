//! A young event does not wait for `min_age` if a later event of its key could expire meanwhile. `sql/due.sql` has two
//! searches for such keys, which must agree.

use super::ordinary_day::Day;
use super::sql_texts::filled;
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

const UNBOUNDED: &str = "{key_has_short_lived}";
const BOUNDED: &str = "{key_has_later_short_lived}";

/// Returns whether the `part` finds a short-lived event for the event in `row`.
fn finds(world: &mut World, part: &'static str, row: i64) -> bool {
    let condition = filled(part, &[]).replace("\0life_min float8\0", "600");
    world
        .client
        .query_one(&format!("select {condition} from event_outbox where id = {row}"), &[])
        .unwrap()
        .get(0)
}

fn insert_short_lived(world: &mut World, event_type: &str) {
    world.insert_with(event_type, "{}", "ordering_key, expired_at", "'k', now() + interval '9 min'");
}

fn insert_published(world: &mut World, count: i64) {
    world.insert_many("sent", count);
    world.sql("update event_outbox set status = 'PUBLISHED' where event_type = 'sent'");
}

/// The published rows make a gap in the ids, as a batch or a sequence with a large step does.
#[test]
fn a_short_lived_event_is_found_however_far_the_ids_have_moved_on() {
    for gap in [1, 2000] {
        let mut world = World::new();
        let young = world.insert_with("t", "{}", "ordering_key", "'k'");
        insert_short_lived(&mut world, "t");
        insert_published(&mut world, gap);
        let other = world.insert_with("t", "{}", "ordering_key", "'other'");
        for part in [UNBOUNDED, BOUNDED] {
            assert_eq!(
                [young, other].map(|row| finds(&mut world, part, row)),
                [true, false],
                "{part}, {gap}"
            );
        }
    }
}

#[test]
fn beside_an_old_snapshot_the_bounded_search_steps_over_few_dead_rows() {
    let mut world = World::new();
    let mut report = world.database.connect();
    report.batch_execute("begin isolation level repeatable read; select 1").unwrap();
    insert_published(&mut world, 10_000);
    let young = world.insert_with("t", "{}", "ordering_key", "'k'");

    world.sql("begin; set local enable_sort = off; set local enable_seqscan = off");
    let so_far = |world: &mut World| -> i64 {
        let sql = "select pg_stat_get_xact_tuples_returned('event_outbox_unfinished'::regclass)";
        world.client.query_one(sql, &[]).unwrap().get(0)
    };
    let [unbounded, bounded] = [UNBOUNDED, BOUNDED].map(|part| {
        let before = so_far(&mut world);
        assert!(!finds(&mut world, part, young));
        so_far(&mut world) - before
    });
    assert!(unbounded > 10_000 && bounded < 1100, "{bounded} entries, against {unbounded}");
}

/// This test waits until the relay keeps its session, which takes 30 seconds.
mod slow {
    use super::*;

    #[test]
    fn a_relay_bounds_the_search_once_it_keeps_its_session() {
        let mut day = Day::new();
        let queue = day.queue.clone();
        day.world.insert_with(&queue, "{}", "ordering_key", "'k'");
        let relay = day.world.start(&["--min-age", "10m", "--interval", "1s"]);
        wait_until("a claim has the bound", DEADLINE, || {
            (day.count("as outboxd_recent (first_id)") > 0).then_some(())
        });
        let log = day.log();
        assert!(
            !log.split("for no key update skip locked")
                .next()
                .unwrap()
                .contains("as outboxd_recent (first_id)")
        );

        insert_short_lived(&mut day.world, &queue);
        day.world.wait_for_published_by(&relay, 2);
    }
}
