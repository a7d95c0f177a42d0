//! A lane is a worker with one channel in confirm mode. It publishes jobs while its window has room, and turns the
//! broker's confirms into verdicts. How it starts, stalls and exits is in `lane/life.rs`.

mod life;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use amiquip::{Channel, Confirm, Return};
use crossbeam_channel::{Receiver, TryRecvError, never, select};

use crate::confirm::{Ledger, Verdict};
use crate::event::Attempt;
use crate::event::last_error;

use super::amiquip::client::ANSWER_LIMIT;
use super::amiquip::convert::{self, Closed};
use super::{Job, returns};

pub(super) use life::{Duty, ExitCause, LaneExit, LaneShared};

/// How often a waiting lane checks its deadline.
const PATROL: Duration = Duration::from_millis(100);

/// What a lane tells its session.
pub(super) enum Update {
    /// The lane's number, the broker's verdicts, and how long it took for each.
    Answered(u64, Vec<(Job, Verdict)>, Vec<Duration>),
    Exited(Box<LaneExit>),
}

struct Lane {
    number: u64,
    channel: Channel,
    confirms: Receiver<Confirm>,
    returns: Receiver<Return>,
    feed: Receiver<Job>,
    feed_ended: bool,
    shared: Arc<LaneShared>,
    duty: Duty,
    /// The most bytes of unconfirmed bodies. A single larger message goes alone.
    window_bytes: usize,
    /// The unconfirmed messages, and the bytes of their bodies.
    ledger: Ledger<Job>,
    bytes: usize,
    /// Taken from the feed, and waiting for room in the window.
    held: Option<Job>,
    /// How long it may wait for the next confirm, and since when it does.
    timeout: Duration,
    waiting_since: Instant,
    /// How long it has waited for nacks since its feed ended: see `nacks.rs`.
    nacking: Duration,
}

impl Lane {
    fn work(&mut self) -> ExitCause {
        let nothing = never();
        while !self.is_stalled() {
            if let Err(error) = self.fill() {
                return ExitCause::Closed(Closed::of(&error));
            }
            if self.feed_ended && self.held.is_none() && self.ledger.is_empty() {
                return ExitCause::Finished;
            }
            if self.nacking > ANSWER_LIMIT {
                return ExitCause::SlowNacks;
            }
            let feed = if self.wants_more() { &self.feed } else { &nothing };
            select! {
                recv(feed) -> job => match job {
                    Ok(job) => self.held = Some(job),
                    Err(_) => self.feed_ended = true,
                },
                recv(self.confirms) -> confirm => match confirm {
                    Ok(confirm) => self.confirm(confirm),
                    Err(_) => return ExitCause::Closed(Closed::Connection("the connection ended".into())),
                },
                default(PATROL) => {}
            }
        }
        ExitCause::Stalled
    }

    /// Publishes while there are jobs and the window has room for them.
    fn fill(&mut self) -> amiquip::Result<()> {
        loop {
            if self.wants_more() {
                match self.feed.try_recv() {
                    Ok(job) => self.held = Some(job),
                    Err(TryRecvError::Empty) => return Ok(()),
                    Err(TryRecvError::Disconnected) => self.feed_ended = true,
                }
            }
            let fits = |job: &mut Job| {
                let has_room =
                    self.ledger.is_empty() || self.bytes + job.message.body.len() <= self.window_bytes;
                has_room && job.may_join(&self.ledger)
            };
            let Some(mut job) = self.held.take_if(fits) else { return Ok(()) };
            if job.id.claim < self.shared.void_below.load(Ordering::Relaxed) {
                continue; // its claim was given up, so it has its outcome
            }
            if self.ledger.is_empty() {
                self.waiting_since = Instant::now();
            }
            self.bytes += job.message.body.len();
            job.sent_at = Some(Instant::now());
            let published = convert::publish(&self.channel, &job.message);
            // Into the ledger even after an error: a part of it may be on its way.
            self.ledger.sent(job);
            published?;
        }
    }

    fn wants_more(&self) -> bool {
        let ordinary = self.shared.window.load(Ordering::Relaxed);
        let window = match self.duty {
            Duty::Window => ordinary,
            Duty::Trial(window) => window.limit(ordinary),
        };
        !self.feed_ended && self.held.is_none() && self.ledger.len() < window
    }

    /// Turns this confirm, and all that wait behind it, into verdicts for the session.
    fn confirm(&mut self, first: Confirm) {
        let (mut answered, mut times) = (Vec::new(), Vec::new());
        if self.feed_ended && matches!(first, Confirm::Nack(_)) {
            self.nacking += self.waiting_since.elapsed();
        }
        self.waiting_since = Instant::now();
        for confirm in std::iter::once(first).chain(self.confirms.try_iter()) {
            // The broker returns an unroutable message before it acks it, so the return is here by now.
            for returned in self.returns.try_iter() {
                returns::mark(&mut self.ledger, &returned);
            }
            let verdicts = match confirm {
                Confirm::Ack(it) => self.ledger.ack(it.delivery_tag, it.multiple),
                Confirm::Nack(it) => self.ledger.nack(it.delivery_tag, it.multiple),
            };
            for (job, verdict) in verdicts {
                self.bytes = self.bytes.saturating_sub(job.message.body.len());
                times.extend(job.sent_at.map(|at| self.waiting_since.saturating_duration_since(at)));
                answered.push((job, verdict));
            }
        }
        *self.shared.last_confirm() = self.waiting_since;
        if let Duty::Trial(window) = &mut self.duty {
            *window = window.after_answers(answered.len());
        }
        if !answered.is_empty() {
            let _ = self.shared.updates.send(Update::Answered(self.number, answered, times));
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
