//! A test scenario with one connection to the modelled broker. It checks every outcome that the dispatcher reports
//! against what the broker really did.

use std::collections::{HashMap, HashSet};

use crate::event::Outcome;
use crate::event::last_error::MissingConfirm;
use crate::message::Message;
use crate::publisher::tests::broker::{FULL, GONE, MALFORMED, ModelledBroker, Nature, UNBOUND};
use crate::publisher::tests::connection::ModelledConnection;
use crate::publisher::{Job, JobId, JobResult};
use crate::testing::simulated::Chance;

const WORKERS: usize = 2;
const WINDOW: usize = 4;

/// The clock stands still in these tests, so that no wait for a confirm ever times out.
const NOW: u64 = 0;
const TIMEOUT: u64 = 1;

pub(super) struct Scenario {
    pub(super) connection: ModelledConnection,
    broker: ModelledBroker,
    pub(super) chance: Chance,
    pub(super) natures: HashMap<JobId, Nature>,
    pub(super) outcomes: HashMap<JobId, Outcome>,
    pub(super) late: u64,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut broker = ModelledBroker::new(seed);
        broker.accepts_all = false;
        Self {
            connection: ModelledConnection::new(0, WORKERS, WINDOW, TIMEOUT, NOW),
            broker,
            chance: Chance::new(seed),
            natures: HashMap::new(),
            outcomes: HashMap::new(),
            late: 0,
        }
    }

    pub(super) fn send_claim(&mut self, claim: u64) {
        let count = 1 + self.chance.below(8);
        let jobs = (0..count).map(|n| {
            let key = JobId { claim, row: i64::try_from(n).unwrap() };
            let (exchange, routing_key) = match self.chance.below(12) {
                0 => ("there", FULL),
                1 => ("there", UNBOUND),
                2 => (GONE, "fine"),
                3 => ("there", MALFORMED),
                _ => ("there", "fine"),
            };
            let message = Message {
                exchange: exchange.into(),
                routing_key: routing_key.into(),
                message_id: id(key),
                mandatory: true,
                ..Message::test_message()
            };
            self.natures.insert(key, self.broker.nature(&message));
            let mut job = Job::new(key, message);
            job.isolated = self.chance.one_in(12);
            job.is_suspect = self.chance.one_in(4);
            job.exclusive = (job.isolated || job.is_suspect) && self.chance.one_in(2);
            job.probe_wait = self.chance.one_in(12).then_some(std::time::Duration::from_secs(1));
            job
        });
        let jobs = jobs.collect();
        self.connection.send(&mut self.broker, jobs, NOW);
    }

    pub(super) fn step(&mut self) {
        self.connection.step(&mut self.broker, NOW, false);
        self.receive();
    }

    /// Advances the modelled connection until every job has ended. The number of steps is limited, so that a stuck
    /// job fails the test instead of hanging it.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..5_000 {
            if !self.connection.dispatcher.has_outstanding() && !self.connection.dispatcher.awaits_late() {
                break;
            }
            self.step();
        }
        self.receive();
    }

    pub(super) fn set_blocked(&mut self, blocked: bool) {
        self.broker.has_alarm = blocked;
        if !self.connection.is_lost() {
            self.connection.set_blocked(&mut self.broker, blocked, NOW);
        }
    }

    pub(super) fn cancel_unsent(&mut self) {
        self.connection.cancel_unsent();
    }

    pub(super) fn abandon(&mut self) {
        self.connection.abandon(&mut self.broker, &MissingConfirm::HadToGoOn);
    }

    pub(super) fn lose(&mut self) {
        self.connection.lose(&mut self.broker, "reset");
    }

    fn receive(&mut self) {
        let taken: HashSet<&str> = self.broker.received.iter().map(String::as_str).collect();
        while let Some(result) = self.connection.news() {
            match result {
                JobResult::Outcome(key, outcome) => {
                    check(key, self.natures[&key], &outcome, taken.contains(id(key).as_str()));
                    let before = self.outcomes.insert(key, outcome);
                    assert!(before.is_none(), "{key:?} has two outcomes, the first {before:?}");
                }
                JobResult::Late(key, _) | JobResult::ProbeEnded(key, Outcome::Confirmed(_)) => {
                    self.late += 1;
                    assert!(taken.contains(id(key).as_str()), "{key:?} is confirmed late and was not taken");
                    let was_unknown = matches!(self.outcomes[&key], Outcome::Unknown { .. });
                    assert!(was_unknown, "{key:?} is late and had an outcome");
                }
                JobResult::ProbeEnded(key, _) => {
                    assert!(self.outcomes.contains_key(&key), "{key:?} has no outcome")
                }
            }
        }
    }
}

fn id(key: JobId) -> String {
    format!("{}/{}", key.claim, key.row)
}

/// Asserts that `outcome` agrees with what the broker did with the message. `is_taken` says whether a queue received
/// the message.
fn check(key: JobId, nature: Nature, outcome: &Outcome, is_taken: bool) {
    let is_true = match outcome {
        Outcome::Confirmed(_) => is_taken,
        Outcome::Refused(..) => {
            matches!(nature, Nature::Unroutable | Nature::NoExchange | Nature::Malformed)
        }
        Outcome::Nacked { .. } => nature == Nature::Full,
        Outcome::Unknown { .. } => true,
        Outcome::Unsent => !is_taken,
        Outcome::Invalid(_) | Outcome::Expired => false,
    };
    assert!(is_true, "{key:?}, {nature:?}, is {outcome:?}");
}
