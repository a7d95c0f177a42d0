//! Stage 1 (`Stage1::publish_now`) publishes committed events at once, and leaves any that it cannot send to the relay.

mod asked;
mod held_keys;
mod order;
mod settling;
mod together;
mod trouble;

use std::time::{Duration, Instant};

use outboxd::Settings;
use outboxd::relay::{Answer, Stage1};

use crate::harness::{unique, wait_until};
use crate::world::{DEADLINE, World};

/// Starts stage 1 with the default settings, in which `min_age` is half a minute.
fn stage1(world: &World) -> Stage1 {
    Stage1::start_with(world.settings()).unwrap()
}

/// Writes an event with the current time, as an application does, and returns its event id.
fn write(world: &mut World, event_type: &str) -> String {
    let id = world.insert_with(event_type, "{}", "created_at", "clock_timestamp()");
    world.row(id).event_id
}

fn now(stage1: &Stage1, event_id: &str) -> Answer {
    let answers = stage1.publish_now(&[event_id], DEADLINE);
    assert_eq!(answers.len(), 1);
    answers.into_iter().next().unwrap()
}

#[test]
fn publish_now_sends_a_committed_event_and_marks_it_published() {
    let mut world = World::new();
    let queue = world.queue();
    let event_id = write(&mut world, &queue);
    let stage1 = stage1(&world);
    assert_eq!(now(&stage1, &event_id), Answer::Published);
    assert_eq!(world.arrivals(&queue), std::slice::from_ref(&event_id));
    world.wait_for_published(1);
    assert_eq!(now(&stage1, &event_id), Answer::AlreadyPublished);
    assert_eq!(world.arrivals(&queue).len(), 0);
}

#[test]
fn publish_now_returns_a_separate_answer_for_each_event() {
    let mut world = World::new();
    let queue = world.queue();
    let nobody = unique("nobody");
    let keyed = |world: &mut World, values: &str| {
        let id = world.insert_with(&queue, "{}", "status, ordering_key, available_at", values);
        world.row(id).event_id
    };
    let dead = keyed(&mut world, "'DEAD', 'a', null");
    let behind_dead = keyed(&mut world, "'WAITING', 'a', null");
    let later = keyed(&mut world, "'WAITING', 'b', clock_timestamp() + interval '1 hour'");
    let locked = keyed(&mut world, "'WAITING', null, null");
    let good = keyed(&mut world, "'WAITING', 'c', null");
    let refused = write(&mut world, &nobody);
    let mut other = world.database.connect();
    let mut holder = other.transaction().unwrap();
    holder.execute("select from event_outbox where event_id = $1 for update", &[&locked]).unwrap();

    let asked = [&dead, &behind_dead, &later, &locked, &good, &refused, &String::from("nowhere"), &good];
    let answers = stage1(&world).publish_now(&asked, DEADLINE);
    assert_eq!(
        answers[..5],
        [
            Answer::Finished("DEAD".into()),
            Answer::HeldBack,
            Answer::NotDue,
            Answer::BeingSent,
            Answer::Published
        ]
    );
    assert!(matches!(&answers[5], Answer::Refused(reason) if reason.contains("NO_ROUTE")), "{answers:?}");
    assert_eq!(answers[6..], [Answer::NotFound, Answer::Published]);
    drop(holder);
    assert_eq!(world.arrivals(&queue), [good]);
}

#[test]
fn publish_now_sends_a_key_in_id_order_even_if_the_ids_are_given_in_reverse() {
    let mut world = World::new();
    let queue = world.queue();
    let ids: Vec<String> = (0..20)
        .map(|_| {
            let id = world.insert_with(&queue, "{}", "ordering_key", "'key'");
            world.row(id).event_id
        })
        .collect();
    let asked: Vec<&String> = ids.iter().rev().collect();
    let answers = stage1(&world).publish_now(&asked, DEADLINE);
    assert!(answers.iter().all(|it| *it == Answer::Published), "{answers:?}");
    assert_eq!(world.arrivals(&queue), ids);
}

#[test]
fn publish_now_leaves_an_event_waiting_while_the_broker_is_down_and_sends_it_afterwards() {
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_broker());
    proxy.refuse(true);
    let event_id = write(&mut world, &queue);
    let stage1 = stage1(&world);
    let started = Instant::now();
    let answers = stage1.publish_now(&[&event_id], Duration::from_secs(5));
    assert!(matches!(&answers[..], [Answer::Left(_)]), "{answers:?}");
    assert!(started.elapsed() < DEADLINE);
    let row = world.client.query_one("select status, fail_count from event_outbox", &[]).unwrap();
    assert_eq!((row.get::<_, &str>(0), row.get::<_, i32>(1)), ("WAITING", 0));
    proxy.refuse(false);
    wait_until("stage 1 publishes again", DEADLINE, || {
        let answers = stage1.publish_now(&[&event_id], Duration::from_secs(5));
        [Answer::Published, Answer::AlreadyPublished].contains(&answers[0]).then_some(())
    });
}

#[test]
fn publish_now_keeps_its_deadline_when_the_database_does_not_answer() {
    let world = World::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://u@127.0.0.1:{}/d", silent.local_addr().unwrap().port());
    let stage1 = Stage1::start_with(Settings::builder(&url, &world.amqp_url).build().unwrap()).unwrap();
    let answers = stage1.publish_now(&["x"], Duration::from_millis(300));
    assert!(matches!(&answers[..], [Answer::Left(reason)] if reason.contains("300ms")), "{answers:?}");
    let started = Instant::now();
    drop(stage1);
    assert!(started.elapsed() < DEADLINE);
}
