//! Replaces a channel that nacks every message, and publishes the nacked messages once more on a new channel.
//!
//! RabbitMQ 3.10 nacks every message on a channel whose first message to a quorum queue arrived while that queue had no
//! leader. A new channel works. A full queue causes nacks too, and the publisher cannot see which cause it is. So a
//! nacked job is *held*: its nack is not reported yet. If the channel acks nothing for the same exchange and routing
//! key within a second, all channels are replaced and the held jobs are published once more. Only a second nack then
//! becomes the job's outcome. Other queues that are bound for such a job get a duplicate from its second attempt.
//!
//! If the node of the queue's former leader does not respond, such a channel takes 7 s for each nack. Waiting for all
//! of its messages would take many minutes. A worker that is being replaced therefore waits only briefly for its last
//! nacks, and then the connection is killed.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;

use crate::confirm::Verdict;

use super::worker::outcome;
use super::{Job, Session};

/// How long to wait after a nack for an ack with the same exchange and routing key, which would show that the channel
/// works. Without such an ack, the nacked job is published again on a new channel.
const HOLD: Duration = Duration::from_secs(1);

/// If a job is nacked on a new channel too, its queue is probably just full. Holding jobs for a resend delays their
/// whole claim, so for this long, nacks for other destinations are reported at once. A channel that keeps nacking is
/// still replaced at this interval, in case the queue was still without a leader.
const HOLD_PAUSE: Duration = Duration::from_secs(10);

/// Nacks are tracked for at most this many destinations (pairs of exchange and routing key), to limit memory use. A
/// destination whose jobs wait to be published again is tracked even beyond the limit.
const DESTINATIONS_MAX: usize = 4096;

/// A hash of a message's destination, which is its exchange and routing key.
type DestinationHash = u64;

/// Consecutive nacks on one channel for one exchange and routing key. Unless an ack arrives before `due`, the channels
/// are replaced and the nacked jobs in `held` are published again.
struct Streak {
    due: Instant,
    held: Vec<Job>,
}

/// Decides whether a nack is reported at once, or its job is first published again on a new channel. It also decides
/// when the channels are replaced. It does no I/O and reads no clock.
#[derive(Default)]
pub(super) struct Nacks {
    streaks: HashMap<(u64, DestinationHash), Streak>,
    /// The destinations whose nacked jobs were already published again on new channels, and that have had no ack since.
    /// A nack for them on a new channel is reported at once. Workers are numbered in starting order, and the value is
    /// the highest number of a worker that still had an old channel.
    retried: HashMap<DestinationHash, u64>,
    holds_paused_until: Option<Instant>,
    /// The next time to check whether a channel has sent only nacks for some destination, and so has to be replaced.
    pub(super) due: Option<Instant>,
    /// True from when the relay cancels its unsent jobs until it submits new ones. The relay wants nothing more
    /// published during that time, so a nack is reported at once and its job is not resent.
    pub(super) is_cancelled: bool,
    hasher: RandomState,
}

impl Nacks {
    fn destination(&self, job: &Job) -> DestinationHash {
        self.hasher.hash_one((&job.message.exchange, &job.message.routing_key))
    }

    /// Records that the broker nacked `job`. Returns the job if the nack should be reported now. Returns `None` if the
    /// job is kept here, to be published again on a new channel.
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
        self.due = Some(self.due.map_or(due, |earliest| earliest.min(due)));
        if !holds {
            return Some(job);
        }
        streak.held.push(job);
        None
    }

    /// Records an ack, which shows that the worker's channel works for this exchange and routing key. Returns the
    /// nacked jobs that are held for the same worker, exchange and routing key. A new channel would not help them, so
    /// the caller reports their nacks.
    fn acked(&mut self, worker: u64, job: &Job) -> Vec<Job> {
        if self.streaks.is_empty() && self.retried.is_empty() {
            return Vec::new();
        }
        let destination = self.destination(job);
        self.retried.remove(&destination);
        self.streaks.remove(&(worker, destination)).map(|streak| streak.held).unwrap_or_default()
    }

    /// Checks whether a channel has sent only nacks for some destination for too long. If so, returns the nacked jobs
    /// to publish again, and the caller must replace the channels. `last_worker` is the number of the newest worker.
    fn take_due(&mut self, last_worker: u64, now: Instant) -> Option<Vec<Job>> {
        self.due.filter(|due| *due <= now)?;
        self.due = self.streaks.values().map(|streak| streak.due).min();
        self.due.take_if(|due| *due <= now)?;

        if self.retried.len() > DESTINATIONS_MAX {
            self.retried.clear();
        }
        let mut jobs = Vec::new();
        for ((_, destination), streak) in self.streaks.drain().filter(|(_, streak)| !streak.held.is_empty()) {
            self.retried.entry(destination).or_insert(last_worker);
            jobs.extend(streak.held);
        }
        jobs.sort_by_key(|job| job.id);
        Some(jobs)
    }

    /// Removes and returns the nacked jobs that wait to be published again. Further nacks are reported at once.
    pub(super) fn cancel_held(&mut self) -> Vec<Job> {
        self.is_cancelled = true;
        self.streaks.values_mut().flat_map(|streak| streak.held.drain(..)).collect()
    }
}

impl Session {
    /// Returns the job if the broker's `verdict` should be reported now. Returns `None` if the job was nacked and is
    /// kept, to be published again on a new channel. A probe is never kept, because its channel is new.
    pub(super) fn unless_held(&mut self, worker: u64, job: Job, verdict: &Verdict) -> Option<Job> {
        if *verdict != Verdict::Nacked {
            for held in self.nacks.acked(worker, &job) {
                self.dispatcher.record_outcome(held.id, outcome(&held, Verdict::Nacked));
            }
        } else if job.probe_wait.is_none()
            && job.id.claim >= self.shared.abandoned_below.load(Ordering::Relaxed)
        {
            return self.nacks.nacked(worker, job, self.last_update);
        }
        Some(job)
    }

    /// Replaces all channels if one of them has sent only nacks for some destination for too long, and returns whether
    /// it did. Closing the job queue makes each worker exit after its last confirm, and a new worker then starts on the
    /// new queue.
    pub(super) fn replace_nacking_workers(&mut self) -> bool {
        let Some(jobs) = self.nacks.take_due(self.last_worker, Instant::now()) else { return false };
        log::debug!("a channel got only nacks; replacing the channels and resending {} events", jobs.len());
        self.take_back_unsent();
        let (job_sender, job_receiver) = unbounded();
        self.job_sender = Some(job_sender);
        self.job_receiver = job_receiver;
        self.last_update = Instant::now();

        // The worker that resends suspects (possibly faulty messages) has a job queue of its own. Its waiting jobs are
        // taken back, so that they get a new channel too.
        let unsent_suspects = self.suspect_queue.iter().flat_map(|queue| queue.try_iter()).collect();
        self.dispatcher.accept(unsent_suspects);
        // The broker nacked these jobs without closing the channel or the connection. They are therefore harmless to
        // other messages, and can be published on the ordinary channels.
        let cleared = |job: Job| Job { is_suspect: false, exclusive: false, ..job.into_resend() };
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
        Job::new(JobId { claim: 1, row: 1 }, Message { routing_key: queue.into(), ..Message::test_message() })
    }

    /// Lets the broker nack a job on worker 1, and again after its resend on worker 2. Returns the resulting state and
    /// the time of the second nack.
    fn nacked_twice() -> (Nacks, Instant) {
        let (mut nacks, start) = (Nacks::default(), Instant::now());
        assert!(nacks.nacked(1, job("q"), start).is_none());
        assert!(nacks.take_due(1, start + HOLD / 2).is_none());
        let again = nacks.take_due(1, start + HOLD).unwrap().remove(0);
        assert!(nacks.nacked(2, again, start + HOLD).is_some());
        (nacks, start + HOLD)
    }

    #[test]
    fn only_an_ack_for_the_same_destination_and_worker_cancels_the_resend_of_a_nacked_job() {
        let (mut nacks, now) = (Nacks::default(), Instant::now());
        nacks.nacked(1, job("q"), now);
        assert!(nacks.acked(2, &job("q")).is_empty() && nacks.acked(1, &job("other")).is_empty());
        assert_eq!(nacks.acked(1, &job("q")).len(), 1);
        assert!(nacks.take_due(2, now + HOLD_PAUSE).is_none() && nacks.due.is_none());
    }

    #[test]
    fn after_one_resend_a_destinations_nacked_jobs_are_not_resent_until_an_ack_arrives() {
        let (mut nacks, now) = nacked_twice();
        assert!(nacks.nacked(1, job("q"), now).is_none(), "it was still on the old channel");
        assert!(nacks.nacked(2, job("q"), now + HOLD_PAUSE).is_some());
        nacks.acked(2, &job("q"));
        assert!(nacks.nacked(2, job("q"), now + HOLD_PAUSE).is_none());
    }

    #[test]
    fn nacks_for_thousands_of_routing_keys_of_a_full_queue_are_reported_without_delay() {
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
        assert_eq!(nacks.cancel_held()[0].cancelled().reason(), Some(crate::event::Reason::Nacked));
        assert!(nacks.nacked(1, job("q"), now).is_some());
        assert!(nacks.take_due(1, now + HOLD).unwrap().is_empty());
    }

    #[test]
    fn a_second_nack_is_reported_on_any_channel_and_an_ack_allows_new_resends() {
        let (mut nacks, now) = (Nacks::default(), Instant::now());
        nacks.nacked(1, job("q"), now);
        let again = nacks.take_due(1, now + HOLD).unwrap().remove(0);
        nacks.acked(2, &job("q"));
        assert!(nacks.nacked(2, job("q"), now + HOLD).is_none());

        nacks.take_due(2, now + 2 * HOLD).unwrap();
        assert!(nacks.nacked(2, again, now + 2 * HOLD).is_some());
    }
}
