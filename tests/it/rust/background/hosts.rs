//! Applications that embed the relay: several relays beside stage 1, observers that panic, and calls from async code.

use std::collections::HashSet;
use std::sync::mpsc;
use std::thread;

use outboxd::relay::{Answer, Happening, Relay, Stage1, Stop, Stopped};
use outboxd::{NewEvent, append_all};

use super::{builder, settings};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

#[test]
fn relays_and_stage_1_of_one_process_share_a_table_and_nothing_is_sent_twice() {
    const ROUNDS: usize = 30;
    let mut world = World::new();
    let queue = world.queue();
    let relays: Vec<_> = (0..2)
        .map(|_| {
            let settings = builder(&world).min_age(std::time::Duration::ZERO).build().unwrap();
            Relay::with(settings).spawn().unwrap()
        })
        .collect();
    let stages: Vec<_> = (0..2).map(|_| Stage1::start_with(settings(&world)).unwrap()).collect();
    thread::scope(|scope| {
        for stage1 in &stages {
            let (mut client, queue, relays) = (world.database.connect(), &queue, &relays);
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let mut tx = client.transaction().unwrap();
                    let ids = append_all(&mut tx, &vec![NewEvent::new(queue); 5]).unwrap();
                    tx.commit().unwrap();
                    relays.iter().for_each(|it| it.nudge());
                    for answer in stage1.publish_now(&ids, DEADLINE) {
                        let fine = [Answer::Published, Answer::AlreadyPublished, Answer::BeingSent];
                        assert!(fine.contains(&answer), "{answer:?}");
                    }
                }
            });
        }
    });
    let total = 2 * 5 * ROUNDS;
    wait_until("all are PUBLISHED", DEADLINE, || {
        relays.iter().for_each(|it| it.nudge());
        (world.published() == total as i64).then_some(())
    });
    let arrived = world.arrivals(&queue);
    assert_eq!((arrived.len(), arrived.iter().collect::<HashSet<_>>().len()), (total, total));
    for relay in relays {
        assert!(matches!(relay.stop(DEADLINE), Stopped::Ended(_)));
    }
}

#[test]
fn a_nudge_during_a_tick_starts_another_tick_afterwards() {
    let mut world = World::new();
    let queue = world.queue();
    let (tell, told) = mpsc::channel();
    let (go_on, waits) = mpsc::channel::<()>();
    let relay = Relay::with(settings(&world)).observed_by(move |happening| {
        if matches!(happening, Happening::Ticked { .. }) {
            let _ = tell.send(());
            let _ = waits.recv();
        }
    });
    let handle = relay.spawn().unwrap();
    told.recv().unwrap();
    // The first tick is over, and found nothing.
    world.insert(&queue, "{}");
    handle.nudge();
    drop(go_on);
    world.wait_for_published(1);
    assert!(matches!(handle.stop(DEADLINE), Stopped::Ended(total) if total.published == 1));
}

#[test]
fn an_observer_panic_at_any_point_is_reported_and_loses_no_event() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let queue = world.queue();
    for place in ["decided", "ticked", "began", "ended"] {
        world.insert(&queue, "{}");
        if place == "began" || place == "ended" {
            proxy.refuse(true);
        }
        let relay = Relay::with(settings(&world)).observed_by(move |happening| {
            let now = match happening {
                Happening::Decided { .. } => "decided",
                Happening::Ticked { .. } => "ticked",
                Happening::TroubleBegan(_) => "began",
                Happening::TroubleEnded => "ended",
                _ => return,
            };
            assert_ne!(now, place, "as it was told to");
        });
        let handle = relay.spawn().unwrap();
        if place == "ended" {
            wait_until("it is in trouble", DEADLINE, || handle.status().trouble.map(|_| ()));
            proxy.refuse(false);
        }
        let reason = wait_until("the panic is told", DEADLINE, || handle.status().panicked);
        assert!(reason.contains("as it was told to"), "{reason}");
        assert_eq!(handle.stop(DEADLINE), Stopped::Panicked(reason));
        if place == "began" {
            proxy.refuse(false);
        }
        // Another relay sends the event if the first one did not.
        wait_until("the event is PUBLISHED", DEADLINE, || {
            let _ = Relay::with(settings(&world)).tick(&Stop::new());
            (world.count("WAITING") == 0).then_some(())
        });
        let row = world.client.query_one("select max(fail_count) from event_outbox", &[]).unwrap();
        assert_eq!(row.get::<_, i32>(0), 0);
    }
}

#[test]
fn stage_1_works_inside_an_async_runtime() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let id = world.row(id).event_id;
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let answers = runtime.block_on(async {
        let stage1 = Stage1::start_with(settings(&world)).unwrap();
        let answers = stage1.publish_now(&[&id], DEADLINE);
        // The call also works inside `spawn_blocking`.
        let (other, again) = (stage1.clone(), id.clone());
        let blocking = tokio::task::spawn_blocking(move || other.publish_now(&[again], DEADLINE));
        let second = blocking.await.unwrap();
        drop(stage1);
        [answers, second].concat()
    });
    assert_eq!(answers[0], Answer::Published);
    assert!([Answer::AlreadyPublished, Answer::BeingSent].contains(&answers[1]), "{answers:?}");
}
