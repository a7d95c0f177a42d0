//! A channel that nacks for ever is replaced.
//!
//! RabbitMQ 3.10 nacks everything on a channel whose first message to a quorum queue met the moment without a leader,
//! while a new channel works. A full queue looks the same. So nacked jobs are held back. If their channel acks nothing
//! for their destination within a second, all channels are replaced and the jobs go once more. Only that nack counts.
//!
//! If the old leader's node is silent, such a channel takes 7 s for each nack, so a window of messages would take many
//! minutes. A lane that is to be replaced therefore waits only briefly for its last nacks; then the connection is given up.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;

use crate::confirm::Verdict;

use super::worker::attempt;
use super::{Job, Session};

/// How long nacked jobs wait for an ack.
const HOLD: Duration = Duration::from_secs(1);

/// After a second try in vain nothing is held for this long, because a held job delays its whole claim. A channel that
/// goes on nacking is still replaced at this pace: the second try may have met no leader either.
const HOLD_PAUSE: Duration = Duration::from_secs(10);

/// How many destinations are remembered, beside those with held jobs.
const DESTINATIONS_MAX: usize = 4096;

/// A hash of exchange and routing key.
type DestinationHash = u64;

/// Nacks for one destination on one lane, without an ack between them.
struct Streak {
    due: Instant,
    held: Vec<Job>,
}

/// Decides which nacks count, and when to replace the channels. Pure.
#[derive(Default)]
pub(super) struct Nacks {
    streaks: HashMap<(u64, DestinationHash), Streak>,
    /// Those that had their second try and have not acked since, with the last lane that was started before it.
    retried: HashMap<DestinationHash, u64>,
    holds_paused_until: Option<Instant>,
    /// No streak is due before this.
    pub(super) due: Option<Instant>,
    /// The jobs were recalled, so none may be sent again.
    pub(super) is_cancelled: bool,
    hasher: RandomState,
}

impl Nacks {
    fn destination(&self, job: &Job) -> DestinationHash {
        self.hasher.hash_one((&job.message.exchange, &job.message.routing_key))
    }

    /// Returns the job if its nack counts, and holds it if not.
    fn nacked(&mut self, worker: u64, mut job: Job, now: Instant) -> Option<Job> {
        let destination = self.destination(&job);
        let is_second = std::mem::replace(&mut job.was_nacked, true);
        if is_second {
            self.holds_paused_until = Some(now + HOLD_PAUSE);
        }
        let may_retry = match self.retried.get(&destination) {
            Some(last_replaced) => worker <= *last_replaced,
            None => self.holds_paused_until.is_none_or(|until| now >= until),
        };
        let holds = may_retry && !is_second && !self.is_cancelled;
        if !holds && self.streaks.len() >= DESTINATIONS_MAX {
            return Some(job);
        }
        let due = now + if holds { HOLD } else { HOLD_PAUSE };
        let streak = self.streaks.entry((worker, destination)).or_insert(Streak { due, held: Vec::new() });
        streak.due = streak.due.min(due);
        self.due = Some(self.due.map_or(due, |it| it.min(due)));
        if !holds {
            return Some(job);
        }
        streak.held.push(job);
        None
    }

    /// The channel works. Returns the held jobs whose nacks count because of that.
    fn acked(&mut self, worker: u64, job: &Job) -> Vec<Job> {
        if self.streaks.is_empty() && self.retried.is_empty() {
            return Vec::new();
        }
        let destination = self.destination(job);
        self.retried.remove(&destination);
        self.streaks.remove(&(worker, destination)).map(|it| it.held).unwrap_or_default()
    }

    /// The jobs to send once more, if the lanes up to `last_worker` are to be replaced now.
    fn take_due(&mut self, last_worker: u64, now: Instant) -> Option<Vec<Job>> {
        self.due.filter(|due| *due <= now)?;
        self.due = self.streaks.values().map(|it| it.due).min();
        self.due.take_if(|due| *due <= now)?;
        if self.retried.len() > DESTINATIONS_MAX {
            self.retried.clear();
        }
        let mut jobs = Vec::new();
        for ((_, destination), streak) in self.streaks.drain().filter(|(_, it)| !it.held.is_empty()) {
            self.retried.entry(destination).or_insert(last_worker);
            jobs.extend(streak.held);
        }
        jobs.sort_by_key(|job| job.id);
        Some(jobs)
    }

    /// Gives up the held jobs.
    pub(super) fn cancel_held(&mut self) -> Vec<Job> {
        self.is_cancelled = true;
        self.streaks.values_mut().flat_map(|it| it.held.drain(..)).collect()
    }
}

impl Session {
    /// Returns the job if this verdict counts. A nacked one may be held for a second try instead.
    pub(super) fn unless_held(&mut self, worker: u64, job: Job, verdict: &Verdict) -> Option<Job> {
        if *verdict != Verdict::Nacked {
            for held in self.nacks.acked(worker, &job) {
                self.dispatcher.record_outcome(held.id, attempt(&held, Verdict::Nacked));
            }
        } else if job.id.claim >= self.shared.abandoned_below.load(Ordering::Relaxed) {
            return self.nacks.nacked(worker, job, self.last_update);
        }
        Some(job)
    }

    /// When it is time, ends the lanes' feed. Each lane exits after its last confirm, and another starts on the new feed.
    /// Returns whether it was time.
    pub(super) fn replace_nacking_workers(&mut self) -> bool {
        let Some(jobs) = self.nacks.take_due(self.last_worker, Instant::now()) else { return false };
        log::debug!("a channel only nacks; replacing the channels, and sending {} events again", jobs.len());
        self.take_back_unsent();
        let (job_sender, job_receiver) = unbounded();
        self.job_sender = Some(job_sender);
        self.job_receiver = job_receiver;
        self.last_update = Instant::now();
        // A trial goes on with a new channel too.
        self.dispatcher.accept(self.suspect_queue.iter().flat_map(|it| it.try_iter()).collect());
        // The broker has answered these jobs, so they end neither a channel nor a connection.
        let cleared = |job: Job| Job { is_suspect: false, risky: false, ..job.into_resend() };
        self.dispatcher.accept(jobs.into_iter().map(cleared).collect());
        self.dispatch();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;
    use crate::publisher::JobId;

    fn job(queue: &str) -> Job {
        Job::new(JobId { claim: 1, row: 1 }, Message { routing_key: queue.into(), ..Message::probe() })
    }

    /// One job was nacked on lane 1, and again on lane 2 at the time returned.
    fn nacked_twice() -> (Nacks, Instant) {
        let (mut nacks, start) = (Nacks::default(), Instant::now());
        assert!(nacks.nacked(1, job("q"), start).is_none());
        assert!(nacks.take_due(1, start + HOLD / 2).is_none());
        let again = nacks.take_due(1, start + HOLD).unwrap().remove(0);
        assert!(nacks.nacked(2, again, start + HOLD).is_some());
        (nacks, start + HOLD)
    }

    #[test]
    fn only_an_ack_for_the_same_destination_and_worker_makes_held_nacks_final() {
        let (mut nacks, now) = (Nacks::default(), Instant::now());
        nacks.nacked(1, job("q"), now);
        assert!(nacks.acked(2, &job("q")).is_empty() && nacks.acked(1, &job("other")).is_empty());
        assert_eq!(nacks.acked(1, &job("q")).len(), 1);
        assert!(nacks.take_due(2, now + HOLD_PAUSE).is_none() && nacks.due.is_none());
    }

    #[test]
    fn a_destination_is_not_retried_again_before_it_acks() {
        let (mut nacks, now) = nacked_twice();
        assert!(nacks.nacked(1, job("q"), now).is_none(), "it was still on the old channel");
        assert!(nacks.nacked(2, job("q"), now + HOLD_PAUSE).is_some());
        nacks.acked(2, &job("q"));
        assert!(nacks.nacked(2, job("q"), now + HOLD_PAUSE).is_none());
    }

    #[test]
    fn a_full_queue_behind_many_keys_holds_nothing_up_and_its_channel_is_still_replaced() {
        let (mut nacks, now) = nacked_twice();
        assert!((0..5000).all(|key| nacks.nacked(2, job(&key.to_string()), now).is_some()));
        assert_eq!(nacks.streaks.len(), DESTINATIONS_MAX);
        assert!(nacks.take_due(2, now + HOLD_PAUSE / 2).is_none());
        assert!(nacks.take_due(2, now + HOLD_PAUSE).unwrap().is_empty());
    }

    #[test]
    fn nothing_is_sent_again_after_unsent_jobs_are_cancelled() {
        let (mut nacks, now) = (Nacks::default(), Instant::now());
        nacks.nacked(1, job("q"), now);
        assert_eq!(nacks.cancel_held()[0].cancelled().reason, Some(crate::event::Reason::Nacked));
        assert!(nacks.nacked(1, job("q"), now).is_some());
        assert!(nacks.take_due(1, now + HOLD).unwrap().is_empty());
    }
}
