//! Checks both servers, the table, its relays, the sources, the queues and the inboxes once, for `outboxd alerts`.
//! `alerts.rs` and `queues.rs` judge what it finds.

use std::time::Duration;

use super::observation::{Depth, Observation};
use super::queues::Queue;
use super::{ServerState, alerts, peers, queues};
use crate::config::Settings;
use crate::error::finding::Finding;
use crate::error::{Error, Result, Server};
use crate::outbox::Outbox;
use crate::publisher::{CLOSE_MAX, ConnectedNode, Session, State};

/// The broker gets this many test messages before it counts as not answering, because one slow confirm shows no
/// failure.
const TEST_MESSAGES_MAX: usize = 5;

/// One line of `outboxd alerts`.
pub(crate) struct Alert {
    pub(crate) finding: Finding,
    /// The name of the queue that the alert is about, if it is about one.
    pub(crate) queue: Option<String>,
}

/// The result of the check.
pub(crate) struct Verdict {
    pub(crate) alerts: Vec<Alert>,
    /// The errors that kept the check from seeing a server. Each also has an entry in `alerts`.
    pub(crate) failures: Vec<Error>,
}

impl Verdict {
    pub(crate) fn of(settings: &Settings, wait_max: Duration) -> Self {
        let table = &settings.database.table;
        let late_after = alerts::late_after(wait_max, settings.interval);
        let mut findings = Vec::new();
        let mut seen = Observation { late_after, max_wait: Some(wait_max), ..Observation::default() };
        let broker = check_broker(settings, &mut findings, &mut seen.queues);
        seen.broker = broker.clone().ok();
        let database = Outbox::with(settings).together(|outbox| {
            seen.peers = peers::read(outbox, seen.broker.as_ref())?;
            seen.complete(outbox, Depth::ALERTS)
        });
        let is_blocked = !findings.is_empty();
        seen.has_outage = is_blocked || broker.is_err() || database.is_err();

        let mut failures = Vec::new();
        for (server, error) in [("broker", broker.err()), ("database", database.err())] {
            let Some(error) = error else { continue };
            let finding = Finding::of(server, &error.clone().after(&format!("cannot use the {server}")));
            findings.insert(0, alerts::pointing_to_check(server, finding, table));
            failures.insert(0, error);
        }

        let mut alerts: Vec<_> = findings.into_iter().map(|finding| Alert { finding, queue: None }).collect();
        alerts.extend(alerts::with_queues(&seen, settings));
        alerts.retain(|alert| !settings.ignores_alert(alert.finding.item));
        Self { alerts, failures }
    }
}

/// Returns the node that has answered.
fn check_broker(
    settings: &Settings,
    findings: &mut Vec<Finding>,
    seen_queues: &mut Vec<Queue>,
) -> Result<ConnectedNode> {
    let mut session = Session::with(settings)?;
    *seen_queues = queues::read(&mut session, settings);

    let mut answer = session.alarms();
    for _ in 1..TEST_MESSAGES_MAX {
        if answer.is_err() && matches!(session.state(), State::Open) {
            answer = session.alarms();
        }
    }
    let state = ServerState::from(session.state());
    let connected_to = session.connected_to.clone();
    session.close(CLOSE_MAX);

    if let ServerState::Blocked(_) = state {
        if let Some(finding) = state.finding(Server::Broker, &settings.database.table) {
            findings.push(Finding { item: "broker", ..finding });
        }
        return Ok(connected_to);
    }
    answer.map(|_| connected_to)
}
