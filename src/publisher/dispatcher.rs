//! Where each job of a session is, from being handed over to its outcome. Each comes out exactly once, however the
//! connection ends.
//!
//! Pure: knows no connection, lane or clock. The session asks it what may be sent, and tells it what happened.

use std::collections::{BTreeSet, VecDeque};

use crate::event::Outcome;
use crate::event::{Attempt, Reason};

use super::amiquip::convert::ChannelError;
use super::preflight::{Exchanges, Presence};
use super::suspects::SuspectWindow;
use super::{Job, JobId, JobResult};

#[derive(Debug, Default)]
pub(super) struct Desk {
    /// Whether the connection takes messages, as far as is known.
    open: bool,
    /// Whether the broker has answered a message. Until then only one is sent, because the broker tells its alarms
    /// only to a connection that has published.
    proven: bool,
    /// Whether that first message is on its way.
    probing: bool,
    /// Whether a suspect may have ended an earlier connection. Then nothing else is sent during its trial.
    careful: bool,
    /// Whether suspects are being tried.
    on_trial: bool,
    /// To be sent, in this order.
    backlog: VecDeque<Job>,
    /// These jobs go on a separate channel, because one of them may end a channel or a connection.
    suspects: VecDeque<Job>,
    /// The window that the next trial begins with.
    suspect_window: SuspectWindow,
    /// All jobs without an outcome: backlog, suspects, and what the lanes have.
    outstanding: BTreeSet<JobId>,
    /// Given up as unknown; their confirm may still come.
    late: BTreeSet<JobId>,
    heard: VecDeque<JobResult>,
}

impl Desk {
    pub(super) fn new() -> Self {
        Self { open: true, ..Self::default() }
    }

    /// Takes jobs over.
    pub(super) fn take(&mut self, jobs: Vec<Job>) {
        self.outstanding.extend(jobs.iter().map(|job| job.id));
        let (suspects, others): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.is_suspect || job.alone);
        self.careful |= suspects.iter().any(|job| job.risky);
        self.suspects.extend(suspects);
        self.backlog.extend(others);
    }

    /// Whether a job may be taken over. If there is an objection, that is the job's outcome.
    pub(super) fn admits(&mut self, id: JobId, objection: Option<Attempt>) -> bool {
        let Some(attempt) = objection else { return true };
        self.heard.push_back(JobResult::Attempt(id, attempt));
        false
    }

    /// Whether the connection takes messages, from now on.
    pub(super) fn set_open(&mut self, open: bool) {
        self.open = open;
    }

    /// The next job for the lanes, if one may go now. Jobs whose exchange has a `refusal` get that outcome.
    pub(super) fn next(&mut self, refusal: impl Fn(&str) -> Option<Attempt>) -> Option<Job> {
        while self.open && !self.careful && (self.proven || !self.probing) {
            let job = self.backlog.pop_front()?;
            let Some(refused) = refusal(&job.message.exchange) else {
                self.probing = !self.proven;
                return Some(job);
            };
            self.decide(job.id, job.refused(refused));
        }
        None
    }

    /// The suspects and their window, if a trial is to begin now.
    pub(super) fn begin_trial(&mut self) -> Option<(Vec<Job>, SuspectWindow)> {
        // A message that may end the connection waits until no other is in flight.
        if !self.open || self.on_trial || (self.careful && self.is_sending()) {
            return None;
        }
        // Taken also when there are no suspects, so that later ones begin with a window of one.
        let window = std::mem::take(&mut self.suspect_window);
        self.on_trial = !self.suspects.is_empty();
        self.on_trial.then(|| (std::mem::take(&mut self.suspects).into(), window))
    }

    /// The trial is over. The next one begins with the `untried` suspects, and with this window.
    pub(super) fn end_trial(&mut self, untried: Vec<Job>, window: SuspectWindow) {
        self.on_trial = false;
        self.suspect_window = window;
        self.try_first(untried);
        self.careful &= !self.suspects.is_empty();
    }

    /// Puts suspects before those that wait already, and keeps their order.
    fn try_first(&mut self, suspects: Vec<Job>) {
        self.careful |= suspects.iter().any(|job| job.risky);
        for job in suspects.into_iter().rev() {
            self.suspects.push_front(job);
        }
    }

    /// Takes back what no lane has taken, to be sent first.
    pub(super) fn put_back(&mut self, unsent: Vec<Job>) {
        // The first message of a fresh connection may be among them; then another one has to go first.
        self.probing &= unsent.is_empty();
        for job in unsent.into_iter().rev() {
            self.backlog.push_front(job);
        }
    }

    /// The outcomes that the broker's verdicts brought.
    pub(super) fn answered(&mut self, attempts: Vec<(JobId, Attempt)>) {
        self.proven = true;
        for (id, attempt) in attempts {
            self.decide(id, attempt);
        }
    }

    /// A job's outcome. The first one counts.
    pub(super) fn decide(&mut self, id: JobId, attempt: Attempt) {
        if self.outstanding.remove(&id) {
            self.heard.push_back(JobResult::Attempt(id, attempt));
        } else if self.late.remove(&id) {
            if let Outcome::Confirmed(receipt) = attempt.outcome {
                self.heard.push_back(JobResult::Late(id, receipt));
            }
        }
    }

    /// The broker closed a channel over one of these jobs. A single one is guilty. Of several, all are suspects,
    /// unless the error names an exchange: then the jobs for other exchanges are simply sent again.
    /// `exchanges` learns which are unusable, and forgets those that may be gone.
    pub(super) fn blame(&mut self, in_flight: Vec<Job>, error: &ChannelError, exchanges: &mut Exchanges) {
        self.proven = true; // a broker that blocks would not have answered
        let named = |job: &Job| error.is_about(&job.message.exchange);
        let unusable = || Presence::Unusable(error.reason(), error.to_string());
        if let [job] = in_flight.as_slice() {
            exchanges.known.extend(named(job).then(|| (job.message.exchange.clone(), unusable())));
            return self.decide(job.id, job.refused(Attempt::refused(error.reason(), error.to_string())));
        }
        let by_name = in_flight.iter().any(named);
        let mut suspects = Vec::new();
        for job in in_flight {
            // Given up on already: nobody waits for it any more.
            if !self.outstanding.contains(&job.id) {
                self.late.remove(&job.id);
            } else if by_name && !named(&job) {
                self.backlog.push_back(job.again());
            } else {
                let exchange = job.message.exchange.clone();
                // Asking shows whether an exchange exists, but not whether we may write to it.
                match by_name && error.reason() == Reason::Denied {
                    true => exchanges.known.insert(exchange, unusable()),
                    false => exchanges.known.remove(&exchange),
                };
                suspects.push(Job { is_suspect: true, ..job.again() });
            }
        }
        self.try_first(suspects);
    }

    /// Hands back the jobs that no lane has, and a trial's `untried` ones. One that was sent before is unknown.
    pub(super) fn withdraw(&mut self, untried: Vec<Job>) {
        let mut jobs = std::mem::take(&mut self.backlog);
        jobs.append(&mut self.suspects);
        jobs.extend(untried);
        for job in jobs {
            self.decide(job.id, job.withdrawn());
        }
        self.careful &= self.on_trial;
    }

    /// Gives up on what the lanes have; a confirm that comes after all is late. Jobs of claims below the number
    /// returned must not be published any more.
    pub(super) fn forsake(&mut self, reason: &str) -> u64 {
        let last = self.outstanding.iter().map(|id| id.claim).max();
        for id in std::mem::take(&mut self.outstanding) {
            self.late.insert(id);
            self.heard.push_back(JobResult::Attempt(id, Attempt::unknown(Reason::NoConfirm, reason)));
        }
        last.map_or(0, |last| last.saturating_add(1))
    }

    /// The connection is gone, and with it whatever the lanes still had.
    pub(super) fn lose(&mut self, reason: Reason, why: &str) {
        self.open = false;
        self.late.clear();
        let is_shared = self.outstanding.len() > 1;
        let attempt = Attempt { is_shared, ..Attempt::unknown(reason, format!("connection lost: {why}")) };
        for id in std::mem::take(&mut self.outstanding) {
            self.heard.push_back(JobResult::Attempt(id, attempt.clone()));
        }
    }

    /// The next outcome or late confirm, oldest first.
    pub(super) fn heard(&mut self) -> Option<JobResult> {
        self.heard.pop_front()
    }

    /// Whether a job has no outcome yet.
    pub(super) fn is_waiting(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether a confirm may still come late.
    pub(super) fn awaits_late(&self) -> bool {
        !self.late.is_empty()
    }

    /// Whether jobs are to be tried before others are put at risk.
    pub(super) fn is_careful(&self) -> bool {
        self.careful
    }

    /// Whether a lane has a job without an outcome.
    pub(super) fn is_sending(&self) -> bool {
        self.outstanding.len() > self.backlog.len() + self.suspects.len()
    }
}

#[cfg(test)]
mod tests;
