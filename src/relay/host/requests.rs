//! Keeps track of the events that callers of `Stage1::publish_now` want published at once. It tells the drain which
//! event ids to claim, and sends each caller its answers. This file talks to neither the database nor the broker.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use crate::clock;
use crate::config::Settings;
use crate::event::{Event, Tally, real_key};
use crate::outbox::claim::{Batch, ClaimScope, LeftEvent, NotClaimedReason};
use crate::policy::Settlement;

use super::answer::Answer;
use super::held_keys::HeldKeys;
use crate::relay::cursor::Cursor;
use crate::relay::key_queues::{KeyState, KeysLeft};

/// Stage 1 adds new requests to a running drain for at most this long, and then starts a new drain. The limit is needed
/// because a drain tries each event only once. It is suspended while an event has waited this long for its answer.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// One caller's request to publish these events at once.
pub(crate) struct Request {
    pub(crate) event_ids: Vec<String>,
    /// The channel for the answers. Each answer comes with the index of its event in `event_ids`.
    pub(crate) answers: Sender<(usize, Answer)>,
    /// The caller stops waiting for answers at this moment.
    pub(crate) until: Instant,
}

/// The channel to a waiting caller, and the index of the event in that caller's request.
type Caller = (Sender<(usize, Answer)>, usize);

/// An event for which at least one caller awaits an answer.
struct AwaitedEvent {
    /// The event's sequence number, which orders events by when they were first requested.
    number: u64,
    requested_at: Instant,
    callers: Vec<Caller>,
    /// The event's ordering key while the event is claimed. This is `None` for an event without a key.
    claimed_key: Option<String>,
}

/// Holds the requests that stage 1 has received and not yet answered.
pub(crate) struct Requests {
    inbox: Receiver<Request>,
    /// The answer for an event id that is not in the table.
    absent: Answer,
    /// The events that have no answer yet, by event id.
    awaited: HashMap<String, AwaitedEvent>,
    /// The ids of the events to claim next, by sequence number. Claiming in request order takes the earlier event of a
    /// key first.
    to_claim: BTreeMap<u64, String>,
    last_number: u64,
    /// The ordering keys that stage 1's own open claims held when it last asked for a claim. An event with such a key
    /// is tried again after that claim is settled, instead of being answered as held back or locked.
    busy_keys: HashSet<String>,
    /// The ids of events that were not claimed because an open claim holds their key, by key. They are queued again
    /// when that claim is settled.
    waiting_for_key: HashMap<String, Vec<String>>,
    held_keys: HeldKeys,
    /// True if the callers' events go before the held keys in the next claim. The two take turns, so that neither
    /// starves the other.
    is_callers_turn: bool,
    began: Instant,
}

impl Requests {
    pub(crate) fn new(inbox: Receiver<Request>, config: &Settings) -> Self {
        Self {
            inbox,
            absent: if config.deletes_confirmed() { Answer::PublishedOrNotFound } else { Answer::NotFound },
            awaited: HashMap::new(),
            to_claim: BTreeMap::new(),
            last_number: 0,
            busy_keys: HashSet::new(),
            waiting_for_key: HashMap::new(),
            held_keys: HeldKeys::new(config.min_age),
            is_callers_turn: true,
            began: clock::now(),
        }
    }

    /// Waits at most `limit` for a request. Returns whether any event or held key is waiting to be claimed.
    pub(crate) fn wait(&mut self, limit: Duration) -> bool {
        if self.to_claim.is_empty() {
            let until_due =
                self.held_keys.next_claim_at().map(|at| at.saturating_duration_since(clock::now()));
            let limit = until_due.map_or(limit, |time| time.min(limit));
            if let Ok(request) = self.inbox.recv_timeout(limit) {
                self.accept(request);
            }
        }
        !self.to_claim.is_empty() || self.held_keys.is_due()
    }

    /// Queues the events of a request. If the caller has stopped waiting, the request is dropped, and the relay
    /// publishes its events later.
    fn accept(&mut self, request: Request) {
        if clock::now() >= request.until {
            return;
        }
        for (index, event_id) in request.event_ids.into_iter().enumerate() {
            let caller = (request.answers.clone(), index);
            if event_id.contains('\0') {
                // No row can have this id, because PostgreSQL cannot store NUL in text. Sending the id would make the
                // whole claim fail.
                let _ = request.answers.send((index, Answer::NotFound));
            } else if let Some(awaited) = self.awaited.get_mut(&event_id) {
                awaited.callers.push(caller);
            } else {
                self.last_number += 1;
                self.to_claim.insert(self.last_number, event_id.clone());
                let awaited = AwaitedEvent {
                    number: self.last_number,
                    requested_at: clock::now(),
                    callers: vec![caller],
                    claimed_key: None,
                };
                self.awaited.insert(event_id, awaited);
            }
        }
    }

    /// Queues these events for another claim, except for those that have been answered meanwhile.
    fn queue_again(&mut self, event_ids: impl IntoIterator<Item = String>) {
        for event_id in event_ids {
            if let Some(awaited) = self.awaited.get(&event_id) {
                self.to_claim.insert(awaited.number, event_id);
            }
        }
    }

    fn answer(&mut self, event_id: &str, answer: &Answer) {
        let Some(awaited) = self.awaited.remove(event_id) else { return };
        for (caller, index) in awaited.callers {
            // The send fails if the caller has stopped waiting, which is harmless.
            let _ = caller.send((index, answer.clone()));
        }
    }

    /// Sends `answer` for every event that is still unanswered. Stage 1 calls this when a drain has ended.
    pub(crate) fn finish(&mut self, answer: &Answer) {
        self.to_claim.clear();
        self.waiting_for_key.clear();
        for (caller, index) in self.awaited.drain().flat_map(|(_, awaited)| awaited.callers) {
            let _ = caller.send((index, answer.clone()));
        }
    }

    /// Leaves all unanswered events and all held keys to the relay, because of an outage.
    pub(crate) fn leave_to_relay(&mut self, reason: String) {
        self.held_keys.forget_keys();
        self.finish(&Answer::Left(reason));
    }

    /// Answers for an event that a claim did not take, unless the event is worth another try.
    fn answer_left(&mut self, LeftEvent { event_id, reason, .. }: &LeftEvent) {
        if let NotClaimedReason::Held(key) | NotClaimedReason::Locked(Some(key)) = reason {
            // One of stage 1's own open claims holds this key, and may merely be waiting for its settle. Try the event
            // again after that settle.
            if self.busy_keys.contains(key) && !self.held_keys.has_backlog(key) {
                self.waiting_for_key.entry(key.clone()).or_default().push(event_id.clone());
                return;
            }
            // A locked event counts too, because a claim also locks the rows that it then finds held back.
            self.held_keys.add(key);
        }

        let answer = match reason {
            NotClaimedReason::NotFound => self.absent.clone(),
            NotClaimedReason::Finished(status) if status == "PUBLISHED" => Answer::AlreadyPublished,
            NotClaimedReason::Finished(status) => Answer::Finished(status.clone()),
            NotClaimedReason::Later => Answer::NotDue,
            NotClaimedReason::Held(_) => Answer::HeldBack,
            NotClaimedReason::Locked(_) => Answer::BeingSent,
        };
        self.answer(event_id, &answer);
    }

    fn is_time_up(&self) -> bool {
        clock::since(self.began) >= DRAIN_MAX
    }

    /// Returns whether a slow event keeps the drain from ending, such as one for a silent queue.
    fn has_slow_event(&self) -> bool {
        self.awaited.values().any(|awaited| clock::since(awaited.requested_at) >= DRAIN_MAX)
    }
}

impl Cursor for Requests {
    fn begin(&mut self) {
        // Queue every unanswered event again, since an earlier drain may have ended before it reached them.
        self.to_claim.clear();
        for (event_id, awaited) in &mut self.awaited {
            awaited.claimed_key = None;
            self.to_claim.insert(awaited.number, event_id.clone());
        }
        self.waiting_for_key.clear();
        self.held_keys.begin_drain();
        self.began = clock::now();
    }

    fn next(&mut self, rows_max: usize, busy_keys: &dyn Fn() -> HashSet<String>) -> Option<ClaimScope> {
        // Other callers and held keys must not wait for the next drain, if a slow event delays its beginning.
        let takes_new_work = !self.is_time_up() || self.has_slow_event();
        // The drain cannot end before its claim of held keys does, and callers must not wait for that claim.
        let takes_calls = takes_new_work || self.held_keys.is_sending();
        while takes_calls && self.to_claim.len() < rows_max {
            match self.inbox.try_recv() {
                Ok(request) => self.accept(request),
                Err(_) => break,
            }
        }

        self.busy_keys = busy_keys();
        let callers_go_first = self.is_callers_turn && !self.to_claim.is_empty();
        if !callers_go_first && takes_new_work {
            if let Some(scope) = self.held_keys.scope(&self.busy_keys) {
                self.is_callers_turn = true;
                return Some(scope);
            }
        }

        // While held keys are being sent, the callers keep their turn, since some of them may wait for those keys.
        self.is_callers_turn = self.held_keys.is_sending();
        let firsts = std::iter::from_fn(|| self.to_claim.pop_first());
        let event_ids: Vec<String> = firsts.map(|(_, event_id)| event_id).take(rows_max).collect();
        (!event_ids.is_empty()).then_some(ClaimScope::Events(event_ids))
    }

    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration) {
        if let ClaimScope::HeldKeys { keys, .. } = scope {
            self.held_keys.claimed(keys, batch, took);
        } else {
            self.queue_again(batch.overflow.iter().cloned());
            for event_type in event_types(batch) {
                self.held_keys.allow_type(event_type);
            }
        }
        for event in &batch.events {
            if let Some(awaited) = self.awaited.get_mut(&event.event_id) {
                awaited.claimed_key = real_key(event.ordering_key.as_ref()).cloned();
            }
        }
        for event in &batch.left {
            self.answer_left(event);
        }
    }

    fn claim_failed(&mut self, scope: ClaimScope) {
        if let ClaimScope::Events(event_ids) = scope {
            self.queue_again(event_ids);
        }
    }

    fn decided(&mut self, event: &Event, settlement: &Settlement) {
        let answer = match settlement {
            Settlement::Published(_) => Answer::Published,
            Settlement::Failed { reason, .. } | Settlement::Dead { reason, .. } => {
                Answer::Refused(reason.clone())
            }
            Settlement::Expired { .. } => Answer::Finished("EXPIRED".into()),
            Settlement::Unconfirmed { reason, .. } => Answer::Unknown(reason.clone()),
            // The event was released without being sent. Do not answer yet, because it may still be sent on a new
            // broker connection before the drain ends.
            Settlement::Released => return,
        };
        self.answer(&event.event_id, &answer);
    }

    fn paused(&mut self, event: &Event) {
        let reason = "sending is paused until the broker confirms a message for the event's destination";
        self.answer(&event.event_id, &Answer::Left(reason.into()));
    }

    fn settled(&mut self, left: KeysLeft, tally: &Tally) {
        self.held_keys.settled(&left, tally);
        for (key, _) in &left.keys {
            if let Some(event_ids) = self.waiting_for_key.remove(key) {
                self.queue_again(event_ids);
            }
        }

        let key_states: HashMap<String, KeyState> = left.keys.into_iter().collect();
        let mut held_back = Vec::new();
        for (event_id, awaited) in &mut self.awaited {
            match awaited.claimed_key.as_ref().and_then(|key| key_states.get(key)) {
                Some(KeyState::Blocked) => held_back.push(event_id.clone()),
                // The claim ended before it had sent all events of this ordering key. This event is still unanswered,
                // so queue it for another claim.
                Some(KeyState::HasMore) => {
                    awaited.claimed_key = None;
                    self.to_claim.insert(awaited.number, event_id.clone());
                }
                Some(KeyState::Finished) | None => {}
            }
        }
        for event_id in &held_back {
            self.answer(event_id, &Answer::HeldBack);
        }
    }

    fn is_over(&self) -> bool {
        let has_new_work = !self.inbox.is_empty() || self.held_keys.is_due();
        self.to_claim.is_empty() && (!has_new_work || self.is_time_up())
    }
}

/// Returns the types of the events that a claim was asked for, as far as they can be read.
fn event_types(batch: &Batch) -> impl Iterator<Item = &String> {
    let taken = batch.events.iter().filter(|row| row.unreadable.is_none()).map(|row| &row.event_type);
    taken.chain(batch.left.iter().flat_map(|event| &event.event_type))
}

#[cfg(test)]
mod tests;
