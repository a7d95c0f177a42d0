//! The outcomes of the jobs that wait for a channel worker when a channel or the connection ends, or when they are
//! cancelled or abandoned. These tests call the publisher, so no table is read.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use outboxd::config::Builder;
use outboxd::testing::publishing::Outcome::{self, Confirmed, Refused, Unknown, Unsent};
use outboxd::testing::publishing::{Job, Publisher};

use crate::harness::{Direction, Proxy, wait_until};
use crate::world::{DEADLINE, World};

const BODY_BYTES: usize = 1024;

/// Opens a connection with one worker, whose window has room for one body. That worker holds the next job unsent.
fn open(world: &World) -> Publisher {
    open_with(world.builder().set("window_bytes", "1KiB"))
}

fn open_with(builder: Builder) -> Publisher {
    let mut publisher = Publisher::open(&builder.set("workers", 1).build().unwrap()).unwrap();
    // A new connection gives its workers only one job until the broker has answered.
    publisher.send([job("", 0)]);
    outcomes(&mut publisher, 1);
    publisher
}

fn job(queue: &str, number: u16) -> Job {
    Job { number, routing_key: queue.into(), body_bytes: BODY_BYTES, ..Job::default() }
}

/// Waits for `count` outcomes, and returns them in the order of their jobs.
fn outcomes(publisher: &mut Publisher, count: usize) -> Vec<Outcome> {
    let mut all = BTreeMap::new();
    wait_until("each job has its outcome", DEADLINE, || {
        all.extend(publisher.next_outcome(Instant::now()));
        (all.len() == count).then_some(())
    });
    all.into_values().collect()
}

/// Submits three jobs. The first has reached the queue, but the proxy holds its confirm back.
fn stalled(world: &mut World, queue: &str) -> (Publisher, Proxy) {
    let proxy = world.proxy_broker();
    let mut publisher = open(world);
    proxy.stall(Direction::ToClient);
    publisher.send((1..=3).map(|number| job(queue, number)));
    wait_until("the first job has arrived", DEADLINE, || (world.broker.queue_len(queue) == 1).then_some(()));
    (publisher, proxy)
}

#[test]
fn the_jobs_that_wait_for_a_channel_are_sent_after_the_broker_closes_that_channel() {
    let world = World::new();
    let queue = world.queue();
    for isolated in [false, true] {
        let mut publisher = open(&world);
        let mut jobs = Vec::from_iter((1..=4).map(|number| job(&queue, number)));
        jobs.iter_mut().for_each(|job| job.isolated = isolated);
        // RabbitMQ closes the channel if this header is not a list.
        jobs[1].headers.insert("CC".into(), "text".into());
        publisher.send(jobs);
        let all = outcomes(&mut publisher, 4);
        assert!(matches!(all[..], [Confirmed, Refused, Confirmed, Confirmed]), "{all:?}");
    }
}

#[test]
fn jobs_that_no_worker_has_taken_are_unsent_once_the_connection_is_lost() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut publisher, proxy) = stalled(&mut world, &queue);
    proxy.reset();
    let all = outcomes(&mut publisher, 3);
    // The second job is unknown if its worker is slow to exit.
    assert!(matches!(all[..], [Unknown, Unsent | Unknown, Unsent]), "{all:?}");
    publisher.send([job(&queue, 4)]);
    assert_eq!(publisher.next_outcome(Instant::now()), Some((4, Unsent)));
}

/// Before it sends a job on a channel of its own, the publisher asks whether the job's exchange exists.
#[test]
fn a_job_is_unknown_if_the_connection_ends_while_its_exchange_is_looked_up() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let mut publisher = open(&world);
    proxy.cut_after(Direction::ToServer, 0);
    publisher.send([Job { isolated: true, exchange: "amq.topic".into(), ..job("any", 1) }]);
    let all = outcomes(&mut publisher, 1);
    assert!(matches!(all[..], [Unknown]), "{all:?}");
    assert!(publisher.lost().is_some());
}

#[test]
fn a_worker_does_not_send_a_job_that_was_abandoned_while_the_worker_held_it() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut publisher, proxy) = stalled(&mut world, &queue);
    publisher.abandon();
    proxy.heal();
    publisher.send([job(&queue, 4)]);
    outcomes(&mut publisher, 4);
    assert_eq!(world.arrivals(&queue), ["1", "4"]);
}

#[test]
fn a_cancel_stops_a_job_that_no_worker_has_taken_and_leaves_the_published_one() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut publisher, proxy) = stalled(&mut world, &queue);
    publisher.cancel_unsent();
    proxy.heal();
    let all = outcomes(&mut publisher, 3);
    // The second job is sent if the worker already holds it.
    assert!(matches!(all[..], [Confirmed, Confirmed | Unsent, Unsent]), "{all:?}");
}

#[test]
fn the_time_of_each_confirm_is_reported_once() {
    let world = World::new();
    let queue = world.queue();
    let mut publisher = open(&world);
    publisher.take_confirm_times();
    publisher.send([job(&queue, 1), job(&queue, 2)]);
    outcomes(&mut publisher, 2);
    assert_eq!([publisher.take_confirm_times(), publisher.take_confirm_times()], [2, 0]);
}

/// These tests wait for real timeouts.
mod slow {
    use super::*;

    /// The client library blocks a worker once 16 MiB wait for the socket. The worker then cannot check its deadline.
    #[test]
    fn the_publisher_ends_the_connection_if_its_worker_hangs_in_the_client_library() {
        // The worker hangs after about 3,000 jobs, which also fill the socket's buffers and the client's queue of frames.
        const JOBS: u16 = 8_000;
        let mut world = World::new();
        let proxy = world.proxy_broker();
        let builder = world.builder().set("window", JOBS).set("window_bytes", "64MiB");
        let mut publisher = open_with(builder.publish_timeout(Duration::from_secs(3)));

        proxy.stall(Direction::ToServer);
        publisher.send((1..=JOBS).map(|number| Job { body_bytes: 8 * 1024, ..job("", number) }));
        let deadline = Instant::now() + DEADLINE;
        let all = Vec::from_iter(std::iter::from_fn(|| publisher.next_outcome(deadline)));

        let lost = publisher.lost().unwrap();
        assert!(lost.contains("stuck"), "{lost}");
        assert_eq!(all.len(), usize::from(JOBS));
        assert!(all.iter().all(|(_, outcome)| matches!(outcome, Unknown | Unsent)));
    }
}
