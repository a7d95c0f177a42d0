//! What `status` warns of, for people and for programs: blocked keys, snapshots that hold vacuum back, and more.

use outboxd::error::Result;
use outboxd::outbox::{
    BlockedKey, BlockedKeys, DEPTH_MAX, KEYS_MAX, OldSnapshot, Outbox, SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS,
};
use serde_json::{Value, json};

use super::print;
use crate::finding::Finding;
use crate::text;

/// Each part holds an error if it could not be read.
pub(super) struct Warnings {
    blocked: Result<BlockedKeys>,
    snapshots: Result<Vec<OldSnapshot>>,
    advice: Result<Vec<String>>,
}

pub(super) fn look(outbox: &mut Outbox, findings: Result<Vec<Finding>>) -> Warnings {
    Warnings {
        blocked: outbox.blocked_keys(),
        snapshots: outbox.old_snapshots(SNAPSHOT_AGE, SNAPSHOT_TRANSACTIONS),
        advice: findings.map(|all| all.iter().map(Finding::to_string).collect()),
    }
}

impl Warnings {
    /// Adds a warning of the caller's own.
    pub(super) fn warn(&mut self, warning: &str) {
        if let Ok(advice) = &mut self.advice {
            advice.push(warning.into());
        }
    }

    /// Prints nothing if there is no warning.
    pub(super) fn print(&self) {
        match &self.blocked {
            Ok(keys) if keys.count == 0 && !keys.more => {}
            Ok(keys) if keys.count == 0 => print::line(format_args!(
                "\nblocked keys none among the first {KEYS_MAX} that were looked at; there may be more"
            )),
            Ok(keys) => {
                print::line("");
                let more = if keys.more { "+" } else { "" };
                print::line(format_args!(
                    "blocked keys {}{more}, each with the event that holds it back",
                    keys.count
                ));
                keys.heads.iter().for_each(|head| print::line(sentence(head)));
            }
            Err(error) => print::line(format_args!("\nblocked keys not looked at: {error}")),
        }
        match &self.snapshots {
            Ok(snapshots) => {
                for it in snapshots {
                    print::line(format_args!("\nwarning: {}", warning(it)));
                }
            }
            Err(error) => print::line(format_args!("\nold snapshots not looked at: {error}")),
        }
        match &self.advice {
            Ok(advice) => advice.iter().for_each(|it| print::line(format_args!("\nwarning: {it}"))),
            Err(error) => print::line(format_args!("\ntable not looked at: {error}")),
        }
    }

    /// Three fields, null where it could not be looked at.
    pub(super) fn json(&self) -> Value {
        let blocked = self.blocked.as_ref().ok().map(|keys| {
            json!({
                "count": keys.count,
                "more": keys.more,
                "heads": keys.heads.iter().map(head).collect::<Vec<_>>(),
            })
        });
        let snapshots = self.snapshots.as_ref().ok();
        let snapshots = snapshots.map(|all| all.iter().map(snapshot).collect::<Vec<_>>());
        json!({ "blocked_keys": blocked, "old_snapshots": snapshots, "warnings": self.advice.as_ref().ok() })
    }
}

/// `  order-7: event 12 (01J..., order.paid) DEAD for 3h, 2 wait: NO_ROUTE (312): ...`
fn sentence(head: &BlockedKey) -> String {
    let age = head.age.map(|age| format!(" for {}", text::age(age))).unwrap_or_default();
    let due = head.due_at.as_ref().map(|at| format!(", due at {at}")).unwrap_or_default();
    let BlockedKey { key, id, event_id, event_type, status, .. } = head;
    let depth = if head.depth > DEPTH_MAX { format!("{DEPTH_MAX}+") } else { head.depth.to_string() };
    let event = format!("event {id} ({event_id}, {event_type})");
    print::one_line(&format!("  {key}: {event} {status}{age}{due}, {depth} wait: {}", reason(head)))
}

fn reason(head: &BlockedKey) -> &str {
    head.last_error.as_deref().unwrap_or(if head.status == "WAITING" {
        "scheduled"
    } else {
        "no reason given"
    })
}

fn head(head: &BlockedKey) -> Value {
    json!({
        "ordering_key": head.key,
        "id": head.id,
        "event_id": head.event_id,
        "event_type": head.event_type,
        "status": head.status,
        "reason": reason(head),
        "due_at": head.due_at,
        "age_seconds": head.age.map(|age| age.as_secs_f64()),
        "depth": head.depth.min(DEPTH_MAX),
        "deeper": head.depth > DEPTH_MAX,
    })
}

fn warning(it: &OldSnapshot) -> String {
    print::one_line(&format!("{it}; {}", it.remedy()))
}

fn snapshot(it: &OldSnapshot) -> Value {
    json!({
        "kind": it.kind,
        "name": it.name,
        "application": it.application,
        "age_seconds": it.age.map(|age| age.as_secs_f64()),
        "transactions": it.transactions,
        "state": it.state,
    })
}
