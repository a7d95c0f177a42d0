//! What applications want to have published at once, as a cursor of a drain: which events, and who waits for each.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use crate::event::{Event, Tally};
use crate::outbox::{Batch, ClaimScope, Left};
use crate::policy::Settlement;

use super::stage1::Answer;
use crate::relay::cursor::Cursor;
use crate::relay::key_queues::{KeyState, KeysLeft};

/// How long a drain takes in further requests. An event is tried once per drain, so none may go on for ever.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// Some events that one caller waits for.
pub(crate) struct Request {
    pub(crate) event_ids: Vec<String>,
    /// Takes an answer with the place of its event.
    pub(crate) answers: Sender<(usize, Answer)>,
    /// Nobody waits any longer than this.
    pub(crate) until: Instant,
}

/// Where an answer goes, and the place of its event in the request.
type Caller = (Sender<(usize, Answer)>, usize);

/// An event that somebody waits for.
struct AwaitedEvent {
    /// Its place among all that were asked for.
    number: u64,
    callers: Vec<Caller>,
    /// Its ordering key, once it is claimed.
    claimed_key: Option<String>,
}

/// The requests that were made and are not answered.
pub(crate) struct Requests {
    inbox: Receiver<Request>,
    /// The answer for an event that has no row.
    absent: Answer,
    /// By event id.
    awaited: HashMap<String, AwaitedEvent>,
    /// The events to be looked for, in the order in which they were asked for: the first of a key comes first.
    to_claim: BTreeMap<u64, String>,
    last_number: u64,
    /// The keys that are on their way, as of the last look.
    busy_keys: HashSet<String>,
    /// Events whose key was among those: they are looked for again when a claim is settled.
    waiting_for_key: Vec<String>,
    began: Instant,
}

impl Requests {
    pub(crate) fn new(inbox: Receiver<Request>, absent: Answer) -> Self {
        Self {
            inbox,
            absent,
            awaited: HashMap::new(),
            to_claim: BTreeMap::new(),
            last_number: 0,
            busy_keys: HashSet::new(),
            waiting_for_key: Vec::new(),
            began: Instant::now(),
        }
    }

    /// Waits for a request; whether there is one.
    pub(crate) fn wait(&mut self, limit: Duration) -> bool {
        if self.to_claim.is_empty() {
            self.inbox.recv_timeout(limit).into_iter().for_each(|request| self.accept(request));
        }
        !self.to_claim.is_empty()
    }

    /// A caller that has gone on leaves its events to the relay.
    fn accept(&mut self, request: Request) {
        if Instant::now() >= request.until {
            return;
        }
        for (index, event_id) in request.event_ids.into_iter().enumerate() {
            let caller = (request.answers.clone(), index);
            if event_id.contains('\0') {
                // PostgreSQL stores no NUL, and would refuse the whole claim over it.
                let _ = caller.0.send((index, Answer::NotFound));
            } else if let Some(awaited) = self.awaited.get_mut(&event_id) {
                awaited.callers.push(caller);
            } else {
                self.last_number += 1;
                self.to_claim.insert(self.last_number, event_id.clone());
                let awaited =
                    AwaitedEvent { number: self.last_number, callers: vec![caller], claimed_key: None };
                self.awaited.insert(event_id, awaited);
            }
        }
    }

    /// Queues these again, if somebody still waits for them.
    fn queue_again(&mut self, event_ids: impl IntoIterator<Item = String>) {
        let awaited = &self.awaited;
        let numbered = event_ids.into_iter().filter_map(|id| Some((awaited.get(&id)?.number, id)));
        self.to_claim.extend(numbered);
    }

    fn answer(&mut self, event_id: &str, answer: &Answer) {
        for (caller, index) in self.awaited.remove(event_id).map(|it| it.callers).unwrap_or_default() {
            // Whoever asked may have gone on.
            let _ = caller.send((index, answer.clone()));
        }
    }

    /// Answers whatever is open: the drain has ended without it.
    pub(crate) fn finish(&mut self, answer: &Answer) {
        self.to_claim.clear();
        self.waiting_for_key.clear();
        for (caller, index) in self.awaited.drain().flat_map(|(_, awaited)| awaited.callers) {
            let _ = caller.send((index, answer.clone()));
        }
    }
}

impl Cursor for Requests {
    fn begin(&mut self) {
        // What an earlier try did not come to is looked for again.
        let again = |(event_id, awaited): (&String, &mut AwaitedEvent)| {
            awaited.claimed_key = None;
            (awaited.number, event_id.clone())
        };
        self.to_claim = self.awaited.iter_mut().map(again).collect();
        self.waiting_for_key.clear();
        self.began = Instant::now();
    }

    fn next(&mut self, _: Duration, rows_max: usize, _: bool, busy_keys: Vec<String>) -> Option<ClaimScope> {
        while self.to_claim.len() < rows_max && self.began.elapsed() < DRAIN_MAX {
            match self.inbox.try_recv() {
                Ok(request) => self.accept(request),
                Err(_) => break,
            }
        }
        self.busy_keys = busy_keys.into_iter().collect();
        let firsts = std::iter::from_fn(|| self.to_claim.pop_first());
        let event_ids: Vec<String> = firsts.map(|(_, event_id)| event_id).take(rows_max).collect();
        (!event_ids.is_empty()).then_some(ClaimScope::Events(event_ids))
    }

    fn claimed(&mut self, _: &ClaimScope, batch: &Batch, _: Duration) {
        self.queue_again(batch.overflow.iter().cloned());
        for event in &batch.events {
            if let Some(awaited) = self.awaited.get_mut(&event.event_id) {
                awaited.claimed_key.clone_from(&event.ordering_key);
            }
        }
        for (event_id, left) in &batch.left {
            let answer = match left {
                // An event of this key that is ours, and maybe only not settled yet.
                Left::Held(key) | Left::Locked(Some(key)) if self.busy_keys.contains(key) => {
                    self.waiting_for_key.push(event_id.clone());
                    continue;
                }
                Left::NotFound => self.absent.clone(),
                Left::Finished(status) if status == "PUBLISHED" => Answer::AlreadyPublished,
                Left::Finished(status) => Answer::Finished(status.clone()),
                Left::Later => Answer::NotDue,
                Left::Held(_) => Answer::HeldBack,
                Left::Locked(_) => Answer::BeingSent,
            };
            self.answer(event_id, &answer);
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
            // It may be tried again on another connection, before the drain ends.
            Settlement::Released => return,
        };
        self.answer(&event.event_id, &answer);
    }

    fn settled(&mut self, left: KeysLeft, _: &Tally) {
        let waiting_for_key = std::mem::take(&mut self.waiting_for_key);
        self.queue_again(waiting_for_key);
        let key_states: HashMap<String, KeyState> = left.keys.into_iter().collect();
        let mut held_back = Vec::new();
        for (event_id, awaited) in &mut self.awaited {
            match awaited.claimed_key.as_ref().and_then(|key| key_states.get(key)) {
                Some(KeyState::Held) => held_back.push(event_id.clone()),
                // The rest of a long chain goes on with another claim.
                Some(KeyState::Next) => {
                    awaited.claimed_key = None;
                    self.to_claim.insert(awaited.number, event_id.clone());
                }
                Some(KeyState::Nothing) | None => {}
            }
        }
        held_back.iter().for_each(|event_id| self.answer(event_id, &Answer::HeldBack));
    }

    fn is_over(&self) -> bool {
        self.to_claim.is_empty() && (self.inbox.is_empty() || self.began.elapsed() >= DRAIN_MAX)
    }
}
