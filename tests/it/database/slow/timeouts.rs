//! After a timeout, the relay's next try is smaller than the one that failed.

use crate::database::{RUN, behind_a_proxy, goes_on};
use crate::harness::{Direction, together};
use crate::world::World;

/// These cases mostly wait, so they run in parallel.
#[test]
fn work_that_has_timed_out_is_repeated_in_smaller_parts() {
    together(&[
        a_claim_that_is_too_large_for_a_thin_link_is_followed_by_a_smaller_one,
        confirms_that_a_slow_trigger_has_left_pending_are_written_in_small_parts,
    ]);
}

fn a_claim_that_is_too_large_for_a_thin_link_is_followed_by_a_smaller_one() {
    let (mut world, database) = behind_a_proxy();
    let queue = world.queue();
    world.insert_many(&queue, 100);
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, 100);
    // A claim of all these events would take 27 s, and keeps its rows locked until they have crossed the link.
    database.bandwidth(Direction::ToClient, 75_000);
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, created_at)
         select n, '{queue}', repeat('1', 4000), now() - interval '1 hour' from generate_series(1, 500) as n"
    ));
    world.wait_for_more_published_than(100);
    database.heal();
    world.wait_for_published_by(&relay, 600);
    assert_eq!(world.arrivals(&queue).len(), 600, "{relay}");
}

fn confirms_that_a_slow_trigger_has_left_pending_are_written_in_small_parts() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql(
        "create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.02); return new; end';
         create trigger slow before update on event_outbox for each row execute function slow()",
    );
    // The first claim has 64 events. Marking the other 500 takes 10 s, which is longer than a settle may take.
    world.insert_many(&queue, 564);
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, 564);
    assert_eq!(world.arrivals(&queue).len(), 564, "{relay}");
}

#[test]
fn a_claim_that_could_not_commit_is_followed_by_one_of_a_new_relays_size() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 64);
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, 64);
    world.sql(
        "create sequence settles; create table sizes (number bigint, events bigint);
         create function fail_once() returns trigger language plpgsql as $$ begin
             if nextval('settles') = 1 then perform pg_terminate_backend(pg_backend_pid()); end if;
             insert into sizes select currval('settles'), count(*) from marked;
             return null;
         end $$;
         create trigger fail_once after update on event_outbox referencing new table as marked
             execute function fail_once()",
    );
    goes_on(&mut world, &queue, &relay);
    world.insert_many(&queue, 300);
    world.wait_for_published_by(&relay, 365);
    let first_size = "select events from sizes where events > 1 order by number limit 1";
    assert_eq!(world.client.query_one(first_size, &[]).unwrap().get::<_, i64>(0), 64);
}
