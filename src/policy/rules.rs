//! Makes three decisions: which events expire or become DEAD without being sent, which events are resent on a separate
//! channel because they may have broken a connection, and when the next event of an ordering key may be sent. This file
//! does no I/O.

use std::time::Duration;

use crate::config::OnDead;
use crate::config::Settings;
use crate::event::Event;
use crate::event::Reason;
use crate::event::Row;
use crate::event::last_error;

use super::Settlement;

/// A message is suspected of ending connections once it was in flight on this many lost connections in a row. One
/// broker outage often ends two connections in a row, so two are no reason to suspect the message.
pub(crate) const SUSPECT_AFTER: u32 = 3;

/// Returns the settlement for an event that must not be sent, because it has expired or because `max_failures` was
/// lowered to its `fail_count`. Returns `None` if the event may be sent.
pub(crate) fn end_unsent(event: &Row, config: &Settings) -> Option<Settlement> {
    if event.expires_in == Some(Duration::ZERO) {
        return Some(expired(event, "expired_at"));
    }
    if event.over_max_age {
        return Some(expired(event, "max_age"));
    }
    if event.failed && event.fail_count >= config.max_failures {
        let reason = format!("refused {} times, max_failures is {}", event.fail_count, config.max_failures);
        // Prefer the stored error of the last failed attempt, which tells an operator more than the text above.
        let reason = event.last_error.clone().unwrap_or(reason);
        return Some(Settlement::Dead { fail_count: event.fail_count, reason });
    }
    None
}

/// Returns the settlement for an event whose `limit`, a column or a setting, has passed.
pub(super) fn expired(event: &Row, limit: &str) -> Settlement {
    let why = last_error::expired(limit);
    Settlement::Expired { reason: last_error::keeping_in_doubt_mark(event.last_error.as_deref(), why) }
}

/// Returns whether the next event with this ordering key may be sent at once, before this settlement is committed.
pub(crate) fn frees_key(settlement: &Settlement) -> bool {
    matches!(settlement, Settlement::Published(_) | Settlement::Expired { .. })
}

/// Returns whether the next event with this ordering key may be sent once this settlement is committed.
pub(crate) fn frees_key_when_written(settlement: &Settlement, on_dead: OnDead) -> bool {
    // With `OnDead::Skip`, the next event of the key may follow a DEAD event, but only after DEAD is committed. If that
    // commit is lost, the event is tried again, and its successor must not have overtaken it.
    frees_key(settlement) || (on_dead == OnDead::Skip && matches!(settlement, Settlement::Dead { .. }))
}

/// Returns whether the event is a suspect: it was in flight on several lost connections in a row, so its message
/// may be the one that breaks them. The publisher resends suspects on a separate channel, apart from other events.
///
/// A timeout is no reason to suspect the message, because it points to the destination (`relay/destinations/`).
pub(crate) fn is_suspect(event: &Event) -> bool {
    let last_error = event.last_error.as_deref();
    last_error::unconfirmed_in_a_row(last_error) >= SUSPECT_AFTER && !last_error::timed_out(last_error)
}

/// Returns the settlement for an event that the broker has confirmed, but whose update to PUBLISHED the table rejects.
/// The settlement records `why` in `last_error`. It has no back-off, because a back-off would hold up later events with
/// the same ordering key.
pub(crate) fn unwritten(why: &str) -> Settlement {
    Settlement::Unconfirmed { backoff: None, reason: last_error::unwritten(why) }
}

impl Reason {
    /// Classifies why the attempt failed, from the error text in the settlement. Returns `None` if the event was
    /// published, has expired or was not sent.
    pub fn of(settlement: &Settlement) -> Option<Self> {
        match settlement {
            Settlement::Failed { reason, .. } | Settlement::Dead { reason, .. } => {
                // An event that becomes DEAD through a lowered `max_failures` keeps its old `last_error`. That text may
                // describe a missing confirm, which is not why the event died.
                let reason = last_error::reason(reason);
                Some(if reason.leaves_doubt() { Self::Other } else { reason })
            }
            // The broker did not reject this message, so either the connection was lost or the confirm did not come.
            // Any other reason that the text seems to name is reported as a missing confirm.
            Settlement::Unconfirmed { reason, .. } => {
                let lost_connection = last_error::reason(reason) == Self::Connection;
                Some(if lost_connection { Self::Connection } else { Self::NoConfirm })
            }
            Settlement::Published(_) | Settlement::Expired { .. } | Settlement::Released => None,
        }
    }
}
