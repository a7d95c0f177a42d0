//! A row id can be reused for a new event. The relay must not apply its memory of the old event to the new one.

use std::time::Duration;

use outboxd::relay::{Answer, Relay, Stage1, Stop};

use crate::harness::{Direction, wait_until};
use crate::world::{DEADLINE, World};

const REFUSE: &str =
    "create function refuse() returns trigger language plpgsql as $$ begin raise 'not now'; end $$;
    create trigger refuse before update on event_outbox for each row when (old.payload = 'old')
        execute function refuse()";

/// Empties the table, and writes the event of row 1.
fn replace(world: &mut World, event_id: &str, created_at: &str, event_type: &str, payload: &str) {
    let sql = format!(
        "truncate event_outbox restart identity;
         insert into event_outbox (event_id, created_at, event_type, payload)
         values ('{event_id}', '{created_at}', '{event_type}', '{payload}')"
    );
    world.sql(&sql);
}

fn bodies(world: &World, queue: &str) -> Vec<String> {
    world.broker.drain_ready(queue).iter().map(|it| it.text().to_owned()).collect()
}

#[test]
fn a_new_event_is_not_deferred_because_of_the_old_event_with_its_row_id() {
    let mut world = World::new();
    let (queue, mut relay) = (world.queue(), Relay::with(world.settings()));
    world.sql(REFUSE);
    replace(&mut world, "1", "2020-01-01", "nowhere", "old");
    assert_eq!(relay.tick(&Stop::new()).tally.unwritten, 1);
    replace(&mut world, "1", "2020-01-02", &queue, "new");
    assert_eq!(relay.tick(&Stop::new()).tally.published, 1);
}

#[test]
fn stage_1_sends_a_new_event_with_a_reused_row_id_but_does_not_resend_the_old_one() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), Stage1::start_with(world.settings()).unwrap());
    let publish = || stage1.publish_now(&["1"], DEADLINE).remove(0);
    world.sql(REFUSE);
    replace(&mut world, "1", "2020-01-01", &queue, "old");
    assert_eq!(publish(), Answer::Published);
    wait_until("its settle is over", DEADLINE, || (publish() == Answer::AlreadyPublished).then_some(()));
    replace(&mut world, "1", "2020-01-02", &queue, "new");
    assert_eq!(publish(), Answer::Published);
    assert_eq!(bodies(&world, &queue), ["old", "new"]);
}

/// A failover to a standby that lags behind can reuse a row id in this way.
#[test]
fn a_confirm_from_a_lost_claim_does_not_mark_a_new_event_with_the_same_row_id() {
    let mut world = World::new();
    let queue = world.queue();
    let road = world.proxy_broker();
    let settings = world.builder().interval(Duration::from_millis(100)).build().unwrap();
    let relay = Relay::with(settings).spawn().unwrap();
    let published = |world: &mut World| {
        world.wait_for_published(1);
    };
    replace(&mut world, "0", "2020-01-01", &queue, "first");
    published(&mut world);
    road.stall(Direction::ToClient);
    replace(&mut world, "1", "2020-01-01", &queue, "old");
    wait_until("it is sent", DEADLINE, || (world.broker.queue_len(&queue) == 2).then_some(()));
    // The table is locked, so that the relay cannot claim the old event again before it is replaced.
    let lose = "begin; select pg_terminate_backend(pid) from pg_stat_activity
        where datname = current_database() and application_name = 'outboxd'; lock table event_outbox";
    world.sql(lose);
    replace(&mut world, "1", "2020-01-02", &queue, "new");
    world.sql("commit");
    road.heal();
    published(&mut world);
    drop(relay);
    assert_eq!(bodies(&world, &queue), ["first", "old", "new"]);
}

#[test]
fn stage_1_does_not_hang_on_duplicate_event_ids_that_exceed_batch_bytes() {
    let mut world = World::new();
    let queue = world.queue();
    let twins = format!(
        "alter table event_outbox drop constraint event_outbox_event_id_key;
         insert into event_outbox (event_id, event_type, payload)
         select 'twin', '{queue}', repeat('x', 2000) from generate_series(1, 2)"
    );
    world.sql(&twins);
    let settings = world.builder().set("batch_bytes", "3000B").build().unwrap();
    assert_eq!(Stage1::start_with(settings).unwrap().publish_now(&["twin"], DEADLINE), [Answer::Published]);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_status_update_that_the_table_rejected_is_retried_only_on_the_same_event() {
        for (event_id, created_at, sent) in [
            ("2", "2020-01-01", &["old", "new"][..]),
            ("1", "2020-01-01 00:00:00.000001", &["old", "new"]),
            // This is the same event, as if restored from a backup, so it is not sent again.
            ("1", "2020-01-01", &["old"]),
        ] {
            let mut world = World::new();
            let (queue, mut relay) = (world.queue(), Relay::with(world.settings()));
            world.sql(REFUSE);
            replace(&mut world, "1", "2020-01-01", &queue, "old");
            assert_eq!(relay.tick(&Stop::new()).tally.unwritten, 1);
            replace(&mut world, event_id, created_at, &queue, "new");
            wait_until("it is published", DEADLINE, || {
                (relay.tick(&Stop::new()).tally.published == 1).then_some(())
            });
            assert_eq!(bodies(&world, &queue), sent, "{event_id} {created_at}");
        }
    }

    #[test]
    fn events_with_a_reused_id_are_told_apart_by_destination_or_payload() {
        for (created_at, routing_key) in [("null", "null"), ("'2020-01-01'", "$1::text")] {
            let mut world = World::new();
            let (queue, mut relay) = (world.queue(), Relay::with(world.settings()));
            world.sql(&format!("{REFUSE}; alter table event_outbox alter created_at drop not null"));
            for (payload, routing_key) in [("old", "null"), ("new", routing_key)] {
                world.sql("truncate event_outbox restart identity");
                let sql = format!(
                    "insert into event_outbox (event_id, event_type, payload, created_at, routing_key)
                 values ('1', $1::text, '{payload}', {created_at}, {routing_key})"
                );
                world.client.execute(&sql, &[&queue]).unwrap();
                let _ = relay.tick(&Stop::new());
            }
            assert_eq!(bodies(&world, &queue), ["old", "new"], "{created_at}");
        }
    }
}
