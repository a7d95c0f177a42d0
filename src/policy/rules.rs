//! The decisions before and after an attempt: what ends unsent, what is a suspect, and what frees a key. Pure.

use std::time::Duration;

use crate::config::OnDead;
use crate::config::Settings;
use crate::event::Event;
use crate::event::Reason;
use crate::event::Row;
use crate::event::last_error;

use super::Settlement;

/// The settlement of an event that must not be sent: it has expired, or `max_failures` was lowered to its count.
pub(crate) fn end_unsent(event: &Row, config: &Settings) -> Option<Settlement> {
    let expired = |limit| {
        let why = format!("{limit} passed before it was sent");
        Some(Settlement::Expired { reason: last_error::keeping_doubt(event.last_error.as_deref(), why) })
    };
    if event.expires_in == Some(Duration::ZERO) {
        return expired("expired_at");
    }
    if event.over_max_age {
        return expired("max_age");
    }
    if event.failed && event.fail_count >= config.max_failures {
        let reason = format!("refused {} times, max_failures is {}", event.fail_count, config.max_failures);
        // The reason of its last refusal says more than ours.
        let reason = event.last_error.clone().unwrap_or(reason);
        return Some(Settlement::Dead { fail_count: event.fail_count, reason });
    }
    None
}

/// Whether the next event of the same key may be sent after this one.
pub fn frees_key(settlement: &Settlement) -> bool {
    matches!(settlement, Settlement::Published(_) | Settlement::Expired { .. })
}

/// Whether the next event of the same key may be sent once the settlement is committed.
pub fn frees_key_when_written(settlement: &Settlement, on_dead: OnDead) -> bool {
    // Not before, because a DEAD event whose settlement is lost is tried again.
    frees_key(settlement) || (on_dead == OnDead::Skip && matches!(settlement, Settlement::Dead { .. }))
}

/// Why an event is sent apart from the others, as a suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspicion {
    /// Its confirm did not come in time. Its destination may confirm nothing, and would fill the ordinary windows.
    NoConfirm,
    /// It was in flight on three or more lost connections in a row, and may be what ends them.
    EndsConnection,
}

/// Whether the event's earlier attempts make it a suspect, and why.
pub(crate) fn suspicion(event: &Event) -> Option<Suspicion> {
    let last_error = event.last_error.as_deref();
    match last_error::unconfirmed_in_a_row(last_error) {
        0 => None,
        _ if last_error::timed_out(last_error) => Some(Suspicion::NoConfirm),
        // An outage often ends the next connection too, so until then its events are sent again at full speed.
        1 | 2 => None,
        _ => Some(Suspicion::EndsConnection),
    }
}

/// The settlement of a confirmed event that the table refuses to mark PUBLISHED. It has no back-off, which would hold
/// its key back.
pub fn unwritten(why: &str) -> Settlement {
    Settlement::Unconfirmed { backoff: None, reason: last_error::unwritten(why) }
}

impl Reason {
    /// The reason that a settlement's text names; none if no attempt failed.
    pub fn of(settlement: &Settlement) -> Option<Self> {
        match settlement {
            Settlement::Failed { reason, .. } | Settlement::Dead { reason, .. } => {
                // An event that a lowered `max_failures` ends keeps its old text, which may be no refusal.
                Some(last_error::reason(reason)).map(|it| if it.leaves_doubt() { Self::Other } else { it })
            }
            // Whatever its text: it was sent, and nothing was refused.
            Settlement::Unconfirmed { reason, .. } => {
                let connection = last_error::reason(reason) == Self::Connection;
                Some(if connection { Self::Connection } else { Self::NoConfirm })
            }
            Settlement::Published(_) | Settlement::Expired { .. } | Settlement::Released => None,
        }
    }
}
