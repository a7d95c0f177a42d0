//! Checks both servers, the table, its relays, the sources and the named queues once, for `outboxd alerts`.
//! `alerts.rs`, `copies.rs`, `split.rs` and `queues.rs` judge what it finds.

use std::time::Duration;

use super::split::OtherRoutes;
use super::{ServerState, alerts, copies, queues, secrets, sources, split};
use crate::config::{Settings, TableName};
use crate::error::finding::Finding;
use crate::error::{Error, Result, Server};
use crate::outbox::Outbox;
use crate::outbox::copies::surroundings;
use crate::outbox::inspect::{self, Peers};
use crate::outbox::operate::alert_facts::AlertFacts;
use crate::outbox::read_only::read_only_scope;
use crate::outbox::table::{order, protect};
use crate::publisher::{CLOSE_MAX, ConnectedNode, Session, State};
use crate::source::{Counting, grouped};

/// The broker gets this many probes before it counts as not answering, because one slow confirm shows no failure.
const PROBES_MAX: usize = 5;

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
        let mut queue_alerts = Vec::new();
        let mut outbox = Outbox::with(settings);
        let mut database =
            outbox.together(|outbox| check_database(outbox, settings, late_after, &mut findings));
        let broker = check_broker(settings, &mut findings, &mut queue_alerts);
        if database.is_ok() {
            let connected_to = broker.as_ref().ok();
            match relays(&mut outbox, connected_to) {
                Ok(peers) => findings.extend(relay_alerts(&peers, connected_to, late_after, table)),
                Err(error) => database = Err(error),
            }
        }

        let mut failures = Vec::new();
        for (server, error) in [("broker", broker.err()), ("database", database.err())] {
            let Some(error) = error else { continue };
            let finding = Finding::of(server, &error.clone().after(&format!("cannot use the {server}")));
            findings.insert(0, alerts::pointing_to_check(server, finding, table));
            failures.insert(0, error);
        }
        if findings.iter().any(|alert| ["broker", "database"].contains(&alert.item)) {
            alerts::blame_the_outage(&mut findings, table);
        }

        let mut alerts: Vec<_> = findings.into_iter().map(|finding| Alert { finding, queue: None }).collect();
        alerts.extend(queue_alerts);
        alerts.retain(|alert| !settings.ignores_alert(alert.finding.item));
        Self { alerts, failures }
    }
}

/// Returns the relays of the table, compared with this command's routes and broker. `connected_to` is `None` if the
/// broker cannot be used.
pub(crate) fn relays(outbox: &mut Outbox, connected_to: Option<&ConnectedNode>) -> Result<Peers> {
    let routing = &outbox.config.routing;
    let facts = match connected_to {
        Some(node) => split::facts(node, "alerts", Some(&split::routes_fact(routing))),
        None => OtherRoutes::facts(routing),
    };
    inspect::peers(outbox, facts)
}

/// Returns the alerts about the `peers` that [`relays`] has found.
pub(crate) fn relay_alerts(
    peers: &Peers,
    connected_to: Option<&ConnectedNode>,
    late_after: Duration,
    table: &TableName,
) -> Vec<Finding> {
    let with_command = |alert: Finding| alerts::pointing_to_check(alert.item, alert, table);
    split::alerts(connected_to, peers, late_after).into_iter().map(with_command).collect()
}

fn check_database(
    outbox: &mut Outbox,
    settings: &Settings,
    late_after: Duration,
    findings: &mut Vec<Finding>,
) -> Result<()> {
    let table = &settings.database.table;
    let surroundings = surroundings(outbox)?;
    if surroundings.is_standby {
        let text = "the database is a standby, so no event can be marked as published";
        let finding = Finding::warning("database", text, "connect to the primary");
        findings.push(alerts::pointing_to_check("database", finding, table));
    } else if let Some(scope) = read_only_scope(outbox)? {
        findings.push(alerts::pointing_to_check("read_only", alerts::read_only(&scope), table));
    }

    let facts = AlertFacts::read_with_cheap_history(outbox)?;
    // If row security hides all rows, the table only looks empty.
    if let Some(error) = facts.hidden.as_ref().and_then(Finding::to_error) {
        return Err(error);
    }
    findings.extend(alerts::of_hidden_rows(&facts, table));
    findings.extend(alerts::of_events(&facts, late_after, settings));
    // The role that watches need not be the relay's, so its own privileges raise no alert.
    findings.extend(secrets::unerased(outbox, late_after, false)?.filter(Finding::is_error));
    let open = protect::open_to_visitors(outbox)?;
    for finding in order::errors(outbox)?.into_iter().chain(open) {
        findings.push(alerts::pointing_to_check(finding.item, finding, table));
    }
    for survey in sources::survey(outbox, Counting::Late(late_after))? {
        findings.extend(alerts::of_source(&grouped(&survey.findings), table));
        findings.extend(alerts::of_late_rows(&survey, late_after, table));
    }
    if surroundings.has_copies {
        findings.extend(copies::alert(outbox, settings, late_after));
    }
    Ok(())
}

/// Returns the node that has answered.
fn check_broker(
    settings: &Settings,
    findings: &mut Vec<Finding>,
    queue_alerts: &mut Vec<Alert>,
) -> Result<ConnectedNode> {
    let mut session = Session::with(settings)?;
    *queue_alerts = queues::alerts(&mut session, settings);

    let mut answer = session.probe();
    for _ in 1..PROBES_MAX {
        if answer.is_err() && matches!(session.state(), State::Open) {
            answer = session.probe();
        }
    }
    let state = ServerState::from(session.state());
    let connected_to = session.connected_to.clone();
    session.close(CLOSE_MAX);

    if let ServerState::Blocked(_) = state {
        if let Some(finding) = state.finding(Server::Broker, &settings.database.table) {
            findings.insert(0, Finding { item: "broker", ..finding });
        }
        return Ok(connected_to);
    }
    answer.map(|_| connected_to)
}
