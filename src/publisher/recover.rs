//! What a session does when a channel is closed, a confirm does not come, or the connection is lost.
//!
//! The broker closes a channel over one message and does not say which. All that were unconfirmed on it are suspects.
//! A trial sends them on a channel of their own, in groups whose size `suspects.rs` decides. A message is refused only
//! when it was the only one in flight, so only the guilty one is.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};

use crate::event::{Attempt, Reason};

use super::amiquip::client::ANSWER_LIMIT;
use super::amiquip::convert::{self, Closed};
use super::suspects::SuspectWindow;
use super::worker::{ExitCause, WorkerExit, WorkerRole};
use super::{Job, Session, State};

/// How long the lanes of a killed connection have to exit. Slower ones are left behind with their threads.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

impl Session {
    /// Whether a late confirm may still come.
    pub fn awaits_late(&self) -> bool {
        self.dispatcher.awaits_late()
    }

    /// Hands back what is not sent yet, as `Unsent`. What waits to be sent a second time comes out as `Unknown`.
    #[doc(alias = "cancel_unsent")]
    pub fn recall(&mut self) {
        self.take_back_unsent();
        let unsent_suspects =
            self.suspect_queue.iter().flat_map(Receiver::try_iter).chain(self.nacks.cancel_held()).collect();
        self.dispatcher.cancel_unsent(unsent_suspects);
    }

    /// Stops waiting for confirms: what is sent comes out as `Unknown` now. A confirm that comes after all is `Late`.
    #[doc(alias = "abandon")]
    pub fn forsake(&mut self, reason: &str) {
        self.recall();
        let abandoned_below = self.dispatcher.abandon(reason);
        self.shared.abandoned_below.fetch_max(abandoned_below, Ordering::Relaxed);
    }

    /// Takes back what no lane has taken yet.
    pub(super) fn take_back_unsent(&mut self) {
        let unsent = self.job_receiver.try_iter().collect();
        self.dispatcher.put_back(unsent);
    }

    /// When silent lanes count as stuck. Lanes watch their own deadlines, but one that hangs in the client cannot.
    pub(super) fn stuck_at(&self) -> Option<Instant> {
        let has_outstanding = self.dispatcher.has_outstanding() && self.state == State::Open;
        has_outstanding.then(|| self.last_update + 2 * self.config.publish_timeout + ANSWER_LIMIT)
    }

    pub(super) fn on_worker_exit(&mut self, exit: WorkerExit) {
        let WorkerExit { role, cause, in_flight, next_job } = exit;
        let timeout = self.config.publish_timeout;
        self.running_workers -= 1;
        match role {
            WorkerRole::Ordinary => self.dispatcher.put_back(next_job.into_iter().collect()),
            WorkerRole::IsolatedResend(window) => {
                let window = match cause {
                    ExitCause::Closed(_) => window.after_close(in_flight.len()),
                    // A destination that confirms nothing can hold up the connection, so it gets few messages again.
                    ExitCause::Stalled => SuspectWindow::default(),
                    _ => window,
                };
                let queue = self.suspect_queue.take();
                let unsent_suspects = next_job.into_iter().chain(queue.iter().flat_map(Receiver::try_iter));
                self.dispatcher.end_isolated_resend(unsent_suspects.collect(), window);
            }
        }
        match (cause, role) {
            _ if matches!(self.state, State::Lost(_)) => {}
            (ExitCause::Finished, WorkerRole::IsolatedResend(_)) => {}
            // `nacks.rs` has ended its feed.
            (ExitCause::Finished, WorkerRole::Ordinary) => self.add_worker(role, self.job_receiver.clone()),
            (ExitCause::Closed(Closed::Channel(error)), _) => {
                if error.is_truncated_denial() && !self.auth_backend_works() {
                    return; // the connection is lost, and every job has its outcome
                }
                self.dispatcher.on_channel_closed(in_flight, &error, &mut self.exchanges);
                // Jobs in the feed were let go before we knew this, and could close the next channel too.
                self.take_back_unsent();
                if role == WorkerRole::Ordinary {
                    self.add_worker(role, self.job_receiver.clone());
                }
            }
            // Only suspects wait for their confirms, so the connection is kept for the other messages.
            (ExitCause::Stalled, WorkerRole::IsolatedResend(_)) => {
                let why = format!("no confirm within {:?}, on a separate channel", 2 * timeout);
                for job in in_flight {
                    self.dispatcher.record_outcome(job.id, Attempt::unknown(Reason::NoConfirm, &why));
                }
            }
            (ExitCause::Stalled, WorkerRole::Ordinary) => self
                .kill_connection(Reason::NoConfirm, format!("no confirm within publish_timeout {timeout:?}")),
            (ExitCause::SlowNacks, _) => {
                self.kill_connection(Reason::NoConfirm, "no confirm on a channel that nacks slowly".into())
            }
            (ExitCause::Panicked, _) => {
                self.kill_connection(Reason::Connection, "a worker ended by a panic".into())
            }
            (ExitCause::Closed(Closed::Connection(why)), _) => drop(self.on_connection_end(why)),
        }
    }

    /// Starts a trial, if there are suspects and the desk lets them go.
    pub(super) fn resend_suspects(&mut self) {
        let Some((suspects, window)) = self.dispatcher.begin_isolated_resend() else { return };
        let (job_sender, job_receiver) = unbounded();
        for job in suspects {
            // A missing exchange shows without a trial.
            match self.find_exchange(&job.message.exchange).map(|presence| presence.refusal()) {
                Ok(None) => drop(job_sender.send(job)),
                Ok(Some(refusal)) => self.dispatcher.record_outcome(job.id, job.refused(refusal)),
                Err(_) => return, // the connection is lost, and every job has its outcome
            }
        }
        if job_receiver.is_empty() {
            return self.dispatcher.end_isolated_resend(Vec::new(), SuspectWindow::default());
        }
        self.suspect_queue = Some(job_receiver.clone());
        self.add_worker(WorkerRole::IsolatedResend(window), job_receiver);
    }

    fn add_worker(&mut self, role: WorkerRole, job_queue: Receiver<Job>) {
        if let Err(error) = self.start_worker(role, job_queue, ANSWER_LIMIT) {
            self.on_connection_end(convert::describe(&error));
        }
    }

    /// The connection has ended by itself. Returns why: the client's reason if it has one, else `seen`.
    pub(super) fn on_connection_end(&mut self, seen: String) -> String {
        // Asked before the kill, which the client would give as the reason.
        let why = self.client.end_reason().map_or(seen, |error| convert::describe(&error));
        self.kill_connection(Reason::Connection, why.clone());
        why
    }

    /// Kills the connection, and gives every job its outcome.
    pub(super) fn kill_connection(&mut self, reason: Reason, why: String) {
        if matches!(self.state, State::Lost(_)) {
            return;
        }
        self.client.kill();
        self.state = State::Lost(why.clone());
        self.dispatcher.set_open(false);
        self.job_sender = None;
        let deadline = Instant::now() + EXIT_LIMIT;
        while self.running_workers > 0 {
            let Ok(update) = self.updates.recv_deadline(deadline) else { break };
            self.apply(update);
        }
        self.recall();
        self.dispatcher.on_connection_lost(reason, &why);
    }
}
