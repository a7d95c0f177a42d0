//! Runs a worker on the test's own thread. Each test queues the jobs and confirms beforehand, and backdates the
//! unconfirmed messages, so that it need not wait for a timeout.

use amiquip::ConfirmPayload;
use crossbeam_channel::unbounded;

use super::*;
use crate::publisher::tests::peer::{DEADLINE, Link, TIMEOUT, job};

const SLOW: Duration = ANSWER_LIMIT.saturating_mul(2);
const OVERDUE: Duration = TIMEOUT.saturating_mul(2);

fn ack(delivery_tag: u64) -> Confirm {
    Confirm::Ack(ConfirmPayload { delivery_tag, multiple: false })
}

fn nack(delivery_tag: u64) -> Confirm {
    Confirm::Nack(ConfirmPayload { delivery_tag, multiple: false })
}

/// Returns a receiver that holds `items`, and is closed after them.
fn queue<T>(items: impl IntoIterator<Item = T>) -> Receiver<T> {
    let (sender, receiver) = unbounded();
    items.into_iter().for_each(|item| sender.send(item).unwrap());
    receiver
}

/// Returns an ordinary worker whose unconfirmed messages have the given ages. Their rows and tags count from 1.
fn worker(link: &mut Link, ages: &[Duration]) -> ChannelWorker {
    let now = Instant::now();
    let mut ledger = Ledger::default();
    for (age, row) in ages.iter().zip(1..) {
        ledger.sent(Job { sent_at: Some(now - *age), ..job(row) });
    }
    ChannelWorker {
        number: 1,
        channel: link.session.client.on_new_channel(DEADLINE, Ok).unwrap(),
        confirms: never(),
        returns: never(),
        job_queue: never(),
        is_queue_closed: false,
        shared: Arc::clone(&link.session.shared),
        role: WorkerRole::Ordinary,
        window_bytes: link.session.config.window_bytes,
        ledger,
        unconfirmed_bytes: ages.len(),
        next_job: None,
        timeout: TIMEOUT,
        waiting_since: now - ages.first().copied().unwrap_or_default(),
        slow_nack_time: Duration::ZERO,
    }
}

/// Runs a worker whose connection ends after `confirms`. Returns why it exited, and the rows that it left unconfirmed.
fn run(link: &Link, worker: ChannelWorker, confirms: &[Confirm]) -> (&'static str, Vec<i64>) {
    ChannelWorker { confirms: queue(confirms.to_vec()), ..worker }.run();
    let Some(WorkerUpdate::Exited(exit)) = link.session.updates.try_iter().last() else { panic!("no exit") };
    let cause = match exit.cause {
        ExitCause::Finished => "finished",
        ExitCause::Closed(_) => "closed",
        ExitCause::Stalled => "stalled",
        ExitCause::SlowNacks => "slow nacks",
        ExitCause::Panicked => "panicked",
    };
    (cause, exit.in_flight.iter().map(|job| job.id.row).collect())
}

#[test]
fn a_worker_fills_its_limits_on_messages_and_bytes_and_exceeds_neither() {
    // Each body has one byte, and a message above the limit on bytes is sent alone.
    for (window, window_bytes, in_flight) in [(2, 9, vec![2, 3]), (9, 2, vec![2, 3]), (9, 0, vec![2])] {
        let mut link = Link::fresh(|config| (config.window, config.window_bytes) = (window, window_bytes));
        let worker = ChannelWorker { job_queue: queue((1..=5).map(job)), ..worker(&mut link, &[]) };
        assert_eq!(run(&link, worker, &[ack(1)]), ("closed", in_flight), "{window}, {window_bytes}");
    }
}

#[test]
fn a_worker_stalls_only_if_its_oldest_message_is_overdue_and_nothing_explains_the_wait() {
    let mut link = Link::fresh(|_| {});
    let mut overtaken = worker(&mut link, &[OVERDUE, Duration::ZERO]);
    overtaken.confirm(ack(2));
    assert_eq!(run(&link, overtaken, &[]), ("stalled", vec![1]), "only a later message was confirmed");

    let stalled = worker(&mut link, &[OVERDUE, OVERDUE]);
    assert_eq!(run(&link, stalled, &[ack(1)]), ("stalled", vec![2]), "a waiting confirm still counts");

    let mut moving = worker(&mut link, &[OVERDUE, OVERDUE]);
    moving.confirm(ack(1));
    worker(&mut link, &[Duration::ZERO]).confirm(ack(1));
    assert_eq!(run(&link, moving, &[]).0, "closed", "the message before it was just confirmed");

    let mut link = Link::fresh(|_| {});
    let mut idle = ChannelWorker { job_queue: queue([job(1)]), ..worker(&mut link, &[]) };
    idle.waiting_since -= OVERDUE;
    idle.fill_window().unwrap();
    assert_eq!(run(&link, idle, &[]).0, "closed", "the worker was idle before");

    for (other_age, cause) in [(OVERDUE / 4, "stalled"), (OVERDUE * 3 / 4, "closed")] {
        let waiting = worker(&mut link, &[OVERDUE]);
        worker(&mut link, &[other_age]).confirm(ack(1));
        assert_eq!(run(&link, waiting, &[]).0, cause, "another worker's confirm took {other_age:?}");
    }

    let mut link = Link::fresh(|_| {});
    link.session.shared.blocked.store(true, Ordering::Relaxed);
    let blocked = worker(&mut link, &[OVERDUE]);
    assert_eq!(run(&link, blocked, &[]).0, "closed", "the broker has an alarm");
}

#[test]
fn only_a_probe_counts_a_slow_nack_as_a_missing_confirm() {
    let probe = WorkerRole::Probe(TIMEOUT);
    let cases = [
        (probe, SLOW, nack(1), ("stalled", vec![1])),
        (probe, SLOW, ack(1), ("finished", vec![])),
        (probe, Duration::ZERO, nack(1), ("finished", vec![])),
        (WorkerRole::Ordinary, SLOW, nack(1), ("finished", vec![])),
    ];
    let mut link = Link::fresh(|_| {});
    for (role, age, confirm, expected) in cases {
        let worker = ChannelWorker { role, job_queue: queue([]), ..worker(&mut link, &[age]) };
        assert_eq!(run(&link, worker, &[confirm]), expected, "{confirm:?} after {age:?}");
    }
}

#[test]
fn only_a_worker_that_is_being_replaced_gives_up_after_slow_nacks() {
    let cases =
        [(queue([]), nack(1), "slow nacks"), (queue([]), ack(1), "closed"), (never(), nack(1), "closed")];
    for (job_queue, confirm, cause) in cases {
        let mut link = Link::fresh(|_| {});
        let worker = ChannelWorker { job_queue, ..worker(&mut link, &[SLOW, SLOW]) };
        assert_eq!(run(&link, worker, &[confirm]), (cause, vec![2]), "{confirm:?}");
    }
}
