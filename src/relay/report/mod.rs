//! The one object that is told what happens. It keeps the tally and the health, writes the log, and calls the host's
//! observers; the binary's metrics are such an observer. It changes nothing that the relay does.

mod dedup;
mod event_log;
pub(super) mod happening;
pub(super) mod health;
pub(super) mod line;
mod outage_log;
mod summary;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use log::Level;

use crate::clock;
use crate::config::TableName;
use crate::diagnosis::{ServerState, split};
use crate::error::finding::Finding;
use crate::error::{Error, Server};
use crate::event::Reason;
use crate::event::{Event, Tally};
use crate::outbox::Unsettled;
use crate::policy::Settlement;
use crate::publisher::{ConnectedNode, State};

use dedup::FailureKind;
use event_log::EventLog;
use happening::{Contact, Happening};
use health::Health;
use line::Line;

/// A relay counts as gone when it was not seen for this long. One look can fall between two of its sessions.
const SPLIT_GONE_AFTER: Duration = Duration::from_secs(45);

/// How often the log repeats it.
const SPLIT_LOG_EVERY: Duration = Duration::from_secs(600);

type Observer = dyn FnMut(Happening<'_>) + Send;

#[derive(Default)]
pub(super) struct Report {
    pub(super) observers: Vec<Box<Observer>>,
    pub(super) health: Health,
    pub(super) logs: Logs,
    event_log: EventLog,
    node: Option<ConnectedNode>,
    split: Option<SplitSighting>,
    /// The latest, by their subject.
    findings: BTreeMap<&'static str, Vec<Finding>>,
    /// Of the present tick.
    tally: Tally,
    /// How many of its unconfirmed events back off.
    backing_off: u64,
}

/// How much is logged; each includes those before it. A host that calls `tick` gets the rest as its result.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Logs {
    #[default]
    Events,
    Trouble,
    Summaries,
}

#[derive(Clone, Copy)]
struct SplitSighting {
    is_certain: bool,
    seen: Instant,
    logged: Instant,
}

impl Report {
    pub(super) fn of(table: &TableName) -> Self {
        let mut report = Self::default();
        report.event_log.dedup.table = Some(table.clone());
        report
    }

    /// Takes in all that is wrong with a subject now, and logs what is new.
    pub(super) fn found(&mut self, about: &'static str, findings: Vec<Finding>) {
        self.emit(Happening::Findings { about, findings: &findings });
        let known = self.findings.entry(about).or_default();
        findings.iter().filter(|it| !known.contains(it)).for_each(Finding::log);
        if findings.is_empty() && !known.is_empty() {
            log::info!("nothing is wrong with the {about} any more");
        }
        *known = findings;
    }

    pub(super) fn emit(&mut self, happening: Happening<'_>) {
        self.observers.iter_mut().for_each(|observer| observer(happening));
    }

    pub(super) fn claimed(&mut self, events: usize, began: Instant) {
        if events > 0 {
            self.emit(Happening::Claimed { events: events as u64, took: clock::since(began) });
        }
    }

    pub(super) fn decided(&mut self, event: &Event, settlement: &Settlement, reason: Option<Reason>) {
        self.backing_off += u64::from(matches!(settlement, Settlement::Unconfirmed { backoff: Some(_), .. }));
        self.emit(Happening::Decided { event, settlement });
        if let Some(reason) = reason {
            self.emit(Happening::Unpublished { event, reason });
        }
        self.event_log.decided(event, settlement);
    }

    pub(super) fn completed(&mut self, events: usize, departed: Instant) {
        self.emit(Happening::Completed { events: events as u64, took: clock::since(departed) });
    }

    pub(super) fn settled(&mut self, tally: &Tally, rejected: &[Unsettled], took: Duration) {
        self.tally += *tally;
        self.event_log.writes_rejected(rejected);
        self.emit(Happening::Settled { tally, took });
    }

    /// The relay is not stuck. `answers` are the times that the broker took for each message since the last call.
    pub(super) fn alive(&mut self, answers: Vec<Duration>) {
        self.emit(Happening::Alive);
        answers.into_iter().for_each(|took| self.emit(Happening::Answered { took }));
    }

    /// The relay waits for work.
    pub(super) fn idle(&mut self) {
        self.emit(Happening::Alive);
        self.event_log.log_due();
    }

    /// Tells which of several nodes the broker's session is on, when that changes.
    pub(super) fn session_is_at(&mut self, node: Option<&ConnectedNode>) {
        if self.node.as_ref() == node {
            return;
        }
        let before = std::mem::replace(&mut self.node, node.cloned()).and_then(|old| old.choice());
        // A URL that is read anew may have only one host now.
        let Some(node) = node.filter(|it| it.choice() != before) else { return };
        let address = node.node.to_string();
        self.emit(Happening::BrokerNode(&address));
        // A cron job that succeeds stays quiet.
        let level = if self.logs >= Logs::Trouble { Level::Info } else { Level::Debug };
        Line::new(level, "connected to the broker")
            .with("node", address)
            .with("cluster", node.cluster.as_str())
            .log();
    }

    pub(super) fn saw_peers(&mut self, peers: &[(String, Vec<bool>)]) {
        let Some(split) = self.node.as_ref().and_then(|node| split::find(node, peers)) else {
            if self.split.take_if(|last| clock::since(last.seen) > SPLIT_GONE_AFTER).is_some() {
                Line::new(Level::Info, "no relay with another broker is seen any more").log();
                self.emit(Happening::OtherBrokerGone);
            }
            return;
        };
        let is_certain = split.is_error();
        let reason = split.to_string();
        let seen = clock::now();
        let known =
            self.split.filter(|it| it.is_certain == is_certain && clock::since(it.logged) < SPLIT_LOG_EVERY);
        if known.is_none() {
            let line = match is_certain {
                true => Line::new(Level::Error, "events are split between two brokers"),
                false => Line::new(Level::Warn, "events may be split between two brokers"),
            };
            line.with("reason", reason.as_str()).log();
        }
        self.split = Some(SplitSighting { is_certain, seen, logged: known.map_or(seen, |it| it.logged) });
        self.emit(Happening::OtherBroker { is_certain, reason: &reason });
    }

    /// Returns whether this state is new.
    pub(super) fn broker_is(&mut self, state: &State) -> bool {
        self.server_is(Server::Broker, state.into())
    }

    fn server_is(&mut self, server: Server, now: ServerState) -> bool {
        let before = self.health.replace_state(server, now.clone());
        let Some(contact) = Contact::between(&before, &now) else {
            return false;
        };
        if let Contact::Blocked(reason) = contact {
            log::debug!("{}; waiting for what is in flight", crate::publisher::blocked(reason));
        }
        self.emit(Happening::Contact { server, contact });
        true
    }

    /// There was no session for a second claim.
    pub(super) fn narrowed(&mut self, error: &Error) {
        self.event_log.server_failed(FailureKind::NoSecondSession, &error.to_string());
    }

    /// Whether this tick has handed events back, or left them unconfirmed.
    pub(super) fn left_unfinished(&self) -> bool {
        self.tally.unconfirmed + self.tally.released > 0
    }

    /// The tick goes on with a new connection. Takes the events that it will claim again out of the tally, and returns
    /// their number.
    pub(super) fn reconnecting(&mut self, reason: &str) -> u64 {
        self.event_log.server_failed(FailureKind::ConnectionLost, reason);
        let unconfirmed = self.tally.unconfirmed.saturating_sub(self.backing_off);
        let again = unconfirmed + std::mem::take(&mut self.tally.released);
        self.tally.unconfirmed -= unconfirmed;
        self.tally.claimed -= again;
        again
    }

    /// How many events the present tick has published.
    pub(super) fn published(&self) -> u64 {
        self.tally.published
    }

    /// A try to use the servers has ended, with this error or without one.
    pub(super) fn tried(&mut self, error: Option<Error>) {
        let lines = self.health.update(error);
        if self.logs >= Logs::Trouble {
            lines.iter().for_each(Line::log);
        }
    }

    /// A tick has ended. `unmarked` counts the confirms that the table refuses, with its reason. Returns the tick's tally.
    pub(super) fn ticked(
        &mut self,
        error: Option<Error>,
        has_connection: bool,
        unmarked: (u64, Option<&Error>),
        began: Instant,
    ) -> Tally {
        let tally = std::mem::take(&mut self.tally);
        self.backing_off = 0;
        let server = error.as_ref().map_or(Server::Database, |it| it.kind().server());
        // A connection to the broker tells its own state.
        if server == Server::Database || !has_connection {
            let state = match &error {
                None => ServerState::Usable,
                Some(error) => ServerState::Unusable(error.to_string()),
            };
            self.server_is(server, state);
        }
        if self.health.trouble().map(|it| it.error.kind()) != error.as_ref().map(Error::kind) {
            self.emit(error.as_ref().map_or(Happening::TroubleEnded, Happening::TroubleBegan));
        }
        self.emit(Happening::Unmarked { events: unmarked.0, reason: unmarked.1 });
        self.emit(Happening::Ticked { tally: &tally, took: clock::since(began), trouble: error.as_ref() });
        if self.logs >= Logs::Summaries {
            self.event_log.ticked(&tally, began);
        }
        self.tried(error);
        tally
    }

    pub(super) fn close(&mut self) {
        self.event_log.log_remaining();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_check_that_misses_the_other_relay_does_not_end_the_warning() {
        let mut report = Report { node: Some(ConnectedNode::of("amqp://a", "shop")), ..Report::default() };
        report.saw_peers(&[("other".into(), vec![false; 5])]);
        report.saw_peers(&[]);
        report.split.as_mut().unwrap().seen -= 2 * SPLIT_GONE_AFTER;
        report.saw_peers(&[]);
        assert!(report.split.is_none());
    }
}
