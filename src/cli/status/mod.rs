//! `outboxd status`: prints the event counts, the backlog, the relays and the queues, and whether both servers are
//! reachable.
//!
//! This file reads the servers. `lines.rs` describes the result for people, and `json.rs` for programs.

mod json;
mod lines;

use std::collections::BTreeMap;

use super::exit::Exit;
use super::print::{self, Format};
use crate::config::queue::WAIT_MAX;
use crate::config::{Settings, TableName};
use crate::diagnosis::queues::{self, Queue};
use crate::diagnosis::split::OtherRoutes;
use crate::diagnosis::{self, Depth, Observation, alerts, events, peers};
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::error::{Error, Result, item};
use crate::outbox::inspect::SeenRelay;
use crate::outbox::operate::backlog::{counts_if_small, sample_backlog};
use crate::outbox::operate::refusals::{Refusals, refusals};
use crate::outbox::operate::{SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS, snapshot_holders};
use crate::outbox::table::advice;
use crate::outbox::{
    Backlog, BlockedKey, BlockedKeys, OldSnapshot, Outbox, ServerInfo, Status, StatusCount, Unfinished,
};
use crate::publisher::{self, Alarms, BrokerInfo, CLOSE_MAX, ConnectedNode, Session};
use crate::source::{Counting, Survey};

/// The known statuses, in the order in which they are printed. Any other status in the table is printed after them.
const STATUSES: [&str; 6] = ["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"];

/// For a person, the finished events are counted only in a table with at most this many rows. Programs rely on the
/// counts, so the JSON always has them.
const COUNTED_ROWS_MAX: u64 = 100_000;

/// Says whether `status` reads the finished events, which may be many.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    Counted,
    Skipped,
}

struct Overview {
    table: TableName,
    database_address: String,
    database: Result<DatabaseView>,
    broker_address: String,
    broker: Result<BrokerView>,
}

struct BrokerView {
    info: BrokerInfo,
    /// The broker node that answered. It is set only if the URL names several nodes.
    node: Option<String>,
    connected_to: ConnectedNode,
    queues: Vec<Queue>,
    /// What the test message has shown about alarms. It is an error if the broker blocks publishers.
    alarms: Result<Alarms>,
}

struct DatabaseView {
    server: ServerInfo,
    relays: Vec<SeenRelay>,
    /// The number of events in each status, or `None` for a status that was not counted.
    counts: Vec<(String, Option<u64>)>,
    /// This is true if the table has too many rows for its finished events to be counted.
    is_large: bool,
    backlog: Backlog,
    /// A note that says when the next event's back-off ends. It is empty if no event backs off.
    backoff_note: Remedy,
    refusals: Result<Refusals>,
    blocked: Result<BlockedKeys>,
    snapshots: Result<Vec<OldSnapshot>>,
    findings: Result<Vec<Finding>>,
    sources: Result<Vec<Survey>>,
    /// The warning that events have been due for a few polls. It is not printed if an alert says more.
    unattended: Option<Finding>,
    full_queue: Option<Finding>,
    /// The alerts that no section above shows.
    alerts: Vec<Finding>,
    /// The error that has kept the facts of further alerts from being read.
    alerts_read: Result<()>,
}

struct Counts {
    /// The number of events in each status, or `None` for a status that was not counted.
    by_status: Vec<(String, Option<u64>)>,
    is_large: bool,
    /// The warning that a count has failed.
    warning: Option<Finding>,
}

/// Prints the status. The exit code comes from the first outage found, in this order: database, broker, sources.
pub(crate) fn status(config: Settings, format: Format, history: History) -> Exit {
    let min_age = humantime::format_duration(config.min_age).to_string();
    let status = read_overview(&config, format, history);
    match format {
        Format::Text => print::lines(status.lines(&min_age)),
        Format::Json => print::line(status.json()),
    }
    status.first_outage().map_or(Exit::Done, |error| error.kind().into())
}

fn read_overview(config: &Settings, format: Format, history: History) -> Overview {
    let broker = Session::with(config).map(|mut session| {
        let connected_to = session.connected_to.clone();
        let seen = BrokerView {
            info: session.broker(),
            node: session.node(),
            connected_to,
            queues: queues::read(&mut session, config),
            alarms: session.alarms(),
        };
        session.close(CLOSE_MAX);
        seen
    });
    let database = Outbox::with(config)
        .together(|outbox| read_database(outbox, config, broker.as_ref().ok(), format, history));
    Overview {
        table: config.database.table.clone(),
        database_address: config.database.describe(),
        database,
        broker_address: publisher::describe_url(config.amqp_url.expose()),
        broker,
    }
}

fn read_database(
    outbox: &mut Outbox,
    config: &Settings,
    broker: Option<&BrokerView>,
    format: Format,
    history: History,
) -> Result<DatabaseView> {
    let server = outbox.server()?;
    let mut findings = advice::quick_findings(outbox);
    // Stop if a finding is an error. For example, the counts would be wrong if row-level security hid rows from this
    // role.
    if let Some(error) = findings.iter().flatten().find_map(Finding::to_error) {
        return Err(error);
    }

    let connected_to = broker.map(|broker| broker.connected_to.clone());
    let peers = peers::read(outbox, connected_to.as_ref())?;
    // No figure depends on the routes, so they matter only if they show that the relay's configuration is missing.
    let other_routes = OtherRoutes::of(&config.routing, &peers).filter(|other| other.are_unknown);
    // The snapshots are read before the events, because they share a transaction with the questions above.
    let snapshots = snapshot_holders(outbox, SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS);

    let counts = count(outbox, format, history);
    let backlog = sample_backlog(outbox)?;
    let refusals = refusals(outbox);
    let full_queue =
        refusals.as_ref().ok().and_then(|refusals| events::full_queue(refusals, &config.amqp_url));
    let blocked = outbox.blocked_keys();
    if let Ok(findings) = &mut findings {
        findings.extend(counts.warning);
        if history == History::Counted {
            findings.extend(events::outlived_retention(outbox, config));
        }
        findings.extend(other_routes.map(|other| other.warning));
    }

    let could_send = broker.is_some_and(|broker| broker.alarms.is_ok()) && !server.read_only;
    let unattended = if could_send { events::unattended(&backlog, &peers, config) } else { None };

    let late_after = alerts::usually_late_after(config);
    let sources = diagnosis::sources::survey(outbox, Counting::PendingAndLate(late_after));
    let mut seen = Observation {
        late_after,
        max_wait: (history == History::Counted).then_some(WAIT_MAX),
        backlog: Some(backlog.clone()),
        sources: Some(sources.clone().unwrap_or_default()),
        peers,
        broker: connected_to,
        queues: broker.map(|broker| broker.queues.clone()).unwrap_or_default(),
        has_outage: !could_send,
        ..Observation::default()
    };
    let depth = if history == History::Counted { Depth::STATUS } else { Depth::STATUS_WITHOUT_HISTORY };
    let alerts_read = match format {
        Format::Text => seen.complete(outbox, depth),
        // The JSON has no alerts.
        Format::Json => Ok(()),
    };
    let mut alerts =
        Vec::from_iter(alerts::with_queues(&seen, config).into_iter().map(|alert| alert.finding));
    alerts.retain(|alert| ![alerts::ROW_SECURITY, item::SOURCE].contains(&alert.item));

    let backoff_note = events::backoff_note(&backlog, outbox.table());
    Ok(DatabaseView {
        server,
        relays: seen.peers.relays,
        counts: counts.by_status,
        is_large: counts.is_large,
        backlog,
        backoff_note,
        refusals,
        blocked,
        snapshots,
        findings,
        sources,
        unattended,
        full_queue,
        alerts,
        alerts_read,
    })
}

/// Counts the events by status. If the history is not counted, the counts of the WAITING, FAILED and DEAD events come
/// from their indexes.
fn count(outbox: &mut Outbox, format: Format, history: History) -> Counts {
    let mut is_large = false;
    let mut history_error = None;
    if history == History::Counted {
        let counts = match format {
            Format::Text => counts_if_small(outbox, COUNTED_ROWS_MAX),
            Format::Json => outbox.counts().map(Some),
        };
        match counts {
            Ok(Some(counts)) => return Counts { by_status: ordered(&counts), is_large, warning: None },
            Ok(None) => is_large = true,
            Err(error) => history_error = Some(error),
        }
    }

    let (known, warning) = match outbox.unfinished() {
        Ok(Unfinished { waiting, failed, dead }) => {
            let remedy = "add --no-history";
            let warn = |error| {
                Finding::warning("counts", format!("the finished events are not counted: {error}"), remedy)
            };
            let known = BTreeMap::from([
                (Status::Waiting.name(), waiting),
                (Status::Failed.name(), failed),
                (Status::Dead.name(), dead),
            ]);
            (known, history_error.map(warn))
        }
        Err(error) => {
            let text = format!("no events are counted: {error}");
            (BTreeMap::new(), Some(Finding::warning("counts", text, "try again")))
        }
    };
    let counts = STATUSES.map(|status| (status.to_string(), known.get(status).copied()));
    Counts { by_status: counts.into(), is_large, warning }
}

impl Overview {
    fn first_outage(&self) -> Option<Error> {
        let database = match &self.database {
            Ok(database) => database,
            Err(error) => return Some(error.clone()),
        };
        if let Err(error) | Ok(BrokerView { alarms: Err(error), .. }) = &self.broker {
            return Some(error.clone());
        }
        match &database.sources {
            Ok(sources) => sources.iter().find_map(Survey::error),
            Err(error) => Some(error.clone()),
        }
    }
}

/// Returns the count of each known status, even if it is zero, followed by the counts of any other statuses in the
/// table.
fn ordered(counts: &[StatusCount]) -> Vec<(String, Option<u64>)> {
    let count = |status: &str| counts.iter().find(|row| row.status == status).map_or(0, |row| row.count);
    let others = counts.iter().filter(|row| !STATUSES.contains(&row.status.as_str()));
    STATUSES
        .iter()
        .map(|status| ((*status).to_string(), Some(count(status))))
        .chain(others.map(|row| (row.status.clone(), Some(row.count))))
        .collect()
}

fn blocking_reason(head: &BlockedKey) -> &str {
    match &head.last_error {
        Some(error) => error,
        None if head.status == "WAITING" => "scheduled",
        None => "no reason given",
    }
}
