//! After the answer `HeldBack`, stage 1 sends the key's events itself, and nobody else pays for that. No relay runs in
//! these tests, so an event that stage 1 leaves is never published.

use std::thread;
use std::time::Duration;

use outboxd::relay::{Answer, Stage1};
use outboxd::{NewEvent, Settings, append};

use super::order::append_keyed;
use super::{now, stage1};
use crate::harness::{Direction, Postgres, PostgresOptions, Servers, wait_until};
use crate::world::{DEADLINE, World};

/// Lets stage 1 catch up on another key. Keys are claimed in turn, so it has then asked for all that were held before.
fn wait_for_earlier_keys(world: &mut World, stage1: &Stage1) {
    let queue = world.queue();
    let ids = append_keyed(&mut world.client, &queue, &queue, 2);
    assert_eq!(now(stage1, &ids[1]), Answer::HeldBack);
    let sql = "select from event_outbox where event_id = $1 and status = 'PUBLISHED'";
    wait_until("the other key is sent", DEADLINE, || world.client.query(sql, &[&ids[1]]).unwrap().pop());
}

/// Writes a backlog with the key `long`, whose events have this age.
fn write_backlog(world: &mut World, queue: &str, count: usize, age: &str) {
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, ordering_key, created_at)
        select n, '{queue}', '{{}}', 'long', now() - interval '{age}' from generate_series(1, {count}) as n"
    ));
}

#[test]
fn a_call_that_is_held_back_makes_stage_1_send_the_whole_key() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    let ids = append_keyed(&mut world.client, &queue, "k", 150);
    // The missed event may be old, and the application's clock may be ahead.
    world.sql(
        "update event_outbox set created_at = now() + case id when 1 then interval '-1 hour' else '55 s' end",
    );
    assert_eq!(now(&stage1, &ids[1]), Answer::HeldBack);
    world.wait_for_published(150);
    assert_eq!(world.arrivals(&queue), ids);
}

#[test]
fn stage_1_sends_no_event_of_a_type_that_no_caller_has_handed_to_it() {
    let mut world = World::new();
    let (own, foreign, stage1) = (world.queue(), world.queue(), stage1(&world));
    let [missed, _, last] = [&own, &foreign, &own].map(|it| append_keyed(&mut world.client, it, "k", 1));
    assert_eq!(now(&stage1, &last[0]), Answer::HeldBack);
    // The second wait covers the claim that finds the foreign event at the key's head.
    (0..2).for_each(|_| wait_for_earlier_keys(&mut world, &stage1));
    assert_eq!((world.arrivals(&own), world.count("WAITING")), (missed, 2));

    let handed = append_keyed(&mut world.client, &foreign, "k", 1);
    now(&stage1, &handed[0]);
    wait_until("the key is sent", DEADLINE, || (world.count("WAITING") == 0).then_some(()));
}

#[test]
fn events_that_are_due_for_the_relay_are_left_to_it_if_they_are_many_or_include_another_type() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    write_backlog(&mut world, &queue, 100, "31 s");
    assert_eq!(now(&stage1, "100"), Answer::HeldBack);
    wait_for_earlier_keys(&mut world, &stage1);
    assert_eq!(world.count("WAITING"), 100);

    world.sql("delete from event_outbox where id <= 90; update event_outbox set event_type = 'foreign' where id = 95");
    assert_eq!(now(&stage1, "100"), Answer::HeldBack);
    wait_for_earlier_keys(&mut world, &stage1);
    assert_eq!(world.count("WAITING"), 10);
}

#[test]
fn an_ordinary_call_takes_one_claim_and_a_blocked_key_one_more() {
    let config = vec!["log_statement = 'all'".into()];
    let server = Postgres::start(&PostgresOptions { config, ..Default::default() });
    let mut world = World::on(server.database(), Servers::shared().amqp_url());
    assert_eq!(world.outboxd(&["init"]).code, Some(0));
    let count = |text: &str| std::fs::read_to_string(server.log_path()).unwrap().matches(text).count();
    // A key's name is in an array when its order is checked, and when it is claimed by name.
    let queries_for = |key: &str| count(&format!("{{{key}"));
    let (queue, stage1) = (world.queue(), stage1(&world));

    let ids = append_keyed(&mut world.client, &queue, "ordinary", 2);
    let before = queries_for("ordinary");
    assert_eq!(now(&stage1, &ids[0]), Answer::Published);
    (0..2).for_each(|_| wait_for_earlier_keys(&mut world, &stage1));
    assert_eq!(queries_for("ordinary") - before, 1);

    for (key, head) in [
        ("dead", "'DEAD', null"),
        ("scheduled", "'WAITING', now() + interval '1 hour'"),
        ("backing-off", "'FAILED', now() + interval '1 hour'"),
        ("failed", "'FAILED', now()"),
    ] {
        world.insert_with(&queue, "{}", "ordering_key, status, available_at", &format!("'{key}', {head}"));
        let ids = append_keyed(&mut world.client, &queue, key, 1);
        let before = queries_for(key);
        assert_eq!(now(&stage1, &ids[0]), Answer::HeldBack);
        (0..5).for_each(|_| wait_for_earlier_keys(&mut world, &stage1));
        assert_eq!(queries_for(key) - before, 2, "{key}");
    }
    assert_eq!(world.arrivals(&queue).len(), 1);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn no_caller_waits_for_a_key_that_is_100_000_events_behind() {
        let mut world = World::new();
        let (long, queue, proxy) = (world.queue(), world.queue(), world.proxy_broker());
        // With this delay, the backlog takes far longer than any deadline.
        proxy.delay(Direction::ToClient, Duration::from_millis(10));
        let builder = Settings::builder(&world.database.url, &world.amqp_url);
        let stage1 = Stage1::start_with(builder.min_age(Duration::from_secs(3600)).build().unwrap()).unwrap();
        write_backlog(&mut world, &long, 100_000, "0 s");
        for round in 0..20 {
            let behind = append_keyed(&mut world.client, &long, "long", 1);
            assert_eq!(now(&stage1, &behind[0]), Answer::HeldBack);
            wait_until("the backlog shrinks", DEADLINE, || {
                (world.broker.queue_len(&long) > round).then_some(())
            });
            let other = append_keyed(&mut world.client, &queue, "other", 1);
            assert_eq!(now(&stage1, &other[0]), Answer::Published);
        }
        wait_for_earlier_keys(&mut world, &stage1);
    }

    #[test]
    fn several_threads_and_stages_that_leave_calls_out_send_a_key_once_and_in_order() {
        const EACH: i64 = 50;
        let mut world = World::new();
        let queue = world.queue();
        let stages = [stage1(&world), stage1(&world)];
        thread::scope(|scope| {
            for stage1 in stages.iter().chain(&stages) {
                let mut client = world.database.connect();
                let event = NewEvent::new(&queue).ordering_key("k").ordered();
                scope.spawn(move || {
                    for number in 0..EACH {
                        let mut tx = client.transaction().unwrap();
                        let event_id = append(&mut tx, &event).unwrap();
                        tx.commit().unwrap();
                        if number % 10 != 0 {
                            now(stage1, &event_id);
                        }
                    }
                });
            }
        });
        world.wait_for_published(4 * EACH);
        let rows = world.client.query("select event_id from event_outbox order by id", &[]).unwrap();
        assert_eq!(world.arrivals(&queue), Vec::<String>::from_iter(rows.iter().map(|row| row.get(0))));
    }
}
