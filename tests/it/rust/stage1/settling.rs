//! Stage 1 marks a confirmed event as soon as the database allows it, even if no further request arrives. It
//! also does so when it is dropped.

use std::time::{Duration, Instant};

use outboxd::relay::{Answer, Stage1};

use super::{now, stage1, write};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

#[test]
fn a_confirm_that_could_not_be_written_is_written_later_without_another_request() {
    let mut world = World::new();
    let queue = world.queue();
    let settings = world.builder().interval(Duration::from_millis(100)).build().unwrap();
    let stage1 = Stage1::start_with(settings).unwrap();
    let refuse = "
        create sequence tries;
        create function refuse() returns trigger language plpgsql as
            $$ begin perform nextval('tries'); raise exception 'not now'; end $$;
        create trigger refuse before update on event_outbox for each row execute function refuse()";
    world.sql(refuse);
    let id = write(&mut world, &queue);
    assert_eq!(now(&stage1, &id), Answer::Published);
    // The five updates are two test updates, the settle, and the drain's last two tries: all rows together, then row by
    // row.
    let mut tries = || -> i64 { world.client.query_one("select last_value from tries", &[]).unwrap().get(0) };
    wait_until("it has given up", DEADLINE, || (tries() >= 5).then_some(()));
    world.sql("drop trigger refuse on event_outbox");
    wait_until("the confirm is written", DEADLINE, || (world.published() == 1).then_some(()));
    world.once(&["--min-age", "0s"], 0);
    assert_eq!(world.arrivals(&queue), [id]);
}

/// A program may exit right after the drop, and an event that is not marked by then is sent again.
#[test]
fn dropping_stage_1_waits_up_to_a_second_until_a_confirmed_event_is_marked() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    world.sql(
        "create function linger() returns trigger language plpgsql as
            $$ begin perform pg_sleep(0.2); return new; end $$;
        create trigger linger before update on event_outbox for each row
            when (new.status = 'PUBLISHED') execute function linger()",
    );
    let id = write(&mut world, &queue);
    assert_eq!(now(&stage1, &id), Answer::Published);
    let began = Instant::now();
    drop(stage1);
    let waited = began.elapsed();
    assert!(world.published() == 1 || waited >= Duration::from_secs(1), "the drop waited for {waited:?}");
}

#[test]
fn dropping_stage_1_writes_a_confirm_that_an_outage_has_kept_from_the_table() {
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_database());
    let settings = world.builder().grace(4 * DEADLINE);
    let stage1 = Stage1::start_with(settings.build().unwrap()).unwrap();
    let id = write(&mut world, &queue);
    world.hold_settles();
    assert_eq!(now(&stage1, &id), Answer::Published);
    world.wait_for_held_settle();
    proxy.refuse(true);
    proxy.reset();
    // The held session would notice the reset only after its statement. Locking the row waits for that session's end.
    world.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity
            where datname = current_database() and wait_event = 'advisory';
        select from event_outbox for update",
    );
    world.release_settles();
    // After this answer, the idle thread pauses before it tries the database again.
    assert!(matches!(now(&stage1, "another"), Answer::Left(_)));
    proxy.refuse(false);
    drop(stage1);
    world.wait_for_published(1);
}
