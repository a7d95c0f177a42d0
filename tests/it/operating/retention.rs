//! The setting `retention` in `run`.

use std::time::Duration;

use super::{DEAD, EXPIRED, FAILED, PUBLISHED, SCHEDULED, SKIPPED, write};
use crate::harness::{Direction, wait_until};
use crate::world::{DEADLINE, World};

#[test]
fn run_purges_finished_events_older_than_retention_and_keeps_publishing() {
    let mut world = World::new();
    let queue = world.queue();
    let kept = [DEAD, FAILED, SCHEDULED, EXPIRED].map(|kind| write(&mut world, kind));
    let expired_yesterday = (EXPIRED.0, "'EXPIRED', '2020-01-01', '2020-01-02', now() - interval '25 hours'");
    let gone = [PUBLISHED, expired_yesterday, SKIPPED].map(|kind| write(&mut world, kind));
    let young = world.insert_with("x", "{}", "status, published_at", "'PUBLISHED', now()");
    let mut relay = world.start(&["--retention", "1h", "--interval", "100ms"]);
    relay.wait_for_line("msg=\"retention: purged\" events=3", DEADLINE);
    let id = world.insert(&queue, "{}");
    wait_until("the event to be published", DEADLINE, || (world.row(id).status == "PUBLISHED").then_some(()));
    relay.signal("TERM");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
    let rows = world.client.query("select id from event_outbox order by id", &[]).unwrap();
    let ids: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(ids, [&kept[..], &[young, id]].concat(), "{gone:?}");
}

#[test]
fn run_purges_nothing_without_retention() {
    let mut world = World::new();
    let queue = world.queue();
    let old = write(&mut world, PUBLISHED);
    let mut relay = world.start(&["--interval", "20ms"]);
    for _ in 0..3 {
        let id = world.insert(&queue, "{}");
        wait_until("the event to be published", DEADLINE, || {
            (world.row(id).status == "PUBLISHED").then_some(())
        });
    }
    relay.signal("TERM");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
    assert_eq!(world.row(old).status, "PUBLISHED");
}

#[test]
fn a_purge_that_runs_out_of_time_continues_at_the_next_poll_behind_the_rows_that_it_has_kept() {
    let mut world = World::new();
    // A purge reads 5,000 rows at a time.
    world.insert_many("kept", 6_000);
    world.sql("update event_outbox set status = 'DEAD'");
    write(&mut world, PUBLISHED);
    // With this delay on each answer, reading the first 5,000 rows outlasts the 50 ms that a poll gives to the purge.
    let proxy = world.proxy_database();
    proxy.delay(Direction::ToClient, Duration::from_millis(15));
    let mut relay = world.start(&["--retention", "1h", "--interval", "20ms"]);
    relay.wait_for_line("msg=\"retention: purged\" events=1", DEADLINE);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn a_large_purge_spans_several_polls_and_lets_a_new_event_through() {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many("old", 5_000);
        let sql = "update event_outbox set status = 'PUBLISHED', published_at = now() - interval '2 days'";
        world.client.execute(sql, &[]).unwrap();
        // The first batch writes an event, and each batch outlasts the time that a poll gives to the purge.
        let sql = format!(
            "create function purging() returns trigger language plpgsql as $$ begin
             insert into event_outbox (event_id, event_type, payload, created_at)
                 values ('new', '{queue}', '{{}}', now() - interval '1 hour') on conflict do nothing;
             perform pg_sleep(0.06); return null; end $$;
         create trigger purging after delete on event_outbox execute function purging();
         create table left_when_sent (events bigint);
         create function sent() returns trigger language plpgsql as $$ begin
             insert into left_when_sent select count(*) from event_outbox where event_type = 'old';
             return null; end $$;
         create trigger sent after update on event_outbox for each row when (new.status = 'PUBLISHED')
             execute function sent()"
        );
        world.sql(&sql);
        let mut relay = world.start(&["--retention", "1d", "--interval", "20ms", "-v"]);
        relay.wait_for_line("so far", DEADLINE);
        relay.wait_for_line("msg=\"retention: purged\" events=5000", DEADLINE);
        let left: i64 = wait_until("the event to be published", DEADLINE, || {
            world.client.query_opt("select events from left_when_sent", &[]).unwrap().map(|row| row.get(0))
        });
        assert!(left > 0, "the purge was over before the event was sent");
        relay.signal("TERM");
        assert_eq!(relay.wait(DEADLINE).code, Some(0));
        assert_eq!(world.published(), 1);
    }
}
