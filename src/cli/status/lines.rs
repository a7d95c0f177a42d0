//! Describes the status for people. This file does no I/O.

use std::collections::HashSet;

use super::{BrokerView, COUNTED_ROWS_MAX, Overview, STATUSES, blocking_reason};
use crate::cli::layout::{Line, Severity, Tone};
use crate::cli::print;
use crate::config::TableName;
use crate::diagnosis::queues::{self, Queue};
use crate::diagnosis::{alerts, peers};
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::error::{Error, Result};
use crate::outbox::inspect::SeenRelay;
use crate::outbox::operate::refusals::{RefusalGroup, Refusals};
use crate::outbox::operate::{DEPTH_MAX, KEYS_MAX, with_new_causes};
use crate::outbox::{Backlog, BlockedKey, BlockedKeys, ServerInfo};
use crate::publisher::Alarms;
use crate::source::{Survey, grouped};
use crate::{shell, text};

/// The names in the first column are padded to this width.
const NAME_WIDTH: usize = 9;

impl Overview {
    pub(super) fn lines(&self, min_age: &str) -> Vec<Line> {
        let mut lines = vec![named("table").text(&self.table), self.database_line(), self.broker_line()];
        if let Ok(seen) = &self.database {
            lines.extend(relay_lines(&seen.relays, self.broker.as_ref().is_ok_and(|it| it.alarms.is_ok())));
        }
        if let Ok(broker) = &self.broker {
            lines.extend(broker.queues.iter().map(|queue| queue_line(queue, self.database.is_ok())));
        }
        let Ok(seen) = &self.database else { return lines };

        lines.push(Line::default());
        lines.extend(self.count_lines(&seen.counts));
        if seen.is_large {
            let why =
                format!("the table has over {COUNTED_ROWS_MAX} rows; to count the finished events too, run");
            lines.push(
                Line::default().advice(&Remedy::step(why, shell::outboxd("status --json", &self.table))),
            );
        }
        lines.extend(backlog_lines(&seen.backlog, min_age, &seen.backoff_note));
        lines.extend(part_lines("sources", &seen.sources, |all| all.iter().flat_map(source_lines).collect()));
        lines.extend(part_lines("dead and refused events", &seen.refusals, |refusals| {
            refusal_lines(refusals, &self.table)
        }));
        lines.extend(part_lines("blocked keys", &seen.blocked, blocked_key_lines));
        lines.extend(item_lines("old snapshots", &seen.snapshots, |holder| warning_line(&holder.finding())));
        lines.extend(item_lines("table", &seen.findings, warning_line));
        // These two warnings say why events wait now, so they must not scroll away behind old failures.
        let urgent = |warning| warning_line(warning).severity(Severity::Alert);
        lines.extend(seen.full_queue.as_ref().map(urgent));
        if !seen.alerts.iter().any(|alert| alert.item == alerts::DUE) {
            lines.extend(seen.unattended.as_ref().map(urgent));
        }
        lines.extend(seen.alerts.iter().map(alert_line));
        lines.extend(part_lines("some alerts", &seen.alerts_read, |()| Vec::new()));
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
}

/// The database shows only that a relay runs, so no relay is called working beside a broker that takes no messages.
fn relay_lines(relays: &[SeenRelay], is_broker_usable: bool) -> Vec<Line> {
    if relays.is_empty() {
        return vec![named("relay").text(format_args!("none is seen; {}", peers::UNSEEN))];
    }
    let line = |relay: &SeenRelay| {
        let (tone, state) = match (relay.works, is_broker_usable) {
            (true, true) => (Tone::Good, "working"),
            (true, false) => (Tone::Plain, "running"),
            (false, _) => (Tone::Warning, "standing by"),
        };
        let address = relay.address.as_ref().map(|address| format!(", from {address}")).unwrap_or_default();
        named("relay").toned(tone, state).text(format_args!(" for {}{address}", text::age(relay.age)))
    };
    relays.iter().map(line).collect()
}

/// The queue's alert says why its counts are not known. The line says that itself if no alerts follow.
fn queue_line(Queue { name, counts, .. }: &Queue, alerts_follow: bool) -> Line {
    let line = named("queue").text(format_args!("{name}: "));
    match counts {
        Ok(counts) => line.text(queues::in_words(*counts)),
        Err(_) if alerts_follow => line.toned(Tone::Bad, "not counted"),
        Err(why) => line.toned(Tone::Bad, "not counted").text(format_args!(", because {}", why.text)),
    }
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
    let is_symptom = [alerts::DEAD, alerts::REFUSED, alerts::HELD_BACK].contains(&alert.item);
    line.after_gap().severity(if is_symptom { Severity::Symptom } else { Severity::Alert })
}

/// Returns the beginning of a line whose name stands in the first column.
fn named(name: &str) -> Line {
    Line::default().label(Tone::Plain, name, NAME_WIDTH)
}

fn unusable(server: &str, error: &Error) -> Line {
    named(server).toned(Tone::Bad, "UNUSABLE:").text(" ").error(error).severity(Severity::Error)
}

/// Returns a count, followed by `+` if it is a lower bound.
fn bounded(count: u64, more: bool) -> String {
    format!("{count}{}", if more { "+" } else { "" })
}

fn backlog_lines(backlog: &Backlog, min_age: &str, backoff_note: &Remedy) -> Vec<Line> {
    let oldest = |age| format!(", the oldest for {}{}", text::at_least(backlog.more), text::age(age));
    let oldest = backlog.oldest_due.map(oldest).unwrap_or_default();
    let count = |name, count| named(name).text(format_args!("{:>10}", bounded(count, backlog.more)));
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

fn refusal_lines(Refusals { groups, others, more, .. }: &Refusals, table: &TableName) -> Vec<Line> {
    let mut parts = Vec::new();
    let mut further = Vec::new();
    let mut causes = HashSet::new();
    for group in groups {
        let is_repeated = !causes.insert(&group.filter.cause);
        let place = if is_repeated && print::terminal().is_some() { &mut further } else { &mut parts };
        place.push(group_lines(group, *more, table));
    }
    parts.extend(further);
    if *others > 0 {
        let list = shell::outboxd("list --status failed,dead", table);
        let count = Line::new(format_args!("  {} in smaller groups, ", bounded(*others, *more)));
        parts.push(vec![count.advice(&Remedy::step("see:", list))]);
    }
    // A terminal may keep only the last few groups on its screen, so the largest group of each cause comes last there.
    if print::terminal().is_some() {
        parts.reverse();
    }

    let heading = (!groups.is_empty()).then(|| Line::heading("dead and refused events, by type and cause"));
    heading.into_iter().chain(parts.concat()).map(|line| line.severity(Severity::Cause)).collect()
}

fn group_lines(group: &RefusalGroup, more: bool, table: &TableName) -> Vec<Line> {
    let status = group.status().name();
    let count = Line::new(format_args!("  {} ", bounded(group.count, more)));
    let line = count.toned(Tone::of_status(status), status).text(format_args!(" {}:", group.event_type()));
    let mut lines = vec![
        line.preferred_break().text(group.reason()),
        Line::new("    ").advice(&Remedy::step("", group.command(table))),
    ];
    lines.extend(group.notes().iter().map(|note| Line::new(format_args!("    {note}"))));
    lines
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
