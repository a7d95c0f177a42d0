//! Stage 1 keeps the order of a key for any combination of requests, and holds back no event needlessly.

use std::thread;
use std::time::Duration;

use outboxd::relay::{Answer, Stage1};
use outboxd::{NewEvent, append, append_all};

use super::stage1;
use crate::harness::{Direction, Proxy, unique, wait_until};
use crate::world::{DEADLINE, World};

pub(super) fn append_keyed(
    client: &mut postgres::Client,
    queue: &str,
    key: &str,
    count: usize,
) -> Vec<String> {
    let mut tx = client.transaction().unwrap();
    let ids = append_all(&mut tx, &vec![NewEvent::new(queue).ordering_key(key); count]).unwrap();
    tx.commit().unwrap();
    ids
}

/// Stage 1 with a broker that answers late.
fn slow_stage1(world: &mut World) -> (Stage1, Proxy) {
    let proxy = world.proxy_broker();
    proxy.delay(Direction::ToClient, Duration::from_millis(50));
    (stage1(world), proxy)
}

/// A caller gets its answer before the claim commits, and that commit may wait for other events. The caller's next
/// event must not be reported as held back because of that.
#[test]
fn the_next_event_of_a_key_is_published_although_the_previous_claim_is_still_open() {
    let mut world = World::new();
    let (long, queue) = (world.queue(), world.queue());
    let (stage1, _proxy) = slow_stage1(&mut world);
    let mut first = append_keyed(&mut world.client, &long, "long", 10);
    let mine = append_keyed(&mut world.client, &queue, "k", 1);
    first.extend(mine.iter().cloned());
    let answers = thread::scope(|scope| {
        let waits = scope.spawn(|| stage1.publish_now(&first, DEADLINE));
        wait_until("the first is sent", DEADLINE, || (world.broker.queue_len(&queue) == 1).then_some(()));
        let second = append_keyed(&mut world.client, &queue, "k", 1);
        // This call asks for the same event again, and for the next one of its key.
        let again = [&mine[0], &second[0]];
        assert_eq!(stage1.publish_now(&again, DEADLINE)[1], Answer::Published);
        waits.join().unwrap()
    });
    assert!(answers.iter().all(|it| *it == Answer::Published), "{answers:?}");
    assert_eq!(world.arrivals(&queue).len(), 2);
}

#[test]
fn a_locked_event_is_reported_as_being_sent_and_holds_its_key_back() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    let ids = append_keyed(&mut world.client, &queue, "k", 2);
    let mut other = world.database.connect();
    let mut holder = other.transaction().unwrap();
    holder.execute("select from event_outbox where event_id = $1 for no key update", &[&ids[0]]).unwrap();
    assert_eq!(stage1.publish_now(&ids, DEADLINE), [Answer::BeingSent, Answer::HeldBack]);
    holder.rollback().unwrap();
    // The answers depend on whether stage 1 has already come back to the key by itself.
    stage1.publish_now(&ids, DEADLINE);
    world.wait_for_published(2);
    assert_eq!(world.arrivals(&queue), ids);
}

#[test]
fn a_refusal_is_answered_without_waiting_for_other_callers_events() {
    let mut world = World::new();
    let (long, nobody) = (world.queue(), unique("nobody"));
    let (stage1, proxy) = slow_stage1(&mut world);
    // These events take ten seconds, unless the proxy's delay is removed.
    let many = append_keyed(&mut world.client, &long, "long", 200);
    let mine = append_keyed(&mut world.client, &nobody, "k", 2);
    thread::scope(|scope| {
        let others = scope.spawn(|| stage1.publish_now(&many, DEADLINE));
        wait_until("the first is sent", DEADLINE, || (world.broker.queue_len(&long) > 0).then_some(()));
        let answers = stage1.publish_now(&mine, DEADLINE);
        assert!(!others.is_finished(), "it waited for the others");
        proxy.heal();
        assert!(matches!(&answers[..], [Answer::Refused(_), Answer::HeldBack]), "{answers:?}");
        assert!(others.join().unwrap().iter().all(|it| *it == Answer::Published));
    });
}

#[test]
fn key_order_is_kept_when_two_callers_publish_alternate_events_of_the_same_keys() {
    const ROUNDS: usize = 60;
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    let mut per_key = [Vec::new(), Vec::new()];
    let (mut even, mut odd) = (Vec::new(), Vec::new());
    for n in 0..ROUNDS {
        for (key, ids) in per_key.iter_mut().enumerate() {
            let mut tx = world.client.transaction().unwrap();
            let event = NewEvent::new(&queue).ordering_key(format!("key {key}"));
            let id = append(&mut tx, &event).unwrap();
            tx.commit().unwrap();
            ids.push(id.clone());
            if n % 2 == 0 { even.push(id) } else { odd.push(id) }
        }
    }
    thread::scope(|scope| {
        for ids in [&even, &odd] {
            let stage1 = stage1.clone();
            scope.spawn(move || {
                let mut open: Vec<&String> = ids.iter().collect();
                while !open.is_empty() {
                    let answers = stage1.publish_now(&open, DEADLINE);
                    let all = open.into_iter().zip(answers);
                    open = all
                        .filter(|(_, answer)| ![Answer::Published, Answer::AlreadyPublished].contains(answer))
                        .map(|(id, _)| id)
                        .collect();
                }
            });
        }
    });
    let arrived = world.arrivals(&queue);
    assert_eq!(arrived.len(), 2 * ROUNDS);
    for ids in per_key {
        let own: Vec<_> = arrived.iter().filter(|id| ids.contains(id)).cloned().collect();
        assert_eq!(own, ids);
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    /// Stage 1 sends a long key in several claims, so that other callers need not wait. The call still covers all its
    /// events.
    #[test]
    fn one_call_publishes_many_events_of_one_key_through_a_slow_broker() {
        let mut world = World::new();
        let queue = world.queue();
        let (stage1, _proxy) = slow_stage1(&mut world);
        let ids = append_keyed(&mut world.client, &queue, "k", 40);
        let answers = stage1.publish_now(&ids, DEADLINE);
        let others = answers.iter().filter(|it| **it != Answer::Published).count();
        assert_eq!(others, 0, "{answers:?}");
        assert_eq!(world.arrivals(&queue), ids);
    }
}
