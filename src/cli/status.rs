//! `outboxd status`: prints the event counts and the backlog, and whether both servers are reachable.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::exit::Exit;
use super::layout::{Line, Severity, Tone};
use super::print::{self, Format};
use crate::config::Settings;
use crate::config::TableName;
use crate::diagnosis::{self, alerts, events};
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::error::{Error, Result};
use crate::outbox::{
    self, AlertFacts, BacklogSample, BlockedKey, BlockedKeys, DEPTH_MAX, KEYS_MAX, Outbox, RefusalGroup,
    Refusals, ServerInfo, SnapshotHolder, Status, StatusCount, Unfinished, with_new_causes,
};
use crate::publisher::{self, Alarms, BrokerInfo, CLOSE_MAX, ConnectedNode, Session};
use crate::shell;
use crate::source::{Counting, Survey, grouped};
use crate::text;

/// The known statuses, in the order in which they are printed. Any other status in the table is printed after them.
const STATUSES: [&str; 6] = ["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"];

/// The names in the first column are padded to this width.
const NAME_WIDTH: usize = 9;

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
    /// The result of probing for alarms. It is an error if the broker blocks publishers.
    alarms: Result<Alarms>,
}

struct DatabaseView {
    server: ServerInfo,
    /// The number of events in each status, or `None` for a status that was not counted.
    counts: Vec<(String, Option<u64>)>,
    sample: BacklogSample,
    /// A note that says when the next event's back-off ends. It is empty if no event backs off.
    backoff_note: Remedy,
    refusals: Result<Refusals>,
    blocked: Result<BlockedKeys>,
    snapshots: Result<Vec<SnapshotHolder>>,
    findings: Result<Vec<Finding>>,
    sources: Result<Vec<Survey>>,
    /// The warning that events have been due for a few polls. It is not printed if an alert says more.
    unattended: Option<Finding>,
    /// The alerts about the events, the late rows of sources, and the relays.
    alerts: Result<Vec<Finding>>,
}

struct Counts {
    /// The number of events in each status, or `None` for a status that was not counted.
    by_status: Vec<(String, Option<u64>)>,
    /// The warning that a count has failed.
    warning: Option<Finding>,
}

/// Prints the status. The exit code comes from the first outage found, in this order: database, broker, sources.
pub(crate) fn status(config: Settings, format: Format, history: History) -> Exit {
    let min_age = humantime::format_duration(config.min_age).to_string();
    let status = read_overview(&config, history);
    match format {
        Format::Text => print::lines(status.lines(&min_age)),
        Format::Json => print::line(status.json()),
    }
    status.first_outage().map_or(Exit::Done, |error| error.kind().into())
}

fn read_overview(config: &Settings, history: History) -> Overview {
    let broker = Session::with(config).map(|mut session| {
        let connected_to = session.connected_to.clone();
        let seen = BrokerView {
            info: session.broker(),
            node: session.node(),
            connected_to,
            alarms: session.probe(),
        };
        session.close(CLOSE_MAX);
        seen
    });
    let database = read_database(config, broker.as_ref().ok(), history);
    Overview {
        table: config.database.table.clone(),
        database_address: outbox::describe(&config.database),
        database,
        broker_address: publisher::describe_url(config.amqp_url.expose()),
        broker,
    }
}

fn read_database(config: &Settings, broker: Option<&BrokerView>, history: History) -> Result<DatabaseView> {
    let mut outbox = Outbox::with(config);
    let server = outbox.server()?;
    let mut findings = outbox.findings();
    // Stop if a finding is an error. For example, the counts would be wrong if row-level security hid rows from this
    // role.
    if let Some(error) = findings.iter().flatten().find_map(Finding::to_error) {
        return Err(error);
    }

    let counts = count(&mut outbox, history);
    let sample = outbox::sample_backlog(&mut outbox)?;
    let refusals = outbox::refusals(&mut outbox);
    let blocked = outbox.blocked_keys();
    if let Ok(findings) = &mut findings {
        findings.extend(counts.warning);
        if history == History::Counted {
            findings.extend(events::outlived_retention(&mut outbox, config));
        }
    }

    let could_send = broker.is_some_and(|broker| broker.alarms.is_ok()) && !server.read_only;
    let unattended = if could_send { events::unattended(&sample.backlog, config) } else { None };
    let snapshots = outbox.snapshot_holders(outbox::SNAPSHOT_AGE, outbox::SNAPSHOT_TRANSACTIONS);

    let late_after = alerts::usually_late_after(config);
    let sources = diagnosis::sources::survey(&mut outbox, Counting::PendingAndLate(late_after));
    let read_facts = match history {
        History::Counted => AlertFacts::read_with_history,
        History::Skipped => AlertFacts::read,
    };
    let alerts = read_facts(&mut outbox).and_then(|facts| {
        let late = |survey| alerts::of_late_rows(survey, late_after, &config.database.table);
        let mut all = alerts::of_events(&facts.corrected_by(&sample), late_after, config);
        all.extend(sources.iter().flatten().filter_map(late));
        if !could_send {
            alerts::blame_the_outage(&mut all, &config.database.table);
        }
        all.extend(diagnosis::relay_alerts(
            &mut outbox,
            broker.map(|broker| &broker.connected_to),
            late_after,
        )?);
        Ok(all)
    });

    let backoff_note = events::backoff_note(&mut outbox, &sample.backlog);
    Ok(DatabaseView {
        server,
        counts: counts.by_status,
        sample,
        backoff_note,
        refusals,
        blocked,
        snapshots,
        findings,
        sources,
        unattended,
        alerts,
    })
}

/// Counts the events by status. If the history is not counted, or is too long to be counted in time, the counts of the
/// WAITING, FAILED and DEAD events come from their indexes.
fn count(outbox: &mut Outbox, history: History) -> Counts {
    let mut history_error = None;
    if history == History::Counted {
        match outbox.counts() {
            Ok(counts) => return Counts { by_status: ordered(&counts), warning: None },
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
    Counts { by_status: counts.into(), warning }
}

/// Returns the lines of one section of the status, or the error that kept it from being read.
fn part_lines<T>(name: &str, part: &Result<T>, lines: impl Fn(&T) -> Vec<Line>) -> Vec<Line> {
    match part {
        Ok(part) => lines(part),
        Err(error) => {
            let line = Line::new(format_args!("{name} ")).toned(Tone::Warning, "could not be read:");
            vec![line.text(" ").error(error).after_gap().severity(Severity::Warning)]
        }
    }
}

/// Returns a section that has a line for each item, as [`part_lines`] does.
fn item_lines<T>(name: &str, part: &Result<Vec<T>>, line: impl Fn(&T) -> Line) -> Vec<Line> {
    part_lines(name, part, |items| items.iter().map(&line).collect())
}

fn warning_line(finding: &Finding) -> Line {
    let line = Line::default().toned(Tone::Warning, "warning:").text(" ").finding(finding);
    line.after_gap().severity(Severity::Warning)
}

fn alert_line(alert: &Finding) -> Line {
    let line = Line::default().toned(Tone::Bad, "alert:").text(" ").finding(alert);
    line.after_gap().severity(Severity::Alert)
}

/// Returns the beginning of a line whose name stands in the first column.
fn named(name: &str) -> Line {
    Line::default().label(Tone::Plain, name, NAME_WIDTH)
}

fn unusable(server: &str, error: &Error) -> Line {
    named(server).toned(Tone::Bad, "UNUSABLE:").text(" ").error(error).severity(Severity::Error)
}

impl DatabaseView {
    /// Returns the texts of all warnings, or `None` if the findings about the table could not be read.
    fn warnings(&self) -> Option<Vec<String>> {
        Some(self.findings.as_ref().ok()?.iter().chain(&self.unattended).map(Finding::to_string).collect())
    }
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

    fn lines(&self, min_age: &str) -> Vec<Line> {
        let mut lines = vec![named("table").text(&self.table), self.database_line(), self.broker_line()];
        let Ok(seen) = &self.database else { return lines };

        lines.push(Line::default());
        lines.extend(self.count_lines(&seen.counts));
        lines.extend(backlog_lines(&seen.sample, min_age, &seen.backoff_note));
        lines.extend(part_lines("sources", &seen.sources, |all| all.iter().flat_map(source_lines).collect()));
        lines.extend(part_lines("dead and refused events", &seen.refusals, |refusals| {
            refusal_lines(refusals, &self.table)
        }));
        lines.extend(part_lines("blocked keys", &seen.blocked, blocked_key_lines));
        lines.extend(item_lines("old snapshots", &seen.snapshots, |holder| warning_line(&holder.finding())));
        lines.extend(item_lines("table", &seen.findings, warning_line));
        if !seen.alerts.iter().flatten().any(|alert| alert.item == alerts::DUE) {
            lines.extend(seen.unattended.as_ref().map(warning_line));
        }
        lines.extend(item_lines("alerts", &seen.alerts, alert_line));
        lines
    }

    fn database_line(&self) -> Line {
        let ServerInfo { version, read_only } = match &self.database {
            Ok(seen) => &seen.server,
            Err(error) => return unusable("database", error),
        };
        let line = named("database").text(format_args!("{} ", self.database_address));
        let line = line.toned(Tone::Good, "ok").text(format_args!(", PostgreSQL {version}"));
        if *read_only {
            return line.text(", ").toned(Tone::Bad, "takes no writes").severity(Severity::Error);
        }
        line
    }

    fn broker_line(&self) -> Line {
        let BrokerView { info, node, alarms, .. } = match &self.broker {
            Ok(seen) => seen,
            Err(error) => return unusable("broker", error),
        };
        let line = named("broker").text(format_args!("{} ", self.broker_address));
        let line = match alarms {
            Ok(Alarms::None) => line.toned(Tone::Good, "reachable").text(", takes messages"),
            Ok(Alarms::NotKnown) => line.toned(Tone::Good, "reachable").text(", alarms not known"),
            Err(error) => line.toned(Tone::Bad, error.what()).remedy(error.steps()).severity(Severity::Error),
        };
        let node = node.as_ref().map_or(String::new(), |node| format!(", on node {node}"));
        line.text(format_args!(", {} {}{node}", info.product, info.version))
    }

    fn count_lines(&self, counts: &[(String, Option<u64>)]) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut below = Vec::new();
        for (status, count) in counts {
            let tone =
                if count.is_some_and(|count| count > 0) { Tone::of_status(status) } else { Tone::Plain };
            let line = Line::default().label(tone, &print::one_line(status), NAME_WIDTH);
            let Some(count) = count else {
                lines.push(line.text("not counted"));
                continue;
            };

            let mut line = line.text(format_args!("{count:>10}"));
            if !STATUSES.contains(&status.as_str()) {
                line = line.text("  never sent: outboxd does not know this status");
            } else if matches!(status.as_str(), "DEAD" | "FAILED") && *count > 0 {
                let list = shell::outboxd("list", &self.table).flag("--status", status.to_lowercase());
                let see = Remedy::step("see:", list);
                // In a terminal, the command's own row would tear the column of counts apart.
                match print::terminal() {
                    Some(_) => below.push(Line::default().advice(&see)),
                    None => line = line.text("  ").advice(&see),
                }
            }
            lines.push(line);
        }
        lines.extend(below);
        lines
    }

    fn json(&self) -> Value {
        let failed = |error: &Error| json!({ "state": "unusable", "error": error.to_string() });
        let database = match &self.database {
            Ok(seen) => json!({
                "state": if seen.server.read_only { "read_only" } else { "ok" },
                "version": seen.server.version,
            }),
            Err(error) => failed(error),
        };
        let broker = match &self.broker {
            Ok(BrokerView { info, node, alarms, .. }) => {
                let (state, alarms) = match alarms {
                    Ok(Alarms::None) => ("reachable", "none".into()),
                    Ok(Alarms::NotKnown) => ("reachable", "not known".into()),
                    Err(error) => ("blocked", error.to_string()),
                };
                let BrokerInfo { product, version } = info;
                json!({
                    "state": state,
                    "alarms": alarms,
                    "product": product,
                    "version": version,
                    "node": node,
                })
            }
            Err(error) => failed(error),
        };

        let seen = self.database.as_ref().ok();
        let counts: Option<Map<_, _>> = seen
            .map(|seen| seen.counts.iter().map(|(status, count)| (status.clone(), json!(count))).collect());
        let refusals = seen.and_then(|seen| seen.refusals.as_ref().ok());
        let backlog = seen.map(|seen| &seen.sample.backlog);
        let oldest_due = backlog.and_then(|backlog| backlog.oldest_due);
        json!({
            "table": self.table.to_string(),
            "database": database,
            "broker": broker,
            "counts": counts,
            "due": backlog.map(|backlog| backlog.due),
            "younger_than_min_age": backlog.map(|backlog| backlog.young),
            "backing_off": backlog.map(|backlog| backlog.backing_off),
            "scheduled": backlog.map(|backlog| backlog.scheduled),
            "held_back": backlog.map(|backlog| backlog.held_back),
            "oldest_due_age_seconds": oldest_due.map(|age| age.as_secs_f64()),
            "backlog_more": seen.map(|seen| seen.sample.more),
            "refusals": refusals.map(|refusals| refusals_json(refusals, &self.table)),
            "sources": seen.and_then(|seen| list(&seen.sources, source_json)),
            "blocked_keys": seen.and_then(|seen| seen.blocked.as_ref().ok()).map(blocked_keys_json),
            "old_snapshots": seen.and_then(|seen| list(&seen.snapshots, snapshot_json)),
            "warnings": seen.and_then(DatabaseView::warnings),
        })
    }
}

/// Converts one section of the status to a JSON array. Returns `None` if the section could not be read.
fn list<T>(part: &Result<Vec<T>>, each: fn(&T) -> Value) -> Option<Value> {
    Some(part.as_ref().ok()?.iter().map(each).collect())
}

/// Returns a count, followed by `+` if it is a lower bound.
fn bounded(count: u64, more: bool) -> String {
    format!("{count}{}", if more { "+" } else { "" })
}

fn backlog_lines(
    BacklogSample { backlog, more }: &BacklogSample,
    min_age: &str,
    backoff_note: &Remedy,
) -> Vec<Line> {
    let oldest = |age| format!(", the oldest for {}{}", text::at_least(*more), text::age(age));
    let oldest = backlog.oldest_due.map(oldest).unwrap_or_default();
    let count = |name, count| named(name).text(format_args!("{:>10}", bounded(count, *more)));
    let mut lines = vec![
        count("due now", backlog.due).text(oldest).after_gap(),
        count("too young", backlog.young).text(format_args!(" (min_age {min_age})")),
        count("back-off", backlog.backing_off),
        count("scheduled", backlog.scheduled),
        count("held back", backlog.held_back),
    ];
    if !backoff_note.is_empty() {
        lines.push(Line::new("events back off").advice(backoff_note).after_gap());
    }
    lines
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

fn snapshot_json(holder: &SnapshotHolder) -> Value {
    let snapshot = &holder.snapshot;
    json!({
        "kind": snapshot.kind,
        "name": snapshot.name,
        "application": snapshot.application,
        "age_seconds": snapshot.age.map(|age| age.as_secs_f64()),
        "transactions": snapshot.transactions,
        "state": snapshot.state,
        "certain": holder.is_certain,
    })
}

fn source_lines(Survey { name, pending, oldest, findings, .. }: &Survey) -> Vec<Line> {
    let oldest = oldest.map(|age| format!(", the oldest is {} old", text::age(age))).unwrap_or_default();
    let pending = pending.map_or("pending rows not known".into(), |count| format!("{count} pending"));
    let mut lines = vec![named("source").text(format_args!("{name}: {pending}{oldest}")).after_gap()];
    for finding in grouped(findings) {
        let line = if finding.is_error() {
            Line::in_pipe("  ").toned(Tone::Bad, "OUTAGE:").severity(Severity::Error)
        } else {
            Line::in_pipe("  ").toned(Tone::Warning, "warning:").severity(Severity::Warning)
        };
        lines.push(line.text(" ").finding(&finding));
    }
    lines
}

fn source_json(Survey { name, pending, oldest, late, findings }: &Survey) -> Value {
    let (outages, warnings): (Vec<_>, Vec<_>) = grouped(findings).into_iter().partition(Finding::is_error);
    json!({
        "table": name,
        "pending": pending,
        "oldest_pending_age_seconds": oldest.map(|age| age.as_secs_f64()),
        "late": late,
        "outages": outages.iter().map(Finding::to_string).collect::<Vec<_>>(),
        "warnings": warnings.iter().map(Finding::to_string).collect::<Vec<_>>(),
    })
}

fn refusal_lines(Refusals { groups, others, more }: &Refusals, table: &TableName) -> Vec<Line> {
    let mut lines = Vec::new();
    if !groups.is_empty() {
        lines.push(Line::heading("dead and refused events, by type and cause"));
    }
    for group in groups {
        let status = group.status().name();
        let count = Line::new(format_args!("  {} ", bounded(group.count, *more)));
        let line =
            count.toned(Tone::of_status(status), status).text(format_args!(" {}:", group.event_type()));
        lines.push(line.preferred_break().text(group.reason()));
        lines.push(Line::new("    ").advice(&Remedy::step("", group.retry_command(table))));
        lines.extend(group.deadline_note().map(|note| Line::new(format_args!("    {note}"))));
    }
    if *others > 0 {
        let list = shell::outboxd("list --status failed,dead", table);
        let count = Line::new(format_args!("  {} in smaller groups, ", bounded(*others, *more)));
        lines.push(count.advice(&Remedy::step("see:", list)));
    }
    lines
}

fn refusals_json(Refusals { groups, others, more }: &Refusals, table: &TableName) -> Value {
    let group_json = |group: &RefusalGroup| {
        json!({
            "status": group.status().name(),
            "event_type": group.event_type(),
            "last_error": group.last_error,
            "count": group.count,
            "past_deadline": group.past_deadline,
            "retry": group.retry_command(table).to_string(),
        })
    };
    let groups: Vec<_> = groups.iter().map(group_json).collect();
    json!({ "groups": groups, "others": others, "more": more })
}

fn blocked_key_lines(BlockedKeys { count, more, heads }: &BlockedKeys) -> Vec<Line> {
    let mut lines = Vec::new();
    let heading = Line::heading("blocked keys");
    if *count > 0 {
        lines.push(
            heading.text(format_args!(" {}, each with the event that holds it back", bounded(*count, *more))),
        );
        lines.extend(with_new_causes(heads).map(|(head, is_new_cause)| blocked_key_line(head, is_new_cause)));
    } else if *more {
        let scope = format!(" none among the first {KEYS_MAX} keys; the other keys were not checked");
        lines.push(heading.text(scope));
    }

    let unlisted = count.saturating_sub(heads.len() as u64);
    if unlisted > 0 {
        let unlisted = bounded(unlisted, *more);
        lines.push(Line::new(format_args!(
            "  and {unlisted} more; only the first {} are listed",
            heads.len()
        )));
    }
    lines
}

fn blocked_keys_json(keys: &BlockedKeys) -> Value {
    let heads: Vec<_> = keys.heads.iter().map(blocked_key_json).collect();
    json!({ "count": keys.count, "more": keys.more, "heads": heads })
}

/// Returns a line such as `  order-7: event 12 (01J..., order.paid) DEAD for 3h, 2 waiting: NO_ROUTE (312): ...`
fn blocked_key_line(head: &BlockedKey, with_reason: bool) -> Line {
    let age = head.time_in_status().map(|age| format!(" for {}", text::age(age))).unwrap_or_default();
    let due = head.due_at.as_ref().map(|at| format!(", due at {at}")).unwrap_or_default();
    let BlockedKey { key, id, event_id, event_type, status, .. } = head;
    let depth = if head.depth > DEPTH_MAX { format!("{DEPTH_MAX}+") } else { head.depth.to_string() };
    let event = format!("event {id} ({event_id}, {event_type})");
    let reason = if with_reason { format!(": {}", blocking_reason(head)) } else { String::new() };
    let line = Line::new(format_args!("  {key}: {event}")).preferred_break();
    line.toned(Tone::of_status(status), status).text(format_args!("{age}{due}, {depth} waiting{reason}"))
}

fn blocking_reason(head: &BlockedKey) -> &str {
    match &head.last_error {
        Some(error) => error,
        None if head.status == "WAITING" => "scheduled",
        None => "no reason given",
    }
}

fn blocked_key_json(head: &BlockedKey) -> Value {
    json!({
        "ordering_key": head.key,
        "id": head.id,
        "event_id": head.event_id,
        "event_type": head.event_type,
        "status": head.status,
        "reason": blocking_reason(head),
        "due_at": head.due_at,
        "age_seconds": head.age.map(|age| age.as_secs_f64()),
        "depth": head.depth.min(DEPTH_MAX),
        "deeper": head.depth > DEPTH_MAX,
    })
}
