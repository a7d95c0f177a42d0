//! One claim's events on their way: ready, then sent, then decided. No I/O.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

use crate::clock;
use crate::event::{Event, Payload};
use crate::message::Message;
use crate::outbox::{Batch, Hold};
use crate::policy::{self, Settlement};
use crate::publisher::Job;
use crate::reason::{Attempt, Reason};
use crate::settings::Settings;

use super::followers::Followers;

pub(super) struct Flight {
    /// The number of its claim.
    pub(super) claim: u64,
    pub(super) hold: Hold,
    pub(super) departed: Instant,
    /// Events that wait for an earlier one of their key.
    pub(super) followers: Followers,
    ready: VecDeque<(Event, Payload)>,
    /// With the workers or the broker, by row. Boxed, so that each is freed at its outcome.
    pub(super) sent: HashMap<i64, Box<Event>>,
    /// Decided, and not reported yet.
    pub(super) decided: Vec<(Event, Settlement, Option<Reason>)>,
    /// What is to be written, by row.
    pub(super) settlements: Vec<(i64, Settlement)>,
    unreadable: HashMap<i64, String>,
}

impl Flight {
    pub(super) fn new(claim: u64, batch: Batch) -> Self {
        let (sent, settlements) =
            (HashMap::with_capacity(batch.events.len()), Vec::with_capacity(batch.events.len()));
        let (ready, followers) = Followers::split(batch.events, batch.chains, batch.withheld.is_some());
        Self {
            claim,
            hold: Hold::Firm,
            departed: clock::now(),
            followers,
            ready,
            sent,
            decided: Vec::new(),
            settlements,
            unreadable: batch.unreadable,
        }
    }

    /// The messages of the ready events. An event that has expired, or cannot be sent, is decided here.
    pub(super) fn jobs(&mut self, may_send: bool, config: &Settings) -> Vec<Job> {
        let mut jobs = Vec::with_capacity(self.ready.len());
        while let Some((mut event, payload)) = self.ready.pop_front() {
            event.expires_in = event.expires_in.map(|left| left.saturating_sub(clock::since(self.departed)));
            if let Some(settlement) = policy::end_unsent(&event, config) {
                let reason = Reason::of(&settlement);
                self.record(event, settlement, reason, config);
                continue;
            }
            let message = match self.unreadable.remove(&event.id) {
                Some(why) => Err(Attempt::invalid(why)),
                None if may_send => Message::of(&event, payload, &config.routing),
                None => Err(Attempt::UNSENT),
            };
            match message {
                Ok(message) => {
                    jobs.push(Job::of(self.claim, &event, message));
                    self.sent.insert(event.id, Box::new(event));
                }
                Err(attempt) => self.decide(event, attempt, config),
            }
        }
        self.ready.shrink_to_fit();
        jobs
    }

    /// Takes in what the broker said of an event.
    pub(super) fn hear(&mut self, row: i64, attempt: Attempt, config: &Settings) {
        if let Some(event) = self.sent.remove(&row) {
            self.decide(*event, attempt, config);
        }
    }

    fn decide(&mut self, event: Event, attempt: Attempt, config: &Settings) {
        let settlement = policy::decide(&event, attempt.outcome, config);
        self.record(event, settlement, attempt.reason, config);
    }

    fn record(&mut self, event: Event, settlement: Settlement, reason: Option<Reason>, config: &Settings) {
        self.ready.extend(self.followers.after(event.id, &settlement, config.on_dead));
        self.settlements.push((event.id, settlement.clone()));
        self.decided.push((event, settlement, reason));
    }

    pub(super) fn is_complete(&self) -> bool {
        self.ready.is_empty() && self.sent.is_empty()
    }
}
