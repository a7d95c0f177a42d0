//! The main path through the publisher: the caller submits jobs, the channel workers publish them, and the caller
//! receives their outcomes. Failures are handled in `recover.rs`, not here.
//!
//! ```text
//! publish ──► dispatcher ──► job queue ──► workers ──► broker
//! receive ◄── dispatcher ◄── updates ◄───────┘
//! ```

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, select_biased};

use crate::event::Outcome;
use crate::event::last_error::MissingConfirm;

use super::amiquip::client::Client;
use super::dispatcher::Dispatcher;
use super::nacks::Nacks;
use super::preflight::ExchangeCache;
use super::window::Window;
use super::worker::{WorkerShared, WorkerUpdate, outcome};
use super::{ConnectedNode, Job, JobId, JobResult, State, TokenExpiry};
use crate::config::Settings;

/// At most this many confirm latencies are kept until [`Session::confirm_times`] collects them.
const CONFIRM_TIMES_MAX: usize = 20_000;

/// A connection to the broker, with its channel workers: threads that each publish on a channel of their own.
pub(crate) struct Session {
    pub(super) config: Settings,
    /// The cluster node that this connection goes to.
    pub(crate) connected_to: ConnectedNode,
    /// The expiry of the token that the connection logged in with, or `None` if its password does not expire.
    pub(crate) token_expiry: Option<TokenExpiry>,
    pub(super) state: State,
    pub(super) client: Client,
    pub(super) exchanges: ExchangeCache,
    pub(super) dispatcher: Dispatcher,
    pub(super) nacks: Nacks,
    pub(super) window: Window,
    pub(super) pool: rayon::ThreadPool,
    /// The number of workers that have been started and have not reported their exit.
    pub(super) running_workers: usize,
    /// The number given to the most recently started worker. Workers are numbered from 1.
    pub(super) last_worker: u64,
    /// The number of messages that were published only to see the broker's answer.
    pub(super) last_test_message: i64,
    pub(super) shared: Arc<WorkerShared>,
    /// The sending end of the job queue, which all ordinary workers share. Dropping this sender makes the workers
    /// exit.
    pub(super) job_sender: Option<Sender<Job>>,
    /// The receiving end of the job queue. The session uses it to take back jobs that no worker has started.
    pub(super) job_receiver: Receiver<Job>,
    /// The job queue of the worker that resends suspects (messages that may be faulty) on a separate channel, while
    /// such a worker is running.
    pub(super) suspect_queue: Option<Receiver<Job>>,
    pub(super) updates: Receiver<WorkerUpdate>,
    /// The time of the last report from any worker, or of the last reason to restart that wait, such as the end of an
    /// alarm. If jobs wait too long after this time, the workers count as stuck and the connection is reset.
    pub(super) last_update: Instant,
    /// The confirm latencies that [`Session::confirm_times`] has not collected yet.
    pub(super) confirm_times: Vec<Duration>,
}

impl Session {
    /// Submits jobs for publishing. A job whose exchange is missing fails without being sent. [`Session::receive`]
    /// returns exactly one outcome for each job.
    ///
    /// If the broker had to be asked about an exchange, nothing is sent. The jobs that have not failed are returned
    /// instead, to be submitted again. Each answer can take seconds, so the caller must keep its claim alive between
    /// two answers, and make sure that it still holds the claim before anything is sent.
    #[must_use]
    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) -> Option<Vec<Job>> {
        if self.preflight_exchanges(&mut jobs) {
            return Some(jobs);
        }
        self.send(jobs);
        None
    }

    /// Submits jobs for publishing, without first checking that their exchanges exist. [`Session::receive`] returns
    /// exactly one outcome for each job.
    pub(crate) fn send(&mut self, mut jobs: Vec<Job>) {
        if !self.dispatcher.is_sending() {
            self.last_update = Instant::now(); // The workers were silent because they were idle, not stuck.
        }
        self.nacks.is_cancelled = false;
        self.preflight_headers(&mut jobs);
        self.dispatcher.accept(jobs);
        if self.dispatcher.is_suspects_only() {
            self.take_back_unsent();
        }
        match self.state {
            State::Lost(_) => self.cancel_unsent(),
            _ => self.dispatch(),
        }
    }

    /// Passes to the workers every job that the dispatcher allows to be sent now.
    pub(super) fn dispatch(&mut self) {
        self.resend_suspects();
        let Some(job_sender) = &self.job_sender else { return };
        while let Some(job) = self.dispatcher.next_job(&self.exchanges) {
            let _ = job_sender.send(job); // The send cannot fail, because the session holds a receiver.
        }
        // The dispatcher may just have set jobs aside as suspects.
        self.resend_suspects();
        self.start_probes();
    }

    /// Reports `outcome` as the outcome of a probe, unless the probe already has an outcome. The probe keeps waiting
    /// for its confirm, and its end is reported as [`JobResult::ProbeEnded`].
    pub(crate) fn stop_waiting_for_probe(&mut self, id: JobId, outcome: Outcome) {
        self.dispatcher.stop_waiting_for_probe(id, outcome);
        // A suspect may have waited for the probe's outcome.
        self.dispatch();
    }

    /// Returns whether the job `id` is a probe that is still running on this connection.
    pub(crate) fn is_probing(&self, id: JobId) -> bool {
        self.dispatcher.is_probing(id)
    }

    /// Waits for the next outcome or late confirm. Returns `None` when `deadline` passes, when the connection's state
    /// changes, or when the connection is lost and every outcome has been returned.
    pub(crate) fn receive(&mut self, deadline: Instant) -> Option<JobResult> {
        let before = discriminant(&self.state);
        loop {
            if let Some(result) = self.dispatcher.next_result() {
                return Some(result);
            }
            if before != discriminant(&self.state) || matches!(self.state, State::Lost(_)) {
                return None;
            }
            if self.updates.is_empty() && self.client.alarms.is_empty() {
                if self.replace_nacking_workers() {
                    continue;
                }
                if deadline <= Instant::now() {
                    return None; // Returning here is cheaper than a `select` with a zero timeout.
                }
            }

            let wake_at = self.nacks.due.map_or(deadline, |due| due.min(deadline));
            let stuck_at = self.stuck_at().filter(|at| *at <= wake_at);
            let wait_until = stuck_at.unwrap_or(wake_at);
            select_biased! {
                recv(self.updates) -> update => self.apply(update.ok()?),
                recv(self.client.alarms) -> alarm => self.on_alarm(alarm.ok()),
                default(wait_until.saturating_duration_since(Instant::now())) => if stuck_at.is_some() {
                    self.kill_connection(&MissingConfirm::WorkersStuck);
                },
            }
        }
    }

    /// Processes a worker's report of confirms or of its exit, then dispatches the jobs that may be sent as a result.
    pub(super) fn apply(&mut self, update: WorkerUpdate) {
        self.last_update = Instant::now();
        match update {
            WorkerUpdate::Answered(worker, verdicts, times) => {
                times.iter().for_each(|took| self.window.confirmed(*took));
                self.shared.window.store(self.window.size, Ordering::Relaxed);
                let room = CONFIRM_TIMES_MAX.saturating_sub(self.confirm_times.len());
                self.confirm_times.extend(times.into_iter().take(room));

                let unless_held = |(job, verdict): (Job, _)| {
                    self.exchanges.remember_permitted(&job.message);
                    self.unless_held(worker, job, &verdict).map(|job| (job.id, outcome(&job, verdict)))
                };
                let outcomes = verdicts.into_iter().filter_map(unless_held).collect();
                self.dispatcher.record_answers(outcomes);
            }
            WorkerUpdate::Skipped(id, outcome) => self.dispatcher.record_skipped(id, outcome),
            WorkerUpdate::Exited(exit) => self.on_worker_exit(*exit),
        }
        self.dispatch();
    }

    /// Returns how many messages may currently be unconfirmed on all ordinary channels together.
    pub(crate) fn windows(&self) -> usize {
        self.window.size.saturating_mul(self.config.workers)
    }

    /// Returns the latency, from publish to confirm, of each message that the broker has answered since the last call.
    /// The list holds at most 20,000 entries.
    pub(crate) fn confirm_times(&mut self) -> Vec<Duration> {
        std::mem::take(&mut self.confirm_times)
    }
}
