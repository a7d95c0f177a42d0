//! Blocked keys, as `status` prints them.

use serde_json::{Value, json};

use crate::cli::print;
use crate::outbox::{BlockedKey, BlockedKeys, DEPTH_MAX, KEYS_MAX};
use crate::text;

pub(super) fn print(BlockedKeys { count, more, heads }: &BlockedKeys) {
    if *count > 0 {
        let more = if *more { "+" } else { "" };
        print::line(format_args!("\nblocked keys {count}{more}, each with the event that holds it back"));
        heads.iter().for_each(|head| print::line(sentence(head)));
    } else if *more {
        print::line(format_args!(
            "\nblocked keys none among the first {KEYS_MAX} that were looked at; there may be more"
        ));
    }
}

pub(super) fn json(keys: &BlockedKeys) -> Value {
    json!({ "count": keys.count, "more": keys.more, "heads": Vec::from_iter(keys.heads.iter().map(head)) })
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
