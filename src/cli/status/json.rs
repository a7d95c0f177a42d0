//! Describes the status as JSON. This file does no I/O.

use serde_json::{Map, Value, json};

use super::{BrokerView, DatabaseView, Overview, blocking_reason};
use crate::config::TableName;
use crate::diagnosis::queues::Queue;
use crate::error::finding::Finding;
use crate::error::{Error, Result};
use crate::outbox::inspect::SeenRelay;
use crate::outbox::operate::DEPTH_MAX;
use crate::outbox::operate::refusals::{RefusalGroup, Refusals};
use crate::outbox::{BlockedKey, BlockedKeys, OldSnapshot};
use crate::publisher::{Alarms, BrokerInfo};
use crate::source::{Survey, grouped};

impl Overview {
    pub(super) fn json(&self) -> Value {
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
        let backlog = seen.map(|seen| &seen.backlog);
        let oldest_due = backlog.and_then(|backlog| backlog.oldest_due);
        json!({
            "table": self.table.to_string(),
            "database": database,
            "broker": broker,
            "relays": seen.map(|seen| Value::from_iter(seen.relays.iter().map(relay_json))),
            "queues": self.broker.as_ref().ok().map(|broker| Value::from_iter(broker.queues.iter().map(queue_json))),
            "counts": counts,
            "due": backlog.map(|backlog| backlog.due),
            "younger_than_min_age": backlog.map(|backlog| backlog.young),
            "backing_off": backlog.map(|backlog| backlog.backing_off),
            "scheduled": backlog.map(|backlog| backlog.scheduled),
            "held_back": backlog.map(|backlog| backlog.held_back),
            "oldest_due_age_seconds": oldest_due.map(|age| age.as_secs_f64()),
            "backlog_more": seen.map(|seen| seen.backlog.more),
            "refusals": refusals.map(|refusals| refusals_json(refusals, &self.table)),
            "sources": seen.and_then(|seen| list(&seen.sources, source_json)),
            "blocked_keys": seen.and_then(|seen| seen.blocked.as_ref().ok()).map(blocked_keys_json),
            "old_snapshots": seen.and_then(|seen| list(&seen.snapshots, snapshot_json)),
            "warnings": seen.and_then(DatabaseView::warnings),
        })
    }
}

impl DatabaseView {
    /// Returns the texts of all warnings, or `None` if the findings about the table could not be read.
    fn warnings(&self) -> Option<Vec<String>> {
        let of_table = self.findings.as_ref().ok()?;
        Some(
            of_table.iter().chain(&self.full_queue).chain(&self.unattended).map(Finding::to_string).collect(),
        )
    }
}

/// Converts one section of the status to a JSON array. Returns `None` if the section could not be read.
fn list<T>(part: &Result<Vec<T>>, each: fn(&T) -> Value) -> Option<Value> {
    Some(part.as_ref().ok()?.iter().map(each).collect())
}

fn relay_json(relay: &SeenRelay) -> Value {
    json!({
        "state": if relay.works { "working" } else { "standing_by" },
        "age_seconds": relay.age.as_secs(),
        "address": relay.address,
        "sessions": relay.sessions,
    })
}

fn queue_json(Queue { name, counts, .. }: &Queue) -> Value {
    let known = counts.as_ref().ok();
    json!({
        "name": name,
        "messages": known.map(|counts| counts.ready),
        "consumers": known.map(|counts| counts.consumers),
        "error": counts.as_ref().err().map(Finding::to_string),
    })
}

fn snapshot_json(snapshot: &OldSnapshot) -> Value {
    json!({
        "kind": snapshot.kind,
        "name": snapshot.name,
        "application": snapshot.application,
        "age_seconds": snapshot.age.map(|age| age.as_secs_f64()),
        "transactions": snapshot.transactions,
        "state": snapshot.state,
        "certain": snapshot.is_certain,
    })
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

fn refusals_json(Refusals { groups, others, more, .. }: &Refusals, table: &TableName) -> Value {
    let group_json = |group: &RefusalGroup| {
        json!({
            "status": group.status().name(),
            "event_type": group.event_type(),
            "last_error": group.last_error,
            "count": group.count,
            "past_deadline": group.past_deadline,
            "erased": group.erased,
            "retry": group.can_be_retried().then(|| group.command(table).to_string()),
        })
    };
    let groups: Vec<_> = groups.iter().map(group_json).collect();
    json!({ "groups": groups, "others": others, "more": more })
}

fn blocked_keys_json(keys: &BlockedKeys) -> Value {
    let heads: Vec<_> = keys.heads.iter().map(blocked_key_json).collect();
    json!({ "count": keys.count, "more": keys.more, "heads": heads })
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
