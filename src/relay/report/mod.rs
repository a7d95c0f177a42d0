//! The rest of the relay reports everything that happens to one object, the [`Reporter`]. It counts the outcomes of
//! each tick, tracks the state of both servers, writes the log, and calls the application's observers. The binary's
//! metrics are such an observer.
//!
//! This module must not claim, publish or settle anything.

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
use crate::diagnosis::broker::Silence;
use crate::diagnosis::{ServerState, split};
use crate::error::finding::Finding;
use crate::error::{Error, Server};
use crate::event::Reason;
use crate::event::{Event, Tally};
use crate::message::Message;
use crate::outbox::inspect::Peers;
use crate::outbox::settle::RejectedRow;
use crate::policy::Settlement;
use crate::publisher::{ConnectedNode, State};
use crate::relay::subject;

use dedup::FailureKind;
use event_log::EventLog;
use happening::{Contact, Happening};
use health::Health;
use line::LogLine;

/// The log gets at most this many findings of one check.
const FINDINGS_LOGGED_MAX: usize = 100;

/// The relay warns when another relay on the same table stands by, or has a different broker or different routes. The
/// warning ends once that relay has not been seen for this long. One check is not enough, because the other relay is
/// invisible while it has no database session.
const SPLIT_GONE_AFTER: Duration = Duration::from_secs(45);

/// The log repeats its warning about a relay with another broker at this interval.
const SPLIT_LOG_EVERY: Duration = Duration::from_secs(600);

type Observer = dyn FnMut(Happening<'_>) + Send;

/// The confirmed events that the table does not let the relay mark PUBLISHED.
#[derive(Debug, PartialEq)]
pub(super) struct Unmarked<'a> {
    pub(super) events: u64,
    /// The table's last error. It is `None` if there are no such events.
    pub(super) error: Option<&'a Error>,
}

/// Receives everything that happens in a relay, and passes it on to the log and the observers.
#[derive(Default)]
pub(super) struct Reporter {
    pub(super) observers: Vec<Box<Observer>>,
    pub(super) health: Health,
    pub(super) logs: LogScope,
    event_log: EventLog,
    /// The RabbitMQ node of the current connection.
    node: Option<ConnectedNode>,
    /// This is set while another relay on the table seems to publish to another broker.
    split: Option<SplitSighting>,
    /// The warnings about a relay that stands by or has different routes, each with the time of its last sighting.
    other_relays: Vec<(Finding, Instant)>,
    /// The problems that the latest checks found, by what was checked. They are kept so that a lasting problem is
    /// logged only once.
    findings: BTreeMap<&'static str, Vec<Finding>>,
    /// The destinations that were last reported as silent.
    silences: Vec<Silence>,
    /// The outcomes that the current tick has settled so far.
    tally: Tally,
    /// The number of events in the current tick that got no confirm from the broker, and must wait for a back-off
    /// before they are sent again.
    backing_off: u64,
    /// True once the log has warned of a misspelt header. It warns only once, because many events have the same header.
    has_named_header: bool,
}

/// How much the relay logs. Each level includes the levels before it. An application that calls `tick` needs only the
/// lowest level, because `tick` returns the outage and the counts.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogScope {
    /// The relay logs events that fail.
    #[default]
    Events,
    /// The relay also logs the beginning and the end of each outage.
    Outages,
    /// The relay also logs a summary of its work once a minute.
    Summaries,
}

/// Records that another relay on this table publishes to another broker, which splits the events between two brokers.
#[derive(Clone, Copy)]
struct SplitSighting {
    /// True if the other relay certainly uses another broker or virtual host. False if it might just use another node
    /// of the same cluster, which can be ruled out only if the cluster has a name.
    is_certain: bool,
    seen: Instant,
    logged: Instant,
}

impl Reporter {
    pub(super) fn new(table: &TableName) -> Self {
        let mut report = Self::default();
        report.event_log.dedup.table = Some(table.clone());
        report
    }

    /// Reports the problems that a check has found, and logs those that the previous check had not found. `about` says
    /// what was checked, as in [`Happening::Findings`].
    pub(super) fn found(&mut self, about: &'static str, findings: Vec<Finding>) {
        self.emit(Happening::Findings { about, findings: &findings });
        self.log_new(about, findings);
    }

    /// Remembers these findings, and logs those that are new.
    pub(super) fn log_new(&mut self, about: &'static str, mut findings: Vec<Finding>) {
        // Many warnings about single rows must not push an error out of the log.
        findings.sort_by_key(|finding| !finding.is_error());
        findings.truncate(FINDINGS_LOGGED_MAX);

        let known = self.findings.entry(about).or_default();
        for finding in &findings {
            if !known.contains(finding) {
                finding.log();
            }
        }
        if findings.is_empty() && !known.is_empty() {
            log::info!("the problems reported earlier for the {about} are gone");
        }
        *known = findings;
    }

    /// Returns the problems that the latest check of this subject found.
    pub(super) fn findings(&self, about: &str) -> &[Finding] {
        self.findings.get(about).map_or(&[], Vec::as_slice)
    }

    /// Warns of the first message that has a misspelt reserved header.
    pub(super) fn warn_of_misspelt_header(&mut self, message: &Message) {
        if self.has_named_header {
            return;
        }
        if let Some(warning) = message.misspelt_header() {
            warning.log();
            self.has_named_header = true;
        }
    }

    /// Reports the destinations that confirm nothing, if they are not the ones that were reported last.
    pub(super) fn silent(&mut self, silences: Vec<Silence>) {
        if silences != self.silences {
            let mut addresses: Vec<_> = silences
                .iter()
                .map(|silence| (silence.exchange.clone(), silence.routing_key.clone()))
                .collect();
            addresses.dedup();
            self.emit(Happening::SilentDestinations(&addresses));
            self.found(subject::DESTINATIONS, silences.iter().map(Silence::finding).collect());
            self.silences = silences;
        }
    }

    /// Reports that the relay has forgotten silent destinations. They have not answered, so the log must not say that
    /// their problem is gone.
    pub(super) fn forgot_silences(&mut self, is_forgotten: impl Fn(&Silence) -> bool) {
        for silence in self.silences.iter().filter(|silence| is_forgotten(silence)) {
            LogLine::new(
                Level::Info,
                "a destination was forgotten without an answer; its next event will show whether it confirms",
            )
            .with("exchange", silence.exchange.as_str())
            .with("routing_key", silence.routing_key.as_str())
            .log();
        }
        if self.silences.iter().all(is_forgotten) {
            self.findings.remove(subject::DESTINATIONS);
        }
    }

    /// Calls every observer with `happening`.
    pub(super) fn emit(&mut self, happening: Happening<'_>) {
        for observer in &mut self.observers {
            observer(happening);
        }
    }

    pub(super) fn claimed(&mut self, events: usize, began: Instant) {
        if events > 0 {
            self.emit(Happening::Claimed { events: events as u64, took: clock::since(began) });
        }
    }

    /// Reports the outcome that the relay has decided for an event, such as PUBLISHED or FAILED. The outcome is not
    /// written to the table yet.
    pub(super) fn decided(&mut self, event: &Event, settlement: &Settlement, reason: Option<Reason>) {
        if matches!(settlement, Settlement::Unconfirmed { backoff: Some(_), .. }) {
            self.backing_off += 1;
        }
        self.emit(Happening::Decided { event, settlement });
        if let Some(reason) = reason {
            self.emit(Happening::Unpublished { event, reason });
        }
        self.event_log.decided(event, settlement);
    }

    /// Reports that every event of a claim has its outcome. `claimed_at` is the moment at which the claim was taken.
    pub(super) fn completed(&mut self, events: usize, claimed_at: Instant) {
        self.emit(Happening::Completed { events: events as u64, took: clock::since(claimed_at) });
    }

    /// Reports that a claim's outcomes are committed to the table. `rejected` lists the rows whose update the database
    /// rejected.
    pub(super) fn settled(&mut self, tally: &Tally, rejected: &[RejectedRow], took: Duration) {
        self.tally += *tally;
        self.event_log.writes_rejected(rejected);
        self.emit(Happening::Settled { tally, took });
    }

    /// Reports that the relay is not stuck. `confirm_times` holds the broker's response time for each message that it
    /// has answered since the last call.
    pub(super) fn alive(&mut self, confirm_times: Vec<Duration>) {
        self.emit(Happening::Alive);
        for took in confirm_times {
            self.emit(Happening::Answered { took });
        }
    }

    /// Reports that the relay is idle but alive, and writes the log lines that have become due.
    pub(super) fn idle(&mut self) {
        self.emit(Happening::Alive);
        self.event_log.log_due();
    }

    /// Records the RabbitMQ node of the current connection. If the URL leads to several nodes, a change of node is
    /// logged and emitted.
    pub(super) fn connected_to(&mut self, node: Option<&ConnectedNode>) {
        if self.node.as_ref() == node {
            return;
        }
        let before = self.node.as_ref().and_then(ConnectedNode::choice);
        self.node = node.cloned();

        // Report the node only if the URL leads to several nodes and this one differs from the last. Also report it
        // once if the URL used to lead to several nodes and now leads to one, which can happen when the URL is read
        // again from its file.
        let Some(node) = node.filter(|node| node.choice() != before) else { return };
        let address = node.node.to_string();
        self.emit(Happening::BrokerNode(&address));
        // When the caller ticks by itself, as `outboxd once` does, log at debug level: a successful cron job should
        // print nothing.
        let level = if self.logs >= LogScope::Outages { Level::Info } else { Level::Debug };
        LogLine::new(level, "connected to the broker")
            .with("node", address)
            .with("cluster", node.cluster.as_str())
            .log();
    }

    /// Reports that the relay has stood by, and now works.
    pub(super) fn took_over(&mut self) {
        log::info!("the other relay is gone, so this relay takes over");
        self.findings.remove(subject::OTHER_RELAYS);
        self.found(subject::OTHER_RELAYS, Vec::new());
    }

    /// Warns if another relay on this table stands by, or has another broker or other routes.
    pub(super) fn saw_peers(&mut self, peers: &Peers) {
        self.compare_brokers(peers);

        for finding in [split::stand_by(peers), split::other_routes(peers)].into_iter().flatten() {
            // Only the first finding of a kind is kept. Later ones name other sessions, and so would each be logged.
            match self.other_relays.iter_mut().find(|(known, _)| known.item == finding.item) {
                Some((_, seen)) => *seen = clock::now(),
                None => self.other_relays.push((finding, clock::now())),
            }
        }
        self.other_relays.retain(|(_, seen)| clock::since(*seen) <= SPLIT_GONE_AFTER);
        let findings = Vec::from_iter(self.other_relays.iter().map(|(finding, _)| finding.clone()));
        if findings != self.findings(subject::OTHER_RELAYS) {
            self.found(subject::OTHER_RELAYS, findings);
        }
    }

    fn compare_brokers(&mut self, peers: &Peers) {
        let Some(split) = self.node.as_ref().and_then(|node| split::obstacle(node, peers)) else {
            if self.split.take_if(|last| clock::since(last.seen) > SPLIT_GONE_AFTER).is_some() {
                LogLine::new(Level::Info, "events no longer appear to be split between two brokers").log();
                self.emit(Happening::OtherBrokerGone);
            }
            return;
        };

        let is_certain = split.is_certain;
        let reason = split.splitting();
        let seen = clock::now();
        let known = self
            .split
            .filter(|last| last.is_certain == is_certain && clock::since(last.logged) < SPLIT_LOG_EVERY);
        if known.is_none() {
            let line = if is_certain {
                LogLine::new(Level::Error, "events are split between two brokers")
            } else {
                LogLine::new(Level::Warn, "events may be split between two brokers")
            };
            line.with("reason", reason.as_str()).log();
        }

        self.split = Some(SplitSighting { is_certain, seen, logged: known.map_or(seen, |last| last.logged) });
        self.emit(Happening::OtherBroker { is_certain, reason: &reason });
    }

    /// Records the state of the broker connection, and returns whether the state has changed.
    pub(super) fn record_broker_state(&mut self, state: &State) -> bool {
        self.record_server_state(Server::Broker, state.into())
    }

    /// Records a server's state. If the state has changed, emits the change and returns true.
    fn record_server_state(&mut self, server: Server, now: ServerState) -> bool {
        let before = self.health.replace_state(server, now.clone());
        let Some(contact) = Contact::between(&before, &now) else {
            return false;
        };
        if let Contact::Blocked(reason) = contact {
            log::debug!("{}; waiting for the outstanding confirms", crate::publisher::blocked(reason));
        }
        self.emit(Happening::Contact { server, contact });
        true
    }

    /// Logs that the relay could not get another database session. Each open claim needs its own session, so the drain
    /// continues with one claim at a time.
    pub(super) fn no_second_session(&mut self, error: &Error) {
        self.event_log.server_failed(FailureKind::NoSecondSession, &error.to_string());
    }

    /// Returns whether the current tick has released any event unsent, or left any event unconfirmed.
    pub(super) fn left_unfinished(&self) -> bool {
        self.tally.unconfirmed + self.tally.released > 0
    }

    /// Reports that the broker connection was lost, and that the tick continues on a new one. Returns the number of
    /// events that the tick will claim again: those that were not sent, and those without a confirm that need no
    /// back-off. They are removed from the tick's counts here, so that they are not counted twice.
    pub(super) fn reconnecting(&mut self, reason: &str) -> u64 {
        self.event_log.server_failed(FailureKind::ConnectionLost, reason);
        let unconfirmed = self.tally.unconfirmed.saturating_sub(self.backing_off);
        let again = unconfirmed + std::mem::take(&mut self.tally.released);
        self.tally.unconfirmed -= unconfirmed;
        self.tally.claimed -= again;
        again
    }

    /// Returns how many events the current tick has published.
    pub(super) fn published(&self) -> u64 {
        self.tally.published
    }

    /// Records the result of an attempt to use the servers, and logs the beginning or the end of an outage.
    pub(super) fn record_result(&mut self, error: Option<Error>) {
        let lines = self.health.update(error);
        if self.logs >= LogScope::Outages {
            for line in lines {
                line.log();
            }
        }
    }

    /// Reports the end of a tick, and returns the tick's tally.
    pub(super) fn ticked(
        &mut self,
        error: Option<Error>,
        has_connection: bool,
        unmarked: Unmarked<'_>,
        began: Instant,
    ) -> Tally {
        let tally = std::mem::take(&mut self.tally);
        self.backing_off = 0;

        let server = error.as_ref().map_or(Server::Database, Error::server);
        // Record the state of the server that caused the tick's error; with no error, record the database as usable.
        // Skip a broker error while a broker connection exists, because `record_broker_state` covers that connection.
        if server == Server::Database || !has_connection {
            let state = match &error {
                None => ServerState::Usable,
                Some(error) => ServerState::Unusable(error.to_string()),
            };
            self.record_server_state(server, state);
        }

        if self.health.outage().map(|outage| outage.error.kind()) != error.as_ref().map(Error::kind) {
            self.emit(error.as_ref().map_or(Happening::TroubleEnded, Happening::TroubleBegan));
        }
        self.emit(Happening::Unmarked { events: unmarked.events, reason: unmarked.error });
        self.emit(Happening::Ticked { tally: &tally, took: clock::since(began), trouble: error.as_ref() });
        if self.logs >= LogScope::Summaries {
            self.event_log.ticked(&tally, began);
        }
        self.record_result(error);
        tally
    }

    /// Logs the counts of repeated failures that have not been logged yet.
    pub(super) fn close(&mut self) {
        self.event_log.log_remaining();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::inspect::{Likeness, Peer};

    /// Returns one working relay, with which this relay has nothing in common.
    fn stranger(session: &str) -> Peers {
        let peer = Peer {
            session: session.into(),
            likeness: Likeness(0),
            same_routes: Some(false),
            routes: None,
            interval: Duration::ZERO,
            worked: Duration::ZERO,
        };
        Peers { working: vec![peer], ..Peers::default() }
    }

    #[test]
    fn the_warning_about_a_relay_on_another_broker_ends_only_after_that_relay_is_long_gone() {
        let mut report =
            Reporter { node: Some(ConnectedNode::of("amqp://a", "shop")), ..Reporter::default() };
        report.saw_peers(&stranger("other"));
        report.saw_peers(&Peers::default());
        report.split.as_mut().unwrap().seen -= 2 * SPLIT_GONE_AFTER;
        report.saw_peers(&Peers::default());
        assert!(report.split.is_none());
    }

    #[test]
    fn different_routes_are_reported_once_and_until_that_relay_is_long_gone() {
        let mut report = Reporter::default();
        for session in ["session 1", "session 2"] {
            report.saw_peers(&stranger(session));
            report.saw_peers(&Peers::default());
            assert!(report.findings("other relays")[0].text.contains("session 1"));
        }
        report.other_relays[0].1 -= 2 * SPLIT_GONE_AFTER;
        report.saw_peers(&Peers::default());
        assert_eq!(report.findings("other relays"), []);
    }
}
