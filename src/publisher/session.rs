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
use super::dispatcher::Desk;
use super::nacks::Nacks;
use super::preflight::Exchanges;
use super::window::Window;
use super::worker::{LaneShared, Update, attempt};
use super::{ConnectedNode, Job, JobResult, News, State, TokenExpiry};
use crate::config::Settings;

/// How many confirm times are kept until [`Session::answers`] takes them.
const ANSWERS_MAX: usize = 20_000;

/// A connection to the broker with its lanes: workers that have a channel each.
pub struct Session {
    pub(super) config: Settings,
    pub(crate) site: ConnectedNode,
    /// None if its password does not expire.
    pub(crate) token_expiry: Option<TokenExpiry>,
    pub(super) state: State,
    pub(super) client: Client,
    pub(super) exchanges: Exchanges,
    pub(super) desk: Desk,
    pub(super) nacks: Nacks,
    pub(super) window: Window,
    pub(super) pool: rayon::ThreadPool,
    /// How many lanes are running, and the number of the last that was started.
    pub(super) lanes: usize,
    pub(super) last_lane: u64,
    pub(super) shared: Arc<LaneShared>,
    /// Both ends of the queue that the lanes take jobs from. Dropping the sender ends the lanes.
    pub(super) feed: Option<Sender<Job>>,
    pub(super) fed: Receiver<Job>,
    /// The queue of the lane that sends suspects, while there is one.
    pub(super) trial: Option<Receiver<Job>>,
    pub(super) updates: Receiver<Update>,
    pub(super) last_update: Instant,
    pub(super) answers: Vec<Duration>,
}

impl Session {
    /// Takes messages over, and refuses those for a missing exchange. Each comes out of [`Session::receive`] once.
    pub(crate) fn publish(&mut self, mut jobs: Vec<Job>) {
        self.screen_exchanges(&mut jobs);
        self.send(jobs);
    }

    /// Takes messages over without asking for their exchanges. Each comes out of [`Session::wait`] once.
    pub fn send(&mut self, mut jobs: Vec<Job>) {
        if !self.desk.is_sending() {
            self.last_update = Instant::now(); // the lanes were idle, not stuck
        }
        self.nacks.is_recalled = false;
        self.screen_headers(&mut jobs);
        self.desk.take(jobs);
        if self.desk.is_careful() {
            self.take_back_unsent();
        }
        match self.state {
            State::Lost(_) => self.recall(),
            _ => self.flow(),
        }
    }

    /// Feeds the lanes every job that the desk lets go now.
    pub(super) fn flow(&mut self) {
        self.try_suspects();
        let Some(feed) = &self.feed else { return };
        while let Some(job) = self.desk.next(|exchange| self.exchanges.refusal(exchange)) {
            let _ = feed.send(job); // cannot fail: we hold a receiver
        }
    }

    /// The next outcome; none when `deadline` passes, the state changes, or the connection is lost.
    pub(crate) fn receive(&mut self, deadline: Instant) -> Option<JobResult> {
        let before = discriminant(&self.state);
        loop {
            if let Some(heard) = self.desk.heard() {
                return Some(heard);
            }
            if before != discriminant(&self.state) || matches!(self.state, State::Lost(_)) {
                return None;
            }
            if self.updates.is_empty() && self.client.alarms.is_empty() {
                if self.replace_nacking_lanes() {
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
                    self.give_up(Reason::NoConfirm, "its workers are stuck".into());
                },
            }
        }
    }

    /// The next outcome; none when `deadline` passes, the state changes, or the connection is lost.
    pub fn wait(&mut self, deadline: Instant) -> Option<News> {
        self.receive(deadline).map(|heard| match heard {
            JobResult::Attempt(id, attempt) => News::Outcome(id, attempt.outcome),
            JobResult::Late(id, receipt) => News::Late(id, receipt),
        })
    }

    pub(super) fn apply(&mut self, update: Update) {
        self.last_update = Instant::now();
        match update {
            Update::Answered(lane, verdicts, times) => {
                times.iter().for_each(|took| self.window.confirmed(*took));
                self.shared.window.store(self.window.size, Ordering::Relaxed);
                let room = ANSWERS_MAX.saturating_sub(self.answers.len());
                self.answers.extend(times.into_iter().take(room));
                let outcome = |(job, verdict)| {
                    self.unless_held(lane, job, &verdict).map(|job| (job.id, attempt(&job, verdict)))
                };
                let attempts = verdicts.into_iter().filter_map(outcome).collect();
                self.desk.answered(attempts);
            }
            Update::Exited(exit) => self.on_lane_exit(*exit),
        }
        self.flow();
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
