//! A connection to the modelled broker. It uses the real dispatcher, and a real ledger for each worker. The logic of
//! `worker.rs`, `session.rs` and `recover.rs` is modelled here without threads or sockets.

use std::collections::VecDeque;
use std::time::Duration;

use crate::confirm::Ledger;
use crate::event::Outcome;
use crate::event::last_error::MissingConfirm;
use crate::message::Message;

use super::broker::{ModelledBroker, Nature, queue_of};
use crate::publisher::amiquip::client::ANSWER_LIMIT;
use crate::publisher::amiquip::convert::ChannelError;
use crate::publisher::dispatcher::{Dispatcher, IsolatedResend};
use crate::publisher::preflight::{ExchangeCache, LookupResult};
use crate::publisher::suspects::SuspectWindow;
use crate::publisher::worker::outcome;
use crate::publisher::{Job, JobResult, State};

/// A modelled worker, together with the broker's end of its channel.
pub(crate) struct ModelledWorker {
    ledger: Ledger<Job>,
    /// The published messages that the broker has not read yet, with their delivery tags.
    wire: VecDeque<(u64, Message)>,
    last_tag: u64,
    /// The confirms that the broker has not sent yet.
    verdicts: Vec<PendingConfirm>,
    returns: Vec<(u64, String)>,
    /// For the worker that resends possibly faulty messages, its limit on unconfirmed messages. `None` for an ordinary
    /// worker.
    suspect_window: Option<SuspectWindow>,
    waiting_since: u64,
    /// True once the worker's probe has had a slow nack.
    has_slow_nack: bool,
}

struct PendingConfirm {
    tag: u64,
    is_ack: bool,
    routing_key: String,
    /// The earliest time at which the broker sends the confirm.
    due_at: u64,
}

impl PendingConfirm {
    fn is_due(&self, broker: &ModelledBroker, now: u64) -> bool {
        self.due_at <= now && broker.answers_to(&self.routing_key)
    }
}

impl ModelledWorker {
    fn new(suspect_window: Option<SuspectWindow>, now: u64) -> Self {
        Self {
            ledger: Ledger::default(),
            wire: VecDeque::new(),
            last_tag: 0,
            verdicts: Vec::new(),
            returns: Vec::new(),
            suspect_window,
            waiting_since: now,
            has_slow_nack: false,
        }
    }

    fn publish(&mut self, job: Job, now: u64) {
        if self.ledger.is_empty() {
            self.waiting_since = now;
        }
        self.last_tag += 1;
        self.wire.push_back((self.last_tag, job.message.clone()));
        self.ledger.sent(job);
    }
}

pub(crate) struct ModelledConnection {
    pub(crate) relay: usize,
    pub(in crate::publisher) dispatcher: Dispatcher,
    news: VecDeque<JobResult>,
    /// True if the connection's state has changed since the relay last waited for a result.
    pub(crate) has_changed: bool,
    pub(crate) state: State,
    /// The cached answers about which exchanges exist.
    pub(super) exchanges: ExchangeCache,
    job_queue: VecDeque<Job>,
    workers: Vec<ModelledWorker>,
    resend: Option<(ModelledWorker, VecDeque<Job>)>,
    /// The workers that each publish one probe.
    probes: Vec<ModelledWorker>,
    abandoned_below: u64,
    pub(crate) window: usize,
    /// The setting `publish_timeout`, in microseconds.
    publish_timeout: u64,
    has_published: bool,
    /// True if the connection's node drops every message, and so confirms none.
    pub(crate) is_mute: bool,
}

impl ModelledConnection {
    pub(crate) fn new(relay: usize, workers: usize, window: usize, publish_timeout: u64, now: u64) -> Self {
        Self {
            relay,
            dispatcher: Dispatcher::new(),
            news: VecDeque::new(),
            has_changed: false,
            state: State::Open,
            exchanges: ExchangeCache::default(),
            job_queue: VecDeque::new(),
            workers: (0..workers).map(|_| ModelledWorker::new(None, now)).collect(),
            resend: None,
            probes: Vec::new(),
            abandoned_below: 0,
            window,
            publish_timeout,
            has_published: false,
            is_mute: false,
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        matches!(self.state, State::Lost(_))
    }

    /// Returns whether this connection can still make progress without a further call from the relay.
    pub(crate) fn is_busy(&self, broker: &ModelledBroker) -> bool {
        if matches!(self.state, State::Blocked { .. }) {
            return !broker.has_alarm || self.all_workers().any(|it| !it.verdicts.is_empty());
        }
        !self.is_lost()
            && (!self.job_queue.is_empty()
                || self.resend.is_some()
                || self.all_workers().any(|it| !it.ledger.is_empty()))
    }

    fn all_workers(&self) -> impl Iterator<Item = &ModelledWorker> {
        self.workers.iter().chain(self.resend.iter().map(|(worker, _)| worker)).chain(&self.probes)
    }

    fn all_workers_mut(&mut self) -> impl Iterator<Item = &mut ModelledWorker> {
        self.workers
            .iter_mut()
            .chain(self.resend.iter_mut().map(|(worker, _)| worker))
            .chain(&mut self.probes)
    }

    /// Returns the earliest time at which a worker can publish, or the broker can read or confirm a message. Returns
    /// `None` if the connection only waits for a timeout or for the end of a fault.
    pub(crate) fn has_work_at(&self, broker: &ModelledBroker) -> Option<u64> {
        let can_publish =
            !self.job_queue.is_empty() && self.workers.iter().any(|it| it.ledger.len() < self.window);
        let can_resend = self.resend.as_ref().is_some_and(|(worker, _)| worker.ledger.is_empty());
        let can_read = !broker.has_alarm && self.all_workers().any(|it| !it.wire.is_empty());
        if can_publish || can_resend || can_read {
            return Some(0);
        }
        let confirms = self.all_workers().flat_map(|it| &it.verdicts);
        confirms.filter(|it| broker.answers_to(&it.routing_key)).map(|it| it.due_at).min()
    }

    /// Returns the number of published messages whose confirm the workers have not received.
    pub(crate) fn in_flight(&self) -> u64 {
        self.all_workers().map(|it| u64::try_from(it.ledger.len()).unwrap()).sum()
    }

    pub(crate) fn send(&mut self, broker: &mut ModelledBroker, jobs: Vec<Job>, now: u64) {
        self.dispatcher.accept(jobs);
        if let State::Lost(reason) = &self.state {
            self.dispatcher.cancel_unsent(Vec::new());
            return self.dispatcher.on_connection_lost(&MissingConfirm::ConnectionLost(reason.clone()));
        }
        if self.dispatcher.is_suspects_only() {
            self.take_back_unsent();
        }
        self.dispatch(broker, now);
    }

    pub(crate) fn take_back_unsent(&mut self) {
        let unsent = self.job_queue.drain(..).collect();
        self.dispatcher.put_back(unsent);
    }

    /// Models `Session::dispatch`. If possibly faulty messages wait, it starts their resend on a separate channel. Then
    /// it queues the ordinary jobs that may be sent now, and publishes the probes.
    pub(crate) fn dispatch(&mut self, broker: &mut ModelledBroker, now: u64) {
        while let Some(IsolatedResend { suspects: jobs, window }) = self.dispatcher.begin_isolated_resend() {
            let mut queue = VecDeque::new();
            for job in jobs {
                match self.find_exchange(broker, &job.message).refusal() {
                    Some(refusal) => self.dispatcher.record_outcome(job.id, refusal),
                    None => queue.push_back(job),
                }
            }
            if !queue.is_empty() {
                self.resend = Some((ModelledWorker::new(Some(window), now), queue));
                break;
            }
            self.dispatcher.end_isolated_resend(Vec::new(), SuspectWindow::default());
        }
        while let Some(job) = self.dispatcher.next_job(&self.exchanges) {
            self.job_queue.push_back(job);
        }
        while let Some(job) = self.dispatcher.next_probe() {
            let Some(job) = self.unless_skipped(broker, job) else { continue };
            let mut worker = ModelledWorker::new(None, now);
            worker.publish(job, now);
            self.probes.push(worker);
        }
    }

    /// Models a worker's last look at a job. Returns the job if the worker publishes it.
    fn unless_skipped(&mut self, broker: &mut ModelledBroker, mut job: Job) -> Option<Job> {
        if let Err(outcome) = job.prepare(self.abandoned_below) {
            self.dispatcher.record_skipped(job.id, outcome);
            return None;
        }
        self.has_published = true;
        broker.sent.push((self.relay, job.message.message_id.clone()));
        Some(job)
    }

    /// Returns whether a message's exchange exists. The broker is asked only if the answer is not cached.
    pub(crate) fn find_exchange(&mut self, broker: &ModelledBroker, message: &Message) -> LookupResult {
        let exchange = &message.exchange;
        if exchange.is_empty() {
            return LookupResult::Found;
        }
        let known = self.exchanges.known.entry(exchange.clone());
        let look_up = || match broker.nature(message) {
            Nature::NoExchange => LookupResult::after(&ChannelError {
                code: 404,
                text: format!("NOT_FOUND - no exchange '{exchange}' in vhost '/'"),
            }),
            _ => LookupResult::Found,
        };
        known.or_insert_with(look_up).clone()
    }

    /// Advances the connection by one random step. On each channel the worker may publish, or the broker may read a
    /// message or send a confirm. `is_frozen` means that the relay's process is paused, so only the broker acts.
    pub(crate) fn step(&mut self, broker: &mut ModelledBroker, now: u64, is_frozen: bool) {
        if self.is_lost() {
            return;
        }
        if !is_frozen && self.has_published && !broker.chance.one_in(4) {
            self.receive_alarm(broker, now);
        }
        self.probes.retain(|worker| !worker.ledger.is_empty());
        for number in 0..=self.workers.len() + self.probes.len() {
            // Publishing is the most likely action, so that the windows fill up.
            match broker.chance.below(6) {
                0..=2 if !is_frozen => self.publish(broker, number, now),
                3 => self.broker_reads(broker, number, now),
                4 if !is_frozen => self.broker_confirms(broker, number, now),
                _ => {}
            }
            if self.is_lost() {
                return;
            }
        }
        if !is_frozen {
            self.check_for_stalls(broker, now);
        }
    }

    fn receive_alarm(&mut self, broker: &mut ModelledBroker, now: u64) {
        if broker.has_alarm != matches!(self.state, State::Blocked { .. }) {
            self.set_blocked(broker, broker.has_alarm, now);
        }
    }

    pub(crate) fn set_blocked(&mut self, broker: &mut ModelledBroker, blocked: bool, now: u64) {
        self.state = match blocked {
            true => State::Blocked { since: crate::clock::now(), reason: "low on memory".into() },
            false => State::Open,
        };
        self.has_changed = true;
        self.dispatcher.set_open(!blocked);
        self.all_workers_mut().for_each(|worker| worker.waiting_since = now);
        if blocked {
            self.take_back_unsent();
        } else {
            self.dispatch(broker, now);
        }
    }

    fn publish(&mut self, broker: &mut ModelledBroker, number: usize, now: u64) {
        let Some(job) = self.take_job(broker, number, now) else { return };
        match self.unless_skipped(broker, job) {
            Some(job) => self.worker(number.min(self.workers.len())).unwrap().publish(job, now),
            None => self.dispatch(broker, now),
        }
    }

    /// Returns the next job for worker `number`, if it has room. Ends a resend that has no job left.
    fn take_job(&mut self, broker: &mut ModelledBroker, number: usize, now: u64) -> Option<Job> {
        if let Some(worker) = self.workers.get(number) {
            return if worker.ledger.len() < self.window { self.job_queue.pop_front() } else { None };
        }
        let (worker, queue) = self.resend.as_mut()?;
        let window = worker.suspect_window.unwrap();
        if let Some(job) = queue.front() {
            let fits = worker.ledger.len() < window.limit(self.window) && job.may_join(&worker.ledger);
            return if fits { queue.pop_front() } else { None };
        }
        if worker.ledger.is_empty() {
            self.resend = None;
            self.dispatcher.end_isolated_resend(Vec::new(), window);
            self.dispatch(broker, now);
        }
        None
    }

    /// Returns a worker by its number. The ordinary workers come first, then the one for suspects, and
    /// then the probes'.
    fn worker(&mut self, number: usize) -> Option<&mut ModelledWorker> {
        match number.checked_sub(self.workers.len()) {
            None => self.workers.get_mut(number),
            Some(0) => self.resend.as_mut().map(|(worker, _)| worker),
            Some(index) => self.probes.get_mut(index - 1),
        }
    }

    /// Lets the broker read and process the next message on the channel of worker `number`.
    fn broker_reads(&mut self, broker: &mut ModelledBroker, number: usize, now: u64) {
        if broker.has_alarm {
            return;
        }
        let Some((tag, message)) = self.worker(number).and_then(|worker| worker.wire.pop_front()) else {
            return;
        };
        if self.is_mute {
            return;
        }
        let nature = broker.process(&message);
        let Some(worker) = self.worker(number) else { return };
        let (is_ack, due_at) = (nature != Nature::Full, now + broker.confirm_time);
        let confirm = PendingConfirm { tag, is_ack, routing_key: message.routing_key, due_at };
        match nature {
            Nature::Fine | Nature::Full => worker.verdicts.push(confirm),
            Nature::Unroutable => {
                worker.returns.push((tag, message.message_id));
                worker.verdicts.push(confirm);
            }
            Nature::NoExchange => {
                let text = format!("NOT_FOUND - no exchange '{}' in vhost '/'", message.exchange);
                self.close_channel(broker, number, 404, &text, now);
            }
            Nature::Malformed => self.close_channel(broker, number, 406, "PRECONDITION_FAILED", now),
            Nature::Killer => self.lose(broker, "INTERNAL_ERROR (541)"),
        }
    }

    /// Lets the broker close the channel of worker `number`. Confirms that the broker had not sent yet are lost.
    fn close_channel(&mut self, broker: &mut ModelledBroker, number: usize, code: u16, text: &str, now: u64) {
        let is_for_suspects = number == self.workers.len();
        let (mut worker, queue) = match self.resend.take_if(|_| is_for_suspects) {
            Some((worker, queue)) => (worker, Some(queue)),
            None => (std::mem::replace(self.worker(number).unwrap(), ModelledWorker::new(None, now)), None),
        };
        broker.duplicates_max += u64::try_from(worker.ledger.len()).unwrap();
        if let (Some(queue), Some(window)) = (queue, worker.suspect_window) {
            self.dispatcher.end_isolated_resend(queue.into(), window.after_close(worker.ledger.len()));
        }
        self.dispatcher.on_channel_closed(
            worker.ledger.abandon(),
            &ChannelError { code, text: text.into() },
            &mut self.exchanges,
        );
        self.take_back_unsent();
        self.dispatch(broker, now);
    }

    /// Lets the broker send one of its pending confirms, chosen at random, sometimes with the flag `multiple`.
    fn broker_confirms(&mut self, broker: &mut ModelledBroker, number: usize, now: u64) {
        let (pick, multiple) = (broker.chance.below(1 << 20), broker.chance.one_in(3));
        let Some(worker) = self.worker(number) else { return };
        let due: Vec<usize> =
            (0..worker.verdicts.len()).filter(|at| worker.verdicts[*at].is_due(broker, now)).collect();
        if due.is_empty() {
            return;
        }
        let PendingConfirm { tag, is_ack: ack, .. } =
            worker.verdicts.remove(due[usize::try_from(pick).unwrap() % due.len()]);
        // `multiple` covers every unconfirmed lower tag, so the broker may set it only if all those tags have the
        // same verdict.
        let is_true =
            |other: &PendingConfirm| other.tag > tag || (other.is_ack == ack && other.is_due(broker, now));
        let true_of_all =
            worker.verdicts.iter().all(is_true) && worker.wire.iter().all(|(other, _)| *other > tag);
        let multiple = multiple && true_of_all;
        if multiple {
            worker.verdicts.retain(|other| other.tag > tag);
        }
        let oldest = worker.ledger.outstanding().next().map(|job| job.id);
        // The broker returns a message before it acks that message, so the ledger records the returns first.
        let (delivered, kept) = std::mem::take(&mut worker.returns)
            .into_iter()
            .partition::<Vec<_>, _>(|(other, _)| if multiple { *other <= tag } else { *other == tag });
        worker.returns = kept;
        for (_, id) in delivered {
            worker.ledger.returned(|job| job.message.message_id == id, "NO_ROUTE");
        }
        let verdicts = if ack { worker.ledger.ack(tag, multiple) } else { worker.ledger.nack(tag, multiple) };
        if worker.ledger.outstanding().next().map(|job| job.id) != oldest {
            worker.waiting_since = now;
        }
        worker.suspect_window = worker.suspect_window.map(|window| window.after_answers(verdicts.len()));
        let outcomes = verdicts.into_iter().map(|(job, verdict)| (job.id, outcome(&job, verdict)));
        self.dispatcher.record_answers(outcomes.collect());
        self.dispatch(broker, now);
    }

    /// Turns the pending confirms of a queue into nacks. As in `worker.rs`, a slow nack does not answer a probe, but
    /// ends its wait.
    pub(super) fn nack_unconfirmed(&mut self, queue: &str, now: u64) {
        let is_of_queue = |confirm: &PendingConfirm| queue_of(&confirm.routing_key) == queue;
        for probe in self.probes.iter_mut().filter(|it| it.verdicts.iter().any(is_of_queue)) {
            if Duration::from_micros(now - probe.waiting_since) > ANSWER_LIMIT {
                probe.verdicts.clear();
                probe.has_slow_nack = true;
            }
        }
        let confirms = self.all_workers_mut().flat_map(|worker| &mut worker.verdicts);
        confirms.filter(|it| is_of_queue(it)).for_each(|confirm| confirm.is_ack = false);
    }

    fn check_for_stalls(&mut self, broker: &mut ModelledBroker, now: u64) {
        if matches!(self.state, State::Blocked { .. }) {
            return self.all_workers_mut().for_each(|worker| worker.waiting_since = now);
        }
        let (timeout, limit) = (self.publish_timeout, Duration::from_micros(self.publish_timeout));
        let overdue = Outcome::Unknown { why: MissingConfirm::Overdue, is_shared: true };
        let stalled_job = |worker: &ModelledWorker, timeout: u64| {
            worker
                .ledger
                .outstanding()
                .next()
                .map(|job| job.id)
                .filter(|_| worker.has_slow_nack || now - worker.waiting_since > timeout)
        };
        for probe in &mut self.probes {
            let wait = probe.ledger.outstanding().find_map(|job| job.probe_wait).unwrap_or_default();
            if let Some(id) = stalled_job(probe, u64::try_from(wait.as_micros()).unwrap()) {
                if self.dispatcher.has_confirmed_nothing_beside(id) {
                    return self.end(broker, &MissingConfirm::NothingConfirmed);
                }
                let closed = std::mem::replace(probe, ModelledWorker::new(None, now));
                broker.duplicates_max += 1;
                broker.in_transit.extend(closed.wire.into_iter().map(|(_, message)| message));
                self.dispatcher.record_outcome(id, overdue.clone());
            }
        }
        let mut others = self.workers.iter().chain(self.resend.iter().map(|(worker, _)| worker));
        if let Some(id) = others.find_map(|worker| stalled_job(worker, timeout)) {
            self.dispatcher.record_outcome(id, overdue);
            self.end(broker, &MissingConfirm::Timeout(limit));
        }
    }

    pub(crate) fn cancel_unsent(&mut self) {
        self.take_back_unsent();
        let untried = self.resend.as_mut().map(|(_, queue)| queue.drain(..).collect()).unwrap_or_default();
        self.dispatcher.cancel_unsent(untried);
    }

    pub(crate) fn abandon(&mut self, broker: &mut ModelledBroker, why: &MissingConfirm) {
        broker.duplicates_max += self.in_flight();
        self.cancel_unsent();
        self.abandoned_below = self.abandoned_below.max(self.dispatcher.abandon(why));
    }

    /// Ends the connection. As on a real network, messages that were already sent may still arrive: on each channel, a
    /// random number of the oldest unread messages may reach the broker later, in order.
    pub(crate) fn lose(&mut self, broker: &mut ModelledBroker, reason: &str) {
        self.end(broker, &MissingConfirm::ConnectionLost(reason.into()));
    }

    fn end(&mut self, broker: &mut ModelledBroker, missing_confirm: &MissingConfirm) {
        if self.is_lost() {
            return;
        }
        broker.duplicates_max += self.in_flight();
        for worker in self.all_workers_mut() {
            let arrive = broker.chance.below(u64::try_from(worker.wire.len()).unwrap() + 1);
            let arrive = usize::try_from(arrive).unwrap();
            broker.in_transit.extend(worker.wire.drain(..arrive).map(|(_, message)| message));
        }
        self.state = State::Lost(missing_confirm.cause());
        self.dispatcher.set_open(false);
        self.cancel_unsent();
        self.dispatcher.on_connection_lost(missing_confirm);
    }

    pub(crate) fn news(&mut self) -> Option<JobResult> {
        self.has_results();
        self.news.pop_front()
    }

    /// Returns whether a waiting relay should wake up, because a result is ready or the connection's state has
    /// changed.
    pub(crate) fn has_results(&mut self) -> bool {
        self.news.extend(std::iter::from_fn(|| self.dispatcher.next_result()));
        !self.news.is_empty() || self.has_changed || self.is_lost()
    }
}
