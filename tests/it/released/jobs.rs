//! The released `Session`: its questions to the broker, and the outcomes of the jobs that wait for a worker when a
//! channel or the connection ends, or when they are cancelled or abandoned.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use outboxd::config::{Broker, Config};
use outboxd::event::Outcome::{self, Confirmed, Refused, Unknown, Unsent};
use outboxd::message::Message;
use outboxd::publisher::{Job, JobId, News, Session, State};

use crate::harness::{Direction, Proxy, wait_until};
use crate::world::{DEADLINE, World};

/// Opens a session with one worker, whose window has room for one body. That worker holds the next job unsent.
fn open(world: &World) -> Session {
    let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap().broker;
    (config.workers, config.window_bytes) = (1, 1);
    open_with(&config)
}

fn open_with(config: &Broker) -> Session {
    let mut session = Session::open(config).unwrap();
    // A new connection gives its workers only one job until the broker has answered.
    session.send(vec![Job::new(JobId { claim: 0, row: 0 }, Message::probe())]);
    outcomes(&mut session, 1);
    session
}

/// Returns a job that has `number` as its claim, its row and its message id.
fn job(queue: &str, number: u8) -> Job {
    let message = Message {
        routing_key: queue.into(),
        message_id: number.to_string(),
        body: vec![0],
        ..Message::probe()
    };
    Job::new(JobId { claim: number.into(), row: number.into() }, message)
}

/// Waits for `count` outcomes, and returns them in the order of their jobs.
fn outcomes(session: &mut Session, count: usize) -> Vec<Outcome> {
    let mut all = BTreeMap::new();
    wait_until("each job has its outcome", DEADLINE, || {
        if let Some(News::Outcome(id, outcome)) = session.wait(Instant::now()) {
            all.insert(id, outcome);
        }
        (all.len() == count).then_some(())
    });
    all.into_values().collect()
}

/// Submits three jobs. The first has reached the queue, but the proxy holds its confirm back.
fn stalled(world: &mut World, queue: &str) -> (Session, Proxy) {
    let proxy = world.proxy_broker();
    let mut session = open(world);
    proxy.stall(Direction::ToClient);
    session.send((1..=3).map(|number| job(queue, number)).collect());
    wait_until("the first job has arrived", DEADLINE, || (world.broker.queue_len(queue) == 1).then_some(()));
    (session, proxy)
}

#[test]
fn the_jobs_that_wait_for_a_channel_are_sent_after_the_broker_closes_that_channel() {
    let world = World::new();
    let queue = world.queue();
    for alone in [false, true] {
        let mut session = open(&world);
        let mut jobs = Vec::from_iter((1..=4).map(|number| job(&queue, number)));
        jobs.iter_mut().for_each(|job| job.alone = alone);
        // RabbitMQ closes the channel if this header is not a list.
        jobs[1].message.headers.insert("CC".into(), "text".into());
        session.send(jobs);
        let all = outcomes(&mut session, 4);
        assert!(matches!(all[..], [Confirmed(_), Refused(_), Confirmed(_), Confirmed(_)]), "{all:?}");
    }
}

#[test]
fn jobs_that_no_worker_has_taken_are_unsent_once_the_connection_is_lost() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut session, proxy) = stalled(&mut world, &queue);
    proxy.reset();
    let all = outcomes(&mut session, 3);
    // The second job is unknown if its worker is slow to exit.
    assert!(matches!(all[..], [Unknown(_), Unsent | Unknown(_), Unsent]), "{all:?}");
    session.send(vec![job(&queue, 4)]);
    assert!(matches!(session.wait(Instant::now()), Some(News::Outcome(_, Unsent))));
}

/// Before it sends a job on a channel of its own, the session asks whether the job's exchange exists.
#[test]
fn a_job_is_unknown_if_the_connection_ends_while_its_exchange_is_looked_up() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let mut session = open(&world);
    let mut alone = job("any", 1);
    alone.alone = true;
    alone.message.exchange = "amq.topic".into();
    proxy.cut_after(Direction::ToServer, 0);
    session.send(vec![alone]);
    let all = outcomes(&mut session, 1);
    assert!(matches!(all[..], [Unknown(_)]), "{all:?}");
    assert!(matches!(session.state(), State::Lost(_)), "{session:?}");
}

#[test]
fn a_worker_does_not_send_a_job_that_was_abandoned_while_the_worker_held_it() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut session, proxy) = stalled(&mut world, &queue);
    session.forsake("stopping");
    proxy.heal();
    session.send(vec![job(&queue, 4)]);
    outcomes(&mut session, 4);
    assert_eq!(world.arrivals(&queue), ["1", "4"]);
}

#[test]
fn recall_cancels_a_job_that_no_worker_has_taken_and_leaves_the_published_one() {
    let mut world = World::new();
    let queue = world.queue();
    let (mut session, proxy) = stalled(&mut world, &queue);
    session.recall();
    proxy.heal();
    let all = outcomes(&mut session, 3);
    // The second job is sent if the worker already holds it.
    assert!(matches!(all[..], [Confirmed(_), Confirmed(_) | Unsent, Unsent]), "{all:?}");
}

#[test]
fn answers_returns_the_time_of_each_confirm_once() {
    let world = World::new();
    let queue = world.queue();
    let mut session = open(&world);
    session.answers();
    session.send(vec![job(&queue, 1), job(&queue, 2)]);
    outcomes(&mut session, 2);
    assert_eq!([session.answers().len(), session.answers().len()], [2, 0]);
}

#[test]
fn a_session_says_whether_an_exchange_or_a_queue_exists_and_how_many_messages_are_ready() {
    let world = World::new();
    let queue = world.queue();
    let missing = format!("{queue}-missing");
    let mut session = open(&world);
    session.send(vec![job(&queue, 1)]);
    outcomes(&mut session, 1);

    assert_eq!(session.check_exchange("amq.topic"), Ok(Ok(())));
    assert_eq!(session.check_queue(&queue), Ok(Ok(())));
    assert_eq!(session.queue_depth(&queue), Ok(Ok(Some(1))));
    for answer in [session.check_exchange(&missing), session.check_queue(&missing)] {
        assert!(matches!(&answer, Ok(Err(why)) if why.contains("NOT_FOUND")), "{answer:?}");
    }
}

#[test]
fn the_debug_output_of_a_session_has_only_its_state() {
    assert_eq!(format!("{:?}", open(&World::new())), "Session { state: Open, .. }");
}

/// These tests wait for real timeouts.
mod slow {
    use super::*;

    /// The client library blocks a worker once 16 MiB wait for the socket. The worker then cannot check its deadline.
    #[test]
    fn the_session_ends_the_connection_if_its_worker_hangs_in_the_client_library() {
        // The worker hangs after about 3,000 jobs, which also fill the socket's buffers and the client's queue of frames.
        const JOBS: usize = 8_000;
        let mut world = World::new();
        let proxy = world.proxy_broker();
        let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap().broker;
        (config.workers, config.window, config.window_bytes) = (1, JOBS, usize::MAX);
        config.publish_timeout = Duration::from_secs(3);
        let mut session = open_with(&config);

        proxy.stall(Direction::ToServer);
        let message = Message { body: vec![0; 8 * 1024], ..Message::probe() };
        let jobs = (1..).map(|row| Job::new(JobId { claim: 1, row }, message.clone()));
        session.send(jobs.take(JOBS).collect());
        let deadline = Instant::now() + DEADLINE;
        let all = Vec::from_iter(std::iter::from_fn(|| session.wait(deadline)));

        assert!(matches!(session.state(), State::Lost(why) if why.contains("stuck")), "{session:?}");
        assert_eq!(all.len(), JOBS);
        assert!(all.iter().all(|news| matches!(news, News::Outcome(_, Unknown(_) | Unsent))));
    }
}
