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
use super::worker::{Duty, ExitCause, LaneExit};
use super::{Job, Session, State};

/// How long the lanes of a killed connection have to exit. Slower ones are left behind with their threads.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

impl Session {
    /// Whether a late confirm may still come.
    pub fn awaits_late(&self) -> bool {
        self.desk.awaits_late()
    }

    /// Hands back what is not sent yet, as `Unsent`. What waits to be sent a second time comes out as `Unknown`.
    pub fn recall(&mut self) {
        self.take_back_unsent();
        let untried = self.trial.iter().flat_map(Receiver::try_iter).chain(self.nacks.recall()).collect();
        self.desk.withdraw(untried);
    }

    /// Stops waiting for confirms: what is sent comes out as `Unknown` now. A confirm that comes after all is `Late`.
    pub fn forsake(&mut self, reason: &str) {
        self.recall();
        let void_below = self.desk.forsake(reason);
        self.shared.void_below.fetch_max(void_below, Ordering::Relaxed);
    }

    /// Takes back what no lane has taken yet.
    pub(super) fn take_back_unsent(&mut self) {
        let unsent = self.fed.try_iter().collect();
        self.desk.put_back(unsent);
    }

    /// When silent lanes count as stuck. Lanes watch their own deadlines, but one that hangs in the client cannot.
    pub(super) fn stuck_at(&self) -> Option<Instant> {
        let is_waiting = self.desk.is_waiting() && self.state == State::Open;
        is_waiting.then(|| self.last_update + 2 * self.config.publish_timeout + ANSWER_LIMIT)
    }

    pub(super) fn on_lane_exit(&mut self, exit: LaneExit) {
        let LaneExit { duty, cause, in_flight, held } = exit;
        let timeout = self.config.publish_timeout;
        self.lanes -= 1;
        match duty {
            Duty::Window => self.desk.put_back(held.into_iter().collect()),
            Duty::Trial(window) => {
                let window = match cause {
                    ExitCause::Closed(_) => window.after_close(in_flight.len()),
                    // A destination that confirms nothing can hold up the connection, so it gets few messages again.
                    ExitCause::Stalled => SuspectWindow::default(),
                    _ => window,
                };
                let feed = self.trial.take();
                let untried = held.into_iter().chain(feed.iter().flat_map(Receiver::try_iter));
                self.desk.end_trial(untried.collect(), window);
            }
        }
        match (cause, duty) {
            _ if matches!(self.state, State::Lost(_)) => {}
            (ExitCause::Finished, Duty::Trial(_)) => {}
            // `nacks.rs` has ended its feed.
            (ExitCause::Finished, Duty::Window) => self.add_lane(duty, self.fed.clone()),
            (ExitCause::Closed(Closed::Channel(error)), _) => {
                if error.is_truncated_denial() && !self.auth_backend_works() {
                    return; // the connection is lost, and every job has its outcome
                }
                self.desk.blame(in_flight, &error, &mut self.exchanges);
                // Jobs in the feed were let go before we knew this, and could close the next channel too.
                self.take_back_unsent();
                if duty == Duty::Window {
                    self.add_lane(duty, self.fed.clone());
                }
            }
            // Only suspects wait for their confirms, so the connection is kept for the other messages.
            (ExitCause::Stalled, Duty::Trial(_)) => {
                let why = format!("no confirm within {:?}, on a separate channel", 2 * timeout);
                for job in in_flight {
                    self.desk.decide(job.id, Attempt::unknown(Reason::NoConfirm, &why));
                }
            }
            (ExitCause::Stalled, Duty::Window) => {
                self.give_up(Reason::NoConfirm, format!("no confirm within publish_timeout {timeout:?}"))
            }
            (ExitCause::SlowNacks, _) => {
                self.give_up(Reason::NoConfirm, "no confirm on a channel that nacks slowly".into())
            }
            (ExitCause::Panicked, _) => self.give_up(Reason::Connection, "a worker ended by a panic".into()),
            (ExitCause::Closed(Closed::Connection(why)), _) => drop(self.on_connection_end(why)),
        }
    }

    /// Starts a trial, if there are suspects and the desk lets them go.
    pub(super) fn try_suspects(&mut self) {
        let Some((suspects, window)) = self.desk.begin_trial() else { return };
        let (feed, fed) = unbounded();
        for job in suspects {
            // A missing exchange shows without a trial.
            match self.find_exchange(&job.message.exchange).map(|presence| presence.refusal()) {
                Ok(None) => drop(feed.send(job)),
                Ok(Some(refusal)) => self.desk.decide(job.id, job.refused(refusal)),
                Err(_) => return, // the connection is lost, and every job has its outcome
            }
        }
        if fed.is_empty() {
            return self.desk.end_trial(Vec::new(), SuspectWindow::default());
        }
        self.trial = Some(fed.clone());
        self.add_lane(Duty::Trial(window), fed);
    }

    fn add_lane(&mut self, duty: Duty, feed: Receiver<Job>) {
        if let Err(error) = self.start_lane(duty, feed, ANSWER_LIMIT) {
            self.on_connection_end(convert::in_words(&error));
        }
    }

    /// The connection has ended by itself. Returns why: the client's reason if it has one, else `seen`.
    pub(super) fn on_connection_end(&mut self, seen: String) -> String {
        // Asked before the kill, which the client would give as the reason.
        let why = self.client.end_reason().map_or(seen, |error| convert::in_words(&error));
        self.give_up(Reason::Connection, why.clone());
        why
    }

    /// Kills the connection, and gives every job its outcome.
    pub(super) fn give_up(&mut self, reason: Reason, why: String) {
        if matches!(self.state, State::Lost(_)) {
            return;
        }
        self.client.kill();
        self.state = State::Lost(why.clone());
        self.desk.set_open(false);
        self.feed = None;
        let deadline = Instant::now() + EXIT_LIMIT;
        while self.lanes > 0 {
            let Ok(update) = self.updates.recv_deadline(deadline) else { break };
            self.apply(update);
        }
        self.recall();
        self.desk.lose(reason, &why);
    }
}
