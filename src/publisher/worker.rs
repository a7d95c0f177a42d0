//! A lane is a worker with one channel in confirm mode. It publishes jobs while its window has room, and turns the
//! broker's confirms into verdicts. How it starts, stalls and exits is in `worker/life.rs`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use amiquip::{Channel, Confirm, Return};
use crossbeam_channel::{Receiver, Sender, TryRecvError, never, select};

use crate::confirm::{Ledger, Verdict};
use crate::event::Attempt;
use crate::event::last_error;

use super::amiquip::client::ANSWER_LIMIT;
use super::amiquip::convert::{self, Closed};
use super::suspects::SuspectWindow;
use super::{Job, Session, returns};

/// How often a waiting lane checks its deadline.
const WAKE_UP_INTERVAL: Duration = Duration::from_millis(100);

/// How many timeouts a lane waits for a confirm while other lanes get theirs.
const STALL_TIMEOUTS_MAX: u32 = 8;

/// What a lane is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerRole {
    /// It keeps a window of messages in flight.
    Ordinary,
    /// It sends suspects, within a window of their own.
    IsolatedResend(SuspectWindow),
}

/// What a lane tells its session.
pub(super) enum WorkerUpdate {
    /// The lane's number, the broker's verdicts, and how long it took for each.
    Answered(u64, Vec<(Job, Verdict)>, Vec<Duration>),
    Exited(Box<WorkerExit>),
}

/// Why a lane exited, and the jobs that it still had.
pub(super) struct WorkerExit {
    pub(super) role: WorkerRole,
    pub(super) cause: ExitCause,
    /// Published, without a verdict.
    pub(super) in_flight: Vec<Job>,
    /// Taken from the feed, not published.
    pub(super) next_job: Option<Job>,
}

pub(super) enum ExitCause {
    /// Its feed ended, and every message has its verdict.
    Finished,
    Closed(Closed),
    /// No confirm came in time.
    Stalled,
    /// It is to be replaced, and its last nacks take too long.
    SlowNacks,
    /// A bug of ours or of the client.
    Panicked,
}

/// What a session shares with all its lanes.
pub(super) struct WorkerShared {
    updates: Sender<WorkerUpdate>,
    /// While the broker blocks the connection, no confirm is overdue.
    pub(super) blocked: AtomicBool,
    /// Claims numbered below this are given up: nothing of them may be published any more.
    pub(super) abandoned_below: AtomicU64,
    /// The most unconfirmed messages of a lane.
    pub(super) window: AtomicUsize,
    /// When any lane last heard a confirm.
    last_confirm: Mutex<Instant>,
}

impl WorkerShared {
    pub(super) fn new(updates: Sender<WorkerUpdate>, window: usize) -> Self {
        let last_confirm = Instant::now().into();
        Self {
            updates,
            blocked: false.into(),
            abandoned_below: 0.into(),
            window: window.into(),
            last_confirm,
        }
    }

    fn last_confirm(&self) -> MutexGuard<'_, Instant> {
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
    /// The most bytes of unconfirmed bodies. A single larger message goes alone.
    window_bytes: usize,
    /// The unconfirmed messages, and the bytes of their bodies.
    ledger: Ledger<Job>,
    unconfirmed_bytes: usize,
    /// Taken from the feed, and waiting for room in the window.
    next_job: Option<Job>,
    /// How long it may wait for the next confirm, and since when it does.
    timeout: Duration,
    waiting_since: Instant,
    /// How long it has waited for nacks since its feed ended: see `nacks.rs`.
    slow_nack_time: Duration,
}

impl Session {
    /// Opens a channel within `limit`, and starts a lane on it.
    pub(super) fn start_worker(
        &mut self,
        role: WorkerRole,
        job_queue: Receiver<Job>,
        limit: Duration,
    ) -> amiquip::Result<()> {
        let timeout = match role {
            WorkerRole::Ordinary => self.config.publish_timeout,
            // Twice the time, so that a slow message is not taken for the guilty one.
            WorkerRole::IsolatedResend(_) => 2 * self.config.publish_timeout,
        };
        self.last_worker += 1;
        let asked = Instant::now();
        let worker = self.client.on_new_channel(limit, |channel| {
            self.window.answered(asked.elapsed());
            // Both listeners come before the first publish: the client logs what nobody listens for.
            let confirms = channel.listen_for_publisher_confirms()?;
            let returns = channel.listen_for_returns()?;
            // Saves a round trip. The broker handles a channel's frames in order, so it confirms the first message too.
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
        self.pool.spawn(move || worker.run());
        self.running_workers += 1;
        Ok(())
    }
}

impl ChannelWorker {
    /// Works until it must exit. Then it hands back every job that has no outcome, even after a panic.
    fn run(mut self) {
        let worked = catch_unwind(AssertUnwindSafe(|| {
            let cause = self.work();
            // Confirms that came before the end still count.
            if let Ok(confirm) = self.confirms.try_recv() {
                self.confirm(confirm);
            }
            cause
        }));
        let mut cause = worked.unwrap_or(ExitCause::Panicked);
        // The client tells only once why a channel was closed. If no publish got that error, `close` gets it.
        if let ExitCause::Closed(closed @ Closed::Connection(_)) = &mut cause {
            match catch_unwind(AssertUnwindSafe(|| self.channel.close())) {
                Ok(Ok(()) | Err(amiquip::Error::EventLoopDropped)) => {}
                Ok(Err(error)) => *closed = Closed::of(&error),
                Err(_) => *closed = Closed::Connection("the client ended by a panic".into()),
            }
        } else if matches!((&cause, self.role), (ExitCause::Finished, WorkerRole::Ordinary)) {
            // Closed before its successor is opened, to stay within the broker's limit on channels.
            let _ = catch_unwind(AssertUnwindSafe(|| self.channel.close()));
        }
        // Sent before an open channel is dropped, because the drop waits for the broker.
        let exit =
            WorkerExit { role: self.role, cause, in_flight: self.ledger.abandon(), next_job: self.next_job };
        let _ = self.shared.updates.send(WorkerUpdate::Exited(Box::new(exit)));
    }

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

    fn is_stalled(&mut self) -> bool {
        if self.shared.blocked.load(Ordering::Relaxed) {
            self.waiting_since = Instant::now();
        }
        let waited = self.waiting_since.elapsed();
        // On a slow link our messages queue behind those of other lanes, so their confirms count as progress. But not
        // for ever: our destination may never confirm.
        let is_silent = waited > self.timeout && self.shared.last_confirm().elapsed() > self.timeout;
        !self.ledger.is_empty() && (is_silent || waited > STALL_TIMEOUTS_MAX * self.timeout)
    }

    /// Publishes while there are jobs and the window has room for them.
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
            if job.id.claim < self.shared.abandoned_below.load(Ordering::Relaxed) {
                continue; // its claim was given up, so it has its outcome
            }
            if self.ledger.is_empty() {
                self.waiting_since = Instant::now();
            }
            self.unconfirmed_bytes += job.message.body.len();
            job.sent_at = Some(Instant::now());
            let published = convert::publish(&self.channel, &job.message);
            // Into the ledger even after an error: a part of it may be on its way.
            self.ledger.sent(job);
            published?;
        }
    }

    fn can_take_job(&self) -> bool {
        let ordinary = self.shared.window.load(Ordering::Relaxed);
        let window = match self.role {
            WorkerRole::Ordinary => ordinary,
            WorkerRole::IsolatedResend(window) => window.limit(ordinary),
        };
        !self.is_queue_closed && self.next_job.is_none() && self.ledger.len() < window
    }

    /// Turns this confirm, and all that wait behind it, into verdicts for the session.
    fn confirm(&mut self, first: Confirm) {
        let (mut answered, mut times) = (Vec::new(), Vec::new());
        if self.is_queue_closed && matches!(first, Confirm::Nack(_)) {
            self.slow_nack_time += self.waiting_since.elapsed();
        }
        self.waiting_since = Instant::now();
        for confirm in std::iter::once(first).chain(self.confirms.try_iter()) {
            // The broker returns an unroutable message before it acks it, so the return is here by now.
            for returned in self.returns.try_iter() {
                returns::mark(&mut self.ledger, &returned);
            }
            let verdicts = match confirm {
                Confirm::Ack(ack) => self.ledger.ack(ack.delivery_tag, ack.multiple),
                Confirm::Nack(nack) => self.ledger.nack(nack.delivery_tag, nack.multiple),
            };
            for (job, verdict) in verdicts {
                self.unconfirmed_bytes = self.unconfirmed_bytes.saturating_sub(job.message.body.len());
                times.extend(job.sent_at.map(|at| self.waiting_since.saturating_duration_since(at)));
                answered.push((job, verdict));
            }
        }
        *self.shared.last_confirm() = self.waiting_since;
        if let WorkerRole::IsolatedResend(window) = &mut self.role {
            *window = window.after_answers(answered.len());
        }
        if !answered.is_empty() {
            let _ = self.shared.updates.send(WorkerUpdate::Answered(self.number, answered, times));
        }
    }
}

/// The broker's verdict as the job's outcome. `policy::settlement` decides what that makes of the row.
pub(super) fn attempt(job: &Job, verdict: Verdict) -> Attempt {
    match verdict {
        Verdict::Confirmed(receipt) => Attempt::confirmed(receipt),
        Verdict::Returned(reply) => job.refused(returns::refusal(&job.message, &reply)),
        Verdict::Nacked => Attempt::busy(last_error::nacked()),
    }
}
