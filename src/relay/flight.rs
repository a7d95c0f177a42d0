//! One claim's events on their way: ready, then sent, then decided. No I/O.

use std::collections::HashMap;
use std::time::Instant;

use crate::clock;
use crate::config::Settings;
use crate::event::Row;
use crate::event::{Attempt, Reason};
use crate::message::Message;
use crate::outbox::{Batch, Lease};
use crate::policy::{self, Settlement};
use crate::publisher::Job;

use super::key_queues::{Events, KeyQueues};

pub(super) struct Flight {
    /// The number of its claim.
    pub(super) claim: u64,
    pub(super) hold: Lease,
    pub(super) departed: Instant,
    /// Events that wait for an earlier one of their key.
    pub(super) key_queues: KeyQueues,
    pub(super) ready: Events,
    /// With the workers or the broker, by row.
    pub(super) sent: HashMap<i64, Box<Row>>,
    /// Decided, and not reported yet.
    pub(super) decided: Vec<(Box<Row>, Settlement, Option<Reason>)>,
    /// What is to be written, by row.
    pub(super) settlements: Vec<(i64, Settlement)>,
}

impl Flight {
    pub(super) fn new(claim: u64, batch: Batch) -> Self {
        let (sent, settlements) =
            (HashMap::with_capacity(batch.events.len()), Vec::with_capacity(batch.events.len()));
        let (ready, key_queues) = KeyQueues::split(batch.events, batch.chains, batch.withheld.is_some());
        let (hold, departed) = (Lease::Held, clock::now());
        Self { claim, hold, departed, key_queues, ready, sent, decided: Vec::new(), settlements }
    }

    /// The messages of the ready events. An event that has expired, or cannot be sent, is decided here.
    pub(super) fn jobs(&mut self, may_send: bool, config: &Settings) -> Vec<Job> {
        let mut jobs = Vec::with_capacity(self.ready.len());
        while let Some(mut row) = self.ready.pop_front() {
            let waited = clock::since(self.departed);
            row.event.expires_in = row.expires_in.map(|left| left.saturating_sub(waited));
            if let Some(settlement) = policy::end_unsent(&row, config) {
                let reason = Reason::of(&settlement);
                self.record(row, settlement, reason, config);
                continue;
            }
            let payload = row.take_payload();
            match if may_send { Message::of(&row, payload, &config.routing) } else { Err(Attempt::UNSENT) } {
                Ok(message) => {
                    jobs.push(Job::of(self.claim, &row, message));
                    self.sent.insert(row.id, row);
                }
                Err(attempt) => self.decide(row, attempt, config),
            }
        }
        jobs
    }

    /// Takes in what the broker said of an event.
    pub(super) fn receive(&mut self, id: i64, attempt: Attempt, config: &Settings) {
        if let Some(row) = self.sent.remove(&id) {
            self.decide(row, attempt, config);
        }
    }

    fn decide(&mut self, row: Box<Row>, attempt: Attempt, config: &Settings) {
        let reason = attempt.reason;
        let settlement = policy::decide(&row, attempt, config);
        self.record(row, settlement, reason, config);
    }

    fn record(&mut self, row: Box<Row>, settlement: Settlement, reason: Option<Reason>, config: &Settings) {
        self.ready.extend(self.key_queues.after(row.id, &settlement, config.on_dead));
        self.settlements.push((row.id, settlement.clone()));
        self.decided.push((row, settlement, reason));
    }

    pub(super) fn is_complete(&self) -> bool {
        self.ready.is_empty() && self.sent.is_empty()
    }
}
