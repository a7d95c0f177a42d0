//! The main path through the publisher: jobs are handed over, lanes publish them, and outcomes come back.
//!
//! ```text
//! publish ──► desk ──► feed ──► lanes ──► broker
//!    hear ◄── desk ◄── updates ◄──┘
//! ```

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, select_biased};

use crate::event::Reason;

use super::amiquip::client::Client;
use super::dispatcher::Dispatcher;
use super::nacks::Nacks;
use super::preflight::ExchangeCache;
use super::window::Window;
use super::worker::{WorkerShared, WorkerUpdate, attempt};
use super::{ConnectedNode, Job, JobResult, News, State, TokenExpiry};
use crate::config::Settings;

/// How many confirm times are kept until [`Session::answers`] takes them.
const ANSWERS_MAX: usize = 20_000;

/// A connection to the broker with its lanes: workers that have a channel each.
#[doc(alias = "Connection")]
pub struct Session {
    pub(super) config: Settings,
    pub(crate) site: ConnectedNode,
    /// None if its password does not expire.
    pub(crate) token_expiry: Option<TokenExpiry>,
    pub(super) state: State,
    pub(super) client: Client,
    pub(super) exchanges: ExchangeCache,
    pub(super) dispatcher: Dispatcher,
    pub(super) nacks: Nacks,
    pub(super) window: Window,
    pub(super) pool: rayon::ThreadPool,
    /// How many lanes are running, and the number of the last that was started.
    pub(super) running_workers: usize,
    pub(super) last_worker: u64,
    pub(super) shared: Arc<WorkerShared>,
    /// Both ends of the queue that the lanes take jobs from. Dropping the sender ends the lanes.
    pub(super) job_sender: Option<Sender<Job>>,
    pub(super) job_receiver: Receiver<Job>,
    /// The queue of the lane that sends suspects, while there is one.
    pub(super) suspect_queue: Option<Receiver<Job>>,
    pub(super) updates: Receiver<WorkerUpdate>,
    pub(super) last_update: Instant,
    pub(super) answers: Vec<Duration>,
}

impl Session {
    /// Takes messages over, and refuses those for a missing exchange. Each comes out of [`Session::receive`] once.
    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) {
        self.preflight_exchanges(&mut jobs);
        self.send(jobs);
    }

    /// Takes messages over without asking for their exchanges. Each comes out of [`Session::wait`] once.
    pub fn send(&mut self, mut jobs: Vec<Job>) {
        if !self.dispatcher.is_sending() {
            self.last_update = Instant::now(); // the lanes were idle, not stuck
        }
        self.nacks.is_cancelled = false;
        self.preflight_headers(&mut jobs);
        self.dispatcher.accept(jobs);
        if self.dispatcher.is_suspects_only() {
            self.take_back_unsent();
        }
        match self.state {
            State::Lost(_) => self.recall(),
            _ => self.dispatch(),
        }
    }

    /// Feeds the lanes every job that the desk lets go now.
    pub(super) fn dispatch(&mut self) {
        self.resend_suspects();
        let Some(job_sender) = &self.job_sender else { return };
        while let Some(job) = self.dispatcher.next_job(|exchange| self.exchanges.refusal(exchange)) {
            let _ = job_sender.send(job); // cannot fail: we hold a receiver
        }
    }

    /// The next outcome; none when `deadline` passes, the state changes, or the connection is lost.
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
                    return None; // cheaper than a select that does not wait
                }
            }
            let wake_at = self.nacks.due.map_or(deadline, |due| due.min(deadline));
            let stuck_at = self.stuck_at().filter(|at| *at <= wake_at);
            select_biased! {
                recv(self.updates) -> update => self.apply(update.ok()?),
                recv(self.client.alarms) -> alarm => self.on_alarm(alarm.ok()),
                default(stuck_at.unwrap_or(wake_at).saturating_duration_since(Instant::now())) => if stuck_at.is_some() {
                    self.kill_connection(Reason::NoConfirm, "its workers are stuck".into());
                },
            }
        }
    }

    /// The next outcome; none when `deadline` passes, the state changes, or the connection is lost.
    pub fn wait(&mut self, deadline: Instant) -> Option<News> {
        self.receive(deadline).map(|result| match result {
            JobResult::Attempt(id, attempt) => News::Outcome(id, attempt.outcome),
            JobResult::Late(id, receipt) => News::Late(id, receipt),
        })
    }

    pub(super) fn apply(&mut self, update: WorkerUpdate) {
        self.last_update = Instant::now();
        match update {
            WorkerUpdate::Answered(worker, verdicts, times) => {
                times.iter().for_each(|took| self.window.confirmed(*took));
                self.shared.window.store(self.window.size, Ordering::Relaxed);
                let room = ANSWERS_MAX.saturating_sub(self.answers.len());
                self.answers.extend(times.into_iter().take(room));
                let outcome = |(job, verdict)| {
                    self.unless_held(worker, job, &verdict).map(|job| (job.id, attempt(&job, verdict)))
                };
                let attempts = verdicts.into_iter().filter_map(outcome).collect();
                self.dispatcher.record_answers(attempts);
            }
            WorkerUpdate::Exited(exit) => self.on_worker_exit(*exit),
        }
        self.dispatch();
    }

    /// How many messages fill the windows of all lanes now.
    pub(crate) fn windows(&self) -> usize {
        self.window.size.saturating_mul(self.config.workers)
    }

    /// The time from publish to confirm of each message since the last call; at most 20,000 of them.
    pub fn answers(&mut self) -> Vec<Duration> {
        std::mem::take(&mut self.answers)
    }
}
