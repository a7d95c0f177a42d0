//! A channel worker is a thread that owns one channel in confirm mode. It takes jobs (messages to publish) from a
//! queue, publishes them, and reports the broker's ack, nack or return for each. Its window is the number of messages
//! that may be unconfirmed at once.
//!
//! A worker never retries and never ends the connection. When its channel is closed or a confirm is overdue, the worker
//! exits and hands its unconfirmed and unsent jobs back to the session. `recover.rs` explains what happens to those
//! jobs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use amiquip::{Channel, Confirm, Return};
use crossbeam_channel::{Receiver, Sender, TryRecvError, never, select};

use crate::confirm::{Ledger, Verdict};
use crate::event::Outcome;

use super::amiquip::client::ANSWER_LIMIT;
use super::amiquip::convert::{self, Closed};
use super::suspects::SuspectWindow;
use super::{Job, JobId, Session, returns};

/// How often a waiting worker wakes up to check whether a confirm is overdue.
const WAKE_UP_INTERVAL: Duration = Duration::from_millis(100);

/// The kind of jobs that a worker publishes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerRole {
    /// The worker publishes ordinary jobs from the queue that all ordinary workers share.
    Ordinary,
    /// The worker publishes only suspects, which are messages that may have closed a channel or ended a connection
    /// before. It has its own job queue, and its own limit on unconfirmed messages.
    IsolatedResend(SuspectWindow),
    /// The worker publishes one probe, which shows whether its destination confirms. No other message may share the
    /// channel, because RabbitMQ handles nothing else on a channel that waits for a quorum queue without a majority.
    /// The value is how long the worker waits for the confirm.
    Probe(Duration),
}

/// A report from a worker to its session.
pub(super) enum WorkerUpdate {
    /// The broker answered some jobs. The fields are the worker's number, each job with its verdict, and each job's
    /// time from publish to confirm.
    Answered(u64, Vec<(Job, Verdict)>, Vec<Duration>),
    /// The worker did not publish this job, because it had expired or the relay had stopped waiting for it.
    Skipped(JobId, Outcome),
    Exited(Box<WorkerExit>),
}

/// A worker's last report, which says why the worker exited and hands back its unconfirmed and unsent jobs.
pub(super) struct WorkerExit {
    pub(super) role: WorkerRole,
    pub(super) cause: ExitCause,
    /// The jobs that the worker published and the broker has neither acked nor nacked.
    pub(super) in_flight: Vec<Job>,
    /// A job that the worker took from its queue but did not publish.
    pub(super) next_job: Option<Job>,
}

pub(super) enum ExitCause {
    /// The worker's job queue was closed, and the broker has answered every message.
    Finished,
    /// The worker's channel or the whole connection was closed.
    Closed(Closed),
    /// A confirm did not arrive in time; see `ChannelWorker::is_stalled`.
    Stalled,
    /// The worker was asked to finish so that its channel can be replaced, but the broker takes too long to nack the
    /// remaining messages. That can take 7 s for each message (see `nacks.rs`), so the worker gives up.
    SlowNacks,
    /// The worker panicked, because of a bug in this crate or in the client library.
    Panicked,
}

/// The state that a session shares with all of its workers.
pub(super) struct WorkerShared {
    updates: Sender<WorkerUpdate>,
    /// True while the broker blocks the connection because of an alarm. No confirm counts as overdue during that
    /// time.
    pub(super) blocked: AtomicBool,
    /// The relay has stopped waiting for the claims with a number below this one. Their jobs already have an outcome,
    /// so the workers must not publish them.
    pub(super) abandoned_below: AtomicU64,
    /// The maximum number of unconfirmed messages on an ordinary worker's channel.
    pub(super) window: AtomicUsize,
    /// The latest confirm that any worker has received.
    last_confirm: Mutex<Option<LastConfirm>>,
}

/// When a message was published, and when its confirm came.
#[derive(Clone, Copy)]
struct LastConfirm {
    sent_at: Instant,
    received_at: Instant,
}

impl WorkerShared {
    pub(super) fn new(updates: Sender<WorkerUpdate>, window: usize) -> Self {
        Self {
            updates,
            blocked: false.into(),
            abandoned_below: 0.into(),
            window: window.into(),
            last_confirm: None.into(),
        }
    }

    fn last_confirm(&self) -> MutexGuard<'_, Option<LastConfirm>> {
        self.last_confirm.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ChannelWorker {
    number: u64,
    channel: Channel,
    confirms: Receiver<Confirm>,
    returns: Receiver<Return>,
    job_queue: Receiver<Job>,
    is_queue_closed: bool,
    shared: Arc<WorkerShared>,
    role: WorkerRole,
    /// The limit on the total size of unconfirmed message bodies. A message above this limit is published only when
    /// no other message is unconfirmed.
    window_bytes: usize,
    /// The jobs that were published on this channel and are not confirmed yet.
    ledger: Ledger<Job>,
    /// The total size of the message bodies in `ledger`.
    unconfirmed_bytes: usize,
    /// A job that was taken from the queue, and waits until enough of the channel's earlier messages are confirmed.
    next_job: Option<Job>,
    /// How long the worker waits for the confirm of its oldest message before it counts as stalled.
    timeout: Duration,
    /// The start of the wait for the confirm of the oldest message in `ledger`.
    waiting_since: Instant,
    /// The total time that the worker has waited for nacks since it was asked to finish. If this exceeds
    /// `ANSWER_LIMIT`, the worker exits without waiting for the remaining nacks (see `nacks.rs`).
    slow_nack_time: Duration,
}

impl Session {
    /// Opens a channel within `limit`, and starts a worker that publishes the jobs of `job_queue` on that channel.
    pub(super) fn start_worker(
        &mut self,
        role: WorkerRole,
        job_queue: Receiver<Job>,
        limit: Duration,
    ) -> amiquip::Result<()> {
        let timeout = match role {
            WorkerRole::Ordinary | WorkerRole::IsolatedResend(_) => self.config.publish_timeout,
            WorkerRole::Probe(wait) => wait,
        };
        self.last_worker += 1;
        let started = Instant::now();
        let worker = self.client.on_new_channel(limit, |channel| {
            self.window.answered(started.elapsed());
            // Both listeners are registered before the first publish, because the client library logs every confirm
            // and returned message that has no listener.
            let confirms = channel.listen_for_publisher_confirms()?;
            let returns = channel.listen_for_returns()?;
            // Confirm mode is switched on without waiting for the broker's reply, which saves a round trip. The broker
            // handles a channel's frames in order, so the mode is on before the first message arrives.
            channel.enable_publisher_confirms_nowait()?;
            Ok(ChannelWorker {
                number: self.last_worker,
                confirms,
                returns,
                channel,
                job_queue,
                is_queue_closed: false,
                shared: Arc::clone(&self.shared),
                role,
                window_bytes: self.config.window_bytes,
                ledger: Ledger::default(),
                unconfirmed_bytes: 0,
                next_job: None,
                timeout,
                waiting_since: Instant::now(),
                slow_nack_time: Duration::ZERO,
            })
        })?;

        if let WorkerRole::Probe(_) = role {
            // A probe may wait for a minute, so it must not occupy one of the pool's few threads.
            let thread = thread::Builder::new().name("outboxd-probe".into());
            thread.spawn(move || worker.run()).map_err(|source| amiquip::Error::ForkFailed { source })?;
        } else {
            self.pool.spawn(move || worker.run());
        }
        self.running_workers += 1;
        Ok(())
    }
}

impl ChannelWorker {
    /// Runs the worker until it has to exit, then hands every unconfirmed or unsent job back to the session, even after
    /// a panic.
    fn run(mut self) {
        let worked = catch_unwind(AssertUnwindSafe(|| {
            let cause = self.work();
            // Confirms that arrived before the worker stopped still count.
            if let Ok(confirm) = self.confirms.try_recv() {
                self.confirm(confirm);
            }
            cause
        }));
        let mut cause = worked.unwrap_or(ExitCause::Panicked);

        // So far it looks as if the whole connection has ended, but the broker may have closed only this channel. The
        // client library gives the real reason to just one call. If no publish has received it, `close` returns it now.
        if let ExitCause::Closed(closed @ Closed::Connection(_)) = &mut cause {
            match catch_unwind(AssertUnwindSafe(|| self.channel.close())) {
                Ok(Ok(()) | Err(amiquip::Error::EventLoopDropped)) => {}
                Ok(Err(error)) => *closed = Closed::of(&error),
                Err(_) => *closed = Closed::Connection("the AMQP client panicked".into()),
            }
        } else if matches!((&cause, self.role), (ExitCause::Finished, WorkerRole::Ordinary)) {
            // The channel is closed before its replacement is opened, to stay within the broker's limit on channels.
            let _ = catch_unwind(AssertUnwindSafe(|| self.channel.close()));
        }

        // The exit is reported before the channel is dropped, because dropping an open channel waits for the broker.
        let exit =
            WorkerExit { role: self.role, cause, in_flight: self.ledger.abandon(), next_job: self.next_job };
        let _ = self.shared.updates.send(WorkerUpdate::Exited(Box::new(exit)));
    }

    /// Publishes jobs and processes confirms in a loop, and returns the reason why the worker has to exit.
    fn work(&mut self) -> ExitCause {
        let nothing = never();
        while !self.is_stalled() {
            if let Err(error) = self.fill_window() {
                return ExitCause::Closed(Closed::of(&error));
            }
            if self.is_queue_closed && self.next_job.is_none() && self.ledger.is_empty() {
                return ExitCause::Finished;
            }
            if self.slow_nack_time > ANSWER_LIMIT {
                return ExitCause::SlowNacks;
            }

            let job_queue = if self.can_take_job() { &self.job_queue } else { &nothing };
            select! {
                recv(job_queue) -> job => match job {
                    Ok(job) => self.next_job = Some(job),
                    Err(_) => self.is_queue_closed = true,
                },
                recv(self.confirms) -> confirm => match confirm {
                    Ok(confirm) => self.confirm(confirm),
                    Err(_) => return ExitCause::Closed(Closed::Connection("the connection ended".into())),
                },
                default(WAKE_UP_INTERVAL) => {}
            }
        }
        ExitCause::Stalled
    }

    /// Returns whether the confirm of the channel's oldest message is overdue. Quick confirms of later messages do not
    /// extend the wait, because one queue may confirm nothing while the other queues work.
    fn is_stalled(&mut self) -> bool {
        let Some(sent_at) = self.oldest().and_then(|job| job.sent_at) else { return false };
        // During a memory or disk alarm the broker reads no messages, so the timeout starts again when the alarm ends.
        if self.shared.blocked.load(Ordering::Relaxed) {
            self.waiting_since = Instant::now();
        }

        // On a slow network, the oldest message waits behind the messages of other workers, which the client may send
        // in any order. So the timeout starts again when any worker gets a confirm for a message that had waited at
        // least half as long as this one. A quicker confirm does not show that the waiting messages are moving.
        let shows_progress = |other: &LastConfirm| {
            2 * other.received_at.duration_since(other.sent_at) >= other.received_at.duration_since(sent_at)
        };
        if let Some(other) = self.shared.last_confirm().filter(shows_progress) {
            self.waiting_since = self.waiting_since.max(other.received_at);
        }
        self.waiting_since.elapsed() > self.timeout
    }

    fn oldest(&self) -> Option<&Job> {
        self.ledger.outstanding().next()
    }

    /// Publishes jobs until the job queue is empty, or the channel has reached its limit on unconfirmed messages or
    /// bytes.
    fn fill_window(&mut self) -> amiquip::Result<()> {
        loop {
            if self.can_take_job() {
                match self.job_queue.try_recv() {
                    Ok(job) => self.next_job = Some(job),
                    Err(TryRecvError::Empty) => return Ok(()),
                    Err(TryRecvError::Disconnected) => self.is_queue_closed = true,
                }
            }

            let fits = |job: &mut Job| {
                let has_room = self.ledger.is_empty()
                    || self.unconfirmed_bytes + job.message.body.len() <= self.window_bytes;
                has_room && job.may_join(&self.ledger)
            };
            let Some(mut job) = self.next_job.take_if(fits) else { return Ok(()) };
            if let Err(outcome) = job.prepare(self.shared.abandoned_below.load(Ordering::Relaxed)) {
                // Even if the job already has its outcome, the session must learn that no late confirm can come.
                let _ = self.shared.updates.send(WorkerUpdate::Skipped(job.id, outcome));
                continue;
            }

            if self.ledger.is_empty() {
                self.waiting_since = Instant::now();
            }
            self.unconfirmed_bytes += job.message.body.len();
            job.sent_at = Some(Instant::now());
            let published = convert::publish(&self.channel, &job.message);
            // The job enters the ledger even if the publish failed, because part of the message may have been sent.
            self.ledger.sent(job);
            published?;
        }
    }

    fn can_take_job(&self) -> bool {
        let ordinary = self.shared.window.load(Ordering::Relaxed);
        let window = match self.role {
            WorkerRole::Ordinary | WorkerRole::Probe(_) => ordinary,
            WorkerRole::IsolatedResend(window) => window.limit(ordinary),
        };
        !self.is_queue_closed && self.next_job.is_none() && self.ledger.len() < window
    }

    /// Processes the confirm `first` and all confirms that are queued behind it, and reports their verdicts to the
    /// session.
    fn confirm(&mut self, first: Confirm) {
        // A slow nack does not show that the queue works (see `is_slow_nack`), but no confirm can follow it. So the
        // probe times out now, and the next probe shows whether the queue is back.
        let is_probe = matches!(self.role, WorkerRole::Probe(_));
        if is_probe && matches!(first, Confirm::Nack(_)) && self.oldest().is_some_and(is_slow_nack) {
            self.timeout = Duration::ZERO;
            return;
        }

        let mut answered = Vec::new();
        let mut times = Vec::new();
        if self.is_queue_closed && matches!(first, Confirm::Nack(_)) {
            self.slow_nack_time += self.waiting_since.elapsed();
        }
        let received_at = Instant::now();
        let oldest_before = self.oldest().map(|job| job.id);
        for confirm in std::iter::once(first).chain(self.confirms.try_iter()) {
            // The broker returns an unroutable message before it acks that message, so any return has arrived by now.
            for returned in self.returns.try_iter() {
                returns::mark(&mut self.ledger, &returned);
            }
            let verdicts = match confirm {
                Confirm::Ack(ack) => self.ledger.ack(ack.delivery_tag, ack.multiple),
                Confirm::Nack(nack) => self.ledger.nack(nack.delivery_tag, nack.multiple),
            };
            for (job, verdict) in verdicts {
                self.unconfirmed_bytes = self.unconfirmed_bytes.saturating_sub(job.message.body.len());
                times.extend(job.sent_at.map(|at| received_at.saturating_duration_since(at)));
                answered.push((job, verdict));
            }
        }

        if self.oldest().map(|job| job.id) != oldest_before {
            self.waiting_since = received_at;
        }
        if let Some(sent_at) = answered.iter().filter_map(|(job, _)| job.sent_at).min() {
            *self.shared.last_confirm() = Some(LastConfirm { sent_at, received_at });
        }
        if let WorkerRole::IsolatedResend(window) = &mut self.role {
            *window = window.after_answers(answered.len());
        }
        if !answered.is_empty() {
            let _ = self.shared.updates.send(WorkerUpdate::Answered(self.number, answered, times));
        }
    }
}

/// Converts the broker's ack, nack or return of a message into the job's outcome. The relay later passes the outcome to
/// `policy::decide`, which decides how the event's row is updated.
pub(super) fn outcome(job: &Job, verdict: Verdict) -> Outcome {
    match verdict {
        Verdict::Confirmed(receipt) => Outcome::Confirmed(receipt),
        Verdict::Returned(reply) => job.refused(returns::refusal(&job.message, &reply)),
        Verdict::Nacked => Outcome::Nacked { is_slow: is_slow_nack(job) },
    }
}

/// Returns whether a nack for this job would be slow if it came now. A full queue nacks at once. A quorum queue without
/// a leader blocks the whole channel for seconds before its nack, so it has to be avoided like a silent queue.
fn is_slow_nack(job: &Job) -> bool {
    job.sent_at.is_some_and(|sent_at| sent_at.elapsed() > ANSWER_LIMIT)
}

#[cfg(test)]
mod tests;
