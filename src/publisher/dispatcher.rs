//! Where each job of a session is, from being handed over to its outcome. Each comes out exactly once, however the
//! connection ends.
//!
//! Pure: knows no connection, lane or clock. The session asks it what may be sent, and tells it what happened.

use std::collections::{BTreeSet, VecDeque};

use crate::event::Outcome;
use crate::event::{Attempt, Reason};

use super::amiquip::convert::ChannelError;
use super::preflight::{ExchangeCache, Presence};
use super::suspects::SuspectWindow;
use super::{Job, JobId, JobResult};

#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    /// Whether the connection takes messages, as far as is known.
    is_open: bool,
    /// Whether the broker has answered a message. Until then only one is sent, because the broker tells its alarms
    /// only to a connection that has published.
    has_answered: bool,
    /// Whether that first message is on its way.
    is_first_job_in_flight: bool,
    /// Whether a suspect may have ended an earlier connection. Then nothing else is sent during its trial.
    is_suspects_only: bool,
    /// Whether suspects are being tried.
    is_resending: bool,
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
    results: VecDeque<JobResult>,
}

impl Dispatcher {
    pub(super) fn new() -> Self {
        Self { is_open: true, ..Self::default() }
    }

    /// Takes jobs over.
    pub(super) fn accept(&mut self, jobs: Vec<Job>) {
        self.outstanding.extend(jobs.iter().map(|job| job.id));
        let (suspects, others): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.is_suspect || job.alone);
        self.is_suspects_only |= suspects.iter().any(|job| job.risky);
        self.suspects.extend(suspects);
        self.backlog.extend(others);
    }

    /// Whether a job may be taken over. If there is an objection, that is the job's outcome.
    pub(super) fn admits(&mut self, id: JobId, failure: Option<Attempt>) -> bool {
        let Some(attempt) = failure else { return true };
        self.results.push_back(JobResult::Attempt(id, attempt));
        false
    }

    /// Whether the connection takes messages, from now on.
    pub(super) fn set_open(&mut self, is_open: bool) {
        self.is_open = is_open;
    }

    /// The next job for the lanes, if one may go now. Jobs whose exchange has a `refusal` get that outcome.
    pub(super) fn next_job(&mut self, refusal: impl Fn(&str) -> Option<Attempt>) -> Option<Job> {
        while self.is_open && !self.is_suspects_only && (self.has_answered || !self.is_first_job_in_flight) {
            let job = self.backlog.pop_front()?;
            let Some(refused) = refusal(&job.message.exchange) else {
                self.is_first_job_in_flight = !self.has_answered;
                return Some(job);
            };
            self.record_outcome(job.id, job.refused(refused));
        }
        None
    }

    /// The suspects and their window, if a trial is to begin now.
    pub(super) fn begin_isolated_resend(&mut self) -> Option<(Vec<Job>, SuspectWindow)> {
        // A message that may end the connection waits until no other is in flight.
        if !self.is_open || self.is_resending || (self.is_suspects_only && self.is_sending()) {
            return None;
        }
        // Taken also when there are no suspects, so that later ones begin with a window of one.
        let window = std::mem::take(&mut self.suspect_window);
        self.is_resending = !self.suspects.is_empty();
        self.is_resending.then(|| (std::mem::take(&mut self.suspects).into(), window))
    }

    /// The trial is over. The next one begins with the `unsent_suspects` suspects, and with this window.
    pub(super) fn end_isolated_resend(&mut self, unsent_suspects: Vec<Job>, window: SuspectWindow) {
        self.is_resending = false;
        self.suspect_window = window;
        self.prepend_suspects(unsent_suspects);
        self.is_suspects_only &= !self.suspects.is_empty();
    }

    /// Puts suspects before those that wait already, and keeps their order.
    fn prepend_suspects(&mut self, suspects: Vec<Job>) {
        self.is_suspects_only |= suspects.iter().any(|job| job.risky);
        for job in suspects.into_iter().rev() {
            self.suspects.push_front(job);
        }
    }

    /// Takes back what no lane has taken, to be sent first.
    pub(super) fn put_back(&mut self, unsent: Vec<Job>) {
        // The first message of a fresh connection may be among them; then another one has to go first.
        self.is_first_job_in_flight &= unsent.is_empty();
        for job in unsent.into_iter().rev() {
            self.backlog.push_front(job);
        }
    }

    /// The outcomes that the broker's verdicts brought.
    pub(super) fn record_answers(&mut self, attempts: Vec<(JobId, Attempt)>) {
        self.has_answered = true;
        for (id, attempt) in attempts {
            self.record_outcome(id, attempt);
        }
    }

    /// A job's outcome. The first one counts.
    pub(super) fn record_outcome(&mut self, id: JobId, attempt: Attempt) {
        if self.outstanding.remove(&id) {
            self.results.push_back(JobResult::Attempt(id, attempt));
        } else if self.late.remove(&id) {
            if let Outcome::Confirmed(receipt) = attempt.outcome {
                self.results.push_back(JobResult::Late(id, receipt));
            }
        }
    }

    /// The broker closed a channel over one of these jobs. A single one is guilty. Of several, all are suspects,
    /// unless the error names an exchange: then the jobs for other exchanges are simply sent again.
    /// `exchanges` learns which are unusable, and forgets those that may be gone.
    pub(super) fn on_channel_closed(
        &mut self,
        in_flight: Vec<Job>,
        error: &ChannelError,
        exchanges: &mut ExchangeCache,
    ) {
        self.has_answered = true; // a broker that blocks would not have answered
        let is_named = |job: &Job| error.is_about(&job.message.exchange);
        let unusable = || Presence::Unusable(error.reason(), error.to_string());
        if let [job] = in_flight.as_slice() {
            if is_named(job) {
                exchanges.known.insert(job.message.exchange.clone(), unusable());
            }
            return self
                .record_outcome(job.id, job.refused(Attempt::refused(error.reason(), error.to_string())));
        }
        let names_an_exchange = in_flight.iter().any(is_named);
        let mut suspects = Vec::new();
        for job in in_flight {
            // Given up on already: nobody waits for it any more.
            if !self.outstanding.contains(&job.id) {
                self.late.remove(&job.id);
            } else if names_an_exchange && !is_named(&job) {
                self.backlog.push_back(job.into_resend());
            } else {
                let exchange = job.message.exchange.clone();
                // Asking shows whether an exchange exists, but not whether we may write to it.
                match names_an_exchange && error.reason() == Reason::Denied {
                    true => exchanges.known.insert(exchange, unusable()),
                    false => exchanges.known.remove(&exchange),
                };
                suspects.push(Job { is_suspect: true, ..job.into_resend() });
            }
        }
        self.prepend_suspects(suspects);
    }

    /// Hands back the jobs that no lane has, and a trial's `unsent_suspects` ones. One that was sent before is unknown.
    pub(super) fn cancel_unsent(&mut self, unsent_suspects: Vec<Job>) {
        let mut jobs = std::mem::take(&mut self.backlog);
        jobs.append(&mut self.suspects);
        jobs.extend(unsent_suspects);
        for job in jobs {
            self.record_outcome(job.id, job.cancelled());
        }
        self.is_suspects_only &= self.is_resending;
    }

    /// Gives up on what the lanes have; a confirm that comes after all is late. Jobs of claims below the number
    /// returned must not be published any more.
    pub(super) fn abandon(&mut self, reason: &str) -> u64 {
        let last = self.outstanding.iter().map(|id| id.claim).max();
        for id in std::mem::take(&mut self.outstanding) {
            self.late.insert(id);
            self.results.push_back(JobResult::Attempt(id, Attempt::unknown(Reason::NoConfirm, reason)));
        }
        last.map_or(0, |last| last.saturating_add(1))
    }

    /// The connection is gone, and with it whatever the lanes still had.
    pub(super) fn on_connection_lost(&mut self, reason: Reason, why: &str) {
        self.is_open = false;
        self.late.clear();
        let is_shared = self.outstanding.len() > 1;
        let attempt = Attempt { is_shared, ..Attempt::unknown(reason, format!("connection lost: {why}")) };
        for id in std::mem::take(&mut self.outstanding) {
            self.results.push_back(JobResult::Attempt(id, attempt.clone()));
        }
    }

    /// The next outcome or late confirm, oldest first.
    pub(super) fn next_result(&mut self) -> Option<JobResult> {
        self.results.pop_front()
    }

    /// Whether a job has no outcome yet.
    pub(super) fn has_outstanding(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether a confirm may still come late.
    pub(super) fn awaits_late(&self) -> bool {
        !self.late.is_empty()
    }

    /// Whether jobs are to be tried before others are put at risk.
    pub(super) fn is_suspects_only(&self) -> bool {
        self.is_suspects_only
    }

    /// Whether a lane has a job without an outcome.
    pub(super) fn is_sending(&self) -> bool {
        self.outstanding.len() > self.backlog.len() + self.suspects.len()
    }
}

#[cfg(test)]
mod tests;
