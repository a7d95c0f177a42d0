//! Holds the counters, histograms and latest failures that the metrics and the status page show.
//!
//! All collections here have a bounded size. This file does no I/O.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::{Duration, Instant, SystemTime};

use super::failures::{Failures, LastOutcome};
use super::figures::Figures;
use super::histogram::{self, Histogram};
use super::history::{History, Sample};
use crate::diagnosis::{ServerState, split};
use crate::error::finding::Finding;
use crate::error::{Error, Server};
use crate::event::{Event, Tally};
use crate::outbox::operate::refusals::Refusals;
use crate::policy::Settlement;
use crate::relay::{Contact, Happening, Reason};

/// The number of attempts that ended with each reason.
pub(super) type ByReason = BTreeMap<Reason, u64>;

/// A server's state, with the history that the metrics and the status page show.
#[derive(Debug, Clone, Default)]
pub(super) struct ServerRecord {
    pub(super) state: ServerState,
    /// When the server entered its current state.
    pub(super) since: Option<SystemTime>,
    /// How often the server became usable again after an outage.
    pub(super) reconnects: u64,
}

#[derive(Debug, Clone)]
pub(super) struct Numbers {
    pub(super) started: SystemTime,
    /// The relay's poll interval.
    pub(super) interval: Duration,
    /// The number of ticks (polls) that succeeded, and the number that failed.
    pub(super) ticks: [u64; 2],
    pub(super) tick: Histogram,
    /// The outcomes that the relay has committed since it started.
    pub(super) settled: Tally,
    pub(super) claimed: u64,
    pub(super) failed: ByReason,
    pub(super) dead: ByReason,
    pub(super) possible_duplicates: ByReason,
    pub(super) batch: Histogram,
    pub(super) claim: Histogram,
    pub(super) publish: Histogram,
    pub(super) settle: Histogram,
    pub(super) confirm: Histogram,
    pub(super) broker: ServerRecord,
    /// The RabbitMQ node of the latest connection, if the URL leads to several nodes.
    pub(super) node: Option<String>,
    pub(super) database: ServerRecord,
    /// True if the database answered at the monitor's last read of the table.
    pub(super) answers_monitor: bool,
    /// The relay's latest findings for each subject.
    pub(super) findings: BTreeMap<&'static str, Vec<Finding>>,
    /// The exchange and routing key of each destination for which the broker sends no confirms.
    pub(super) silent: Vec<(String, String)>,
    pub(super) wakeups: u64,
    pub(super) last_success: Option<SystemTime>,
    pub(super) last_tick: Option<SystemTime>,
    pub(super) has_sources: bool,
    /// The error of the last tick, if that tick failed.
    pub(super) trouble: Option<String>,
    /// The number of confirmed events whose update to PUBLISHED the table rejects.
    pub(super) unmarked: u64,
    /// The error with which the table rejects the updates that `unmarked` counts.
    pub(super) not_marked: Option<String>,
    /// When the relay last gave a sign of life.
    pub(super) alive: Instant,
    pub(super) failures: Failures,
    /// The relay's latest outcome for an event that it did not publish. The reason arrives in the next notification,
    /// and is counted under this outcome.
    pub(super) last_decided: Option<LastOutcome>,
    pub(super) figures: Option<Figures>,
    /// A sentence that says why the table's newest DEAD events died.
    pub(super) dead_cause: Option<String>,
    /// The DEAD and FAILED events, grouped by cause, as of the last read of the table.
    pub(super) refusals: Refusals,
    /// When the first of the running back-offs ends, as of the last read of the table.
    pub(super) backoff_end: Option<SystemTime>,
    /// The error of the last read of the table, if all or part of that read failed.
    pub(super) not_gathered: Option<String>,
    pub(super) history: History,
}

impl Numbers {
    pub(super) fn new() -> Self {
        let answer = || Histogram::new(histogram::ANSWER);
        Self {
            started: SystemTime::now(),
            interval: Duration::ZERO,
            ticks: [0; 2],
            tick: Histogram::new(histogram::TICK),
            settled: Tally::default(),
            claimed: 0,
            failed: ByReason::default(),
            dead: ByReason::default(),
            possible_duplicates: ByReason::default(),
            batch: Histogram::new(histogram::BATCH),
            claim: answer(),
            publish: answer(),
            settle: answer(),
            confirm: answer(),
            broker: ServerRecord::default(),
            database: ServerRecord::default(),
            answers_monitor: false,
            node: None,
            findings: BTreeMap::new(),
            silent: Vec::new(),
            wakeups: 0,
            last_success: None,
            last_tick: None,
            has_sources: false,
            trouble: None,
            unmarked: 0,
            not_marked: None,
            alive: Instant::now(),
            failures: Failures::default(),
            last_decided: None,
            figures: None,
            dead_cause: None,
            refusals: Refusals::default(),
            backoff_end: None,
            not_gathered: None,
            history: History::default(),
        }
    }

    /// Updates the numbers with a notification from the relay.
    pub(super) fn record(&mut self, happening: Happening<'_>) {
        // Every notification shows that the relay is alive.
        self.alive = Instant::now();
        match happening {
            Happening::Decided { event, settlement } => self.record_settlement(event, settlement),
            Happening::Unpublished { reason, .. } => match self.last_decided {
                Some(LastOutcome::Failed) => *self.failed.entry(reason).or_default() += 1,
                Some(LastOutcome::Dead) => *self.dead.entry(reason).or_default() += 1,
                Some(LastOutcome::Unconfirmed) => *self.possible_duplicates.entry(reason).or_default() += 1,
                Some(LastOutcome::Expired | LastOutcome::Published) | None => {}
            },
            Happening::Claimed { events, took } => {
                self.claimed += events;
                self.batch.observe(events as f64);
                self.claim.observe(took.as_secs_f64());
            }
            Happening::Answered { took } => self.confirm.observe(took.as_secs_f64()),
            Happening::Completed { took, .. } => self.publish.observe(took.as_secs_f64()),
            Happening::Settled { tally, took } => {
                self.settled += *tally;
                self.settle.observe(took.as_secs_f64());
            }
            Happening::Unmarked { events, reason } => {
                self.unmarked = events;
                self.not_marked = reason.map(ToString::to_string);
            }
            Happening::Ticked { took, trouble, .. } => self.record_tick(took, trouble),
            Happening::Contact { server: Server::Broker, contact } => self.broker.update(contact),
            Happening::Contact { server: Server::Database, contact } => self.database.update(contact),
            Happening::BrokerNode(node) => self.node = Some(node.into()),
            Happening::OtherBroker { is_certain, reason } => {
                let text =
                    format!("events {} split between two brokers", if is_certain { "are" } else { "may be" });
                let finding = Finding::warning(split::OTHER_BROKER, text, reason).fatal_if(is_certain);
                self.findings.insert("relays", vec![finding]);
            }
            Happening::OtherBrokerGone => {
                self.findings.remove("relays");
            }
            Happening::Findings { about, findings } => {
                self.findings.insert(about, findings.into());
            }
            Happening::SilentDestinations(addresses) => self.silent = addresses.into(),
            Happening::Woken => self.wakeups += 1,
            // This match has no wildcard, so a new notification does not compile until it is counted or listed here.
            Happening::Alive | Happening::TroubleBegan(_) | Happening::TroubleEnded => {}
        }
    }

    /// Returns the findings on this subject that keep events from being sent.
    pub(super) fn errors(&self, about: &str) -> impl Iterator<Item = &Finding> + use<'_> {
        self.findings.get(about).into_iter().flatten().filter(|finding| finding.is_error())
    }

    /// Adds a sample of the current figures to the history that the plots show.
    pub(super) fn sample(&mut self) {
        let figures = self.figures.as_ref().filter(|figures| !figures.is_stale());
        let backlog = figures.and_then(|figures| figures.backlog.as_ref());
        let sample = Sample {
            at: Instant::now(),
            published: self.settled.published,
            rate: None,
            age: backlog.map(|backlog| backlog.oldest_due.unwrap_or_default()),
            due: backlog.map(|backlog| backlog.due + backlog.held_back),
        };
        self.history.push(sample);
    }

    fn record_tick(&mut self, took: Duration, trouble: Option<&Error>) {
        let now = SystemTime::now();
        self.tick.observe(took.as_secs_f64());
        self.last_tick = Some(now);
        let [succeeded, failed] = &mut self.ticks;
        match trouble {
            None => {
                *succeeded += 1;
                self.last_success = Some(now);
            }
            Some(_) => *failed += 1,
        }
        self.trouble = trouble.map(ToString::to_string);
    }

    fn record_settlement(&mut self, event: &Event, settlement: &Settlement) {
        let (outcome, reason) = match settlement {
            Settlement::Failed { reason, .. } => (LastOutcome::Failed, reason),
            Settlement::Dead { reason, .. } => (LastOutcome::Dead, reason),
            Settlement::Expired { reason } => (LastOutcome::Expired, reason),
            Settlement::Unconfirmed { reason, .. } => (LastOutcome::Unconfirmed, reason),
            Settlement::Published(_) => return self.failures.published(event.id),
            Settlement::Released => return,
        };
        self.failures.record(event.id, &event.event_type, outcome, reason);
        self.last_decided = Some(outcome);
    }
}

impl ServerRecord {
    fn update(&mut self, contact: Contact<'_>) {
        let state = contact.state();
        if self.is_down() && state == ServerState::Usable {
            self.reconnects += 1;
        }
        // `since` stays unchanged if only the reason of the state changes.
        if discriminant(&state) != discriminant(&self.state) {
            self.since = Some(SystemTime::now());
        }
        self.state = state;
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, ServerState::Unusable(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_a_servers_state_is_recorded() {
        let mut server = ServerRecord::default();
        let (blocked, down) =
            (|it: &str| ServerState::Blocked(it.into()), |it: &str| ServerState::Unusable(it.into()));
        for (contact, state, is_new, reconnects) in [
            (Contact::Connected, ServerState::Usable, true, 0),
            (Contact::Blocked("memory"), blocked("memory"), true, 0),
            (Contact::Unblocked, ServerState::Usable, true, 0),
            (Contact::Lost("gone"), down("gone"), true, 0),
            (Contact::Connected, ServerState::Usable, true, 1),
            (Contact::Blocked("memory"), blocked("memory"), true, 1),
            (Contact::Lost("gone"), down("gone"), true, 1),
            (Contact::Lost("refused"), down("refused"), false, 1),
            (Contact::Connected, ServerState::Usable, true, 2),
        ] {
            server.update(contact);
            assert_eq!((&server.state, server.reconnects), (&state, reconnects));
            assert_eq!(server.since.take().is_some(), is_new, "{contact:?}");
        }
    }
}
