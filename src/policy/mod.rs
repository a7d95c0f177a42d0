//! Decides what is written to an event's row after an attempt to publish it.
//!
//! A back-off here is an upper limit. The relay picks a random delay between half and all of it, so that events which
//! failed together do not become due together.
//!
//! # When a confirm never comes
//!
//! If the connection is lost or `publish_timeout` passes before the confirm, the outcome is unknown: the broker may or
//! may not have the message. The row is then settled as [`Settlement::Unconfirmed`]:
//!
//! - The event spends no attempt. Its status and `fail_count` stay as they are, so missing confirms never make it DEAD.
//! - `last_error` becomes `unconfirmed xN: <reason>; it may have been delivered and is sent again`, where N counts the
//!   unconfirmed attempts in a row. Earlier timeouts do not count once an attempt ends in another way. An alarm of
//!   the broker starts the count again.
//! - After the first and the second such attempt, the event is due again at once. From the third on it backs off,
//!   starting at `backoff_base` and doubling up to `backoff_max`, but for some seconds at least. It does not back off
//!   if the cause may lie elsewhere: if it shared a lost connection with other messages, or its confirm timed out.
//! - Because of that `last_error`, the next send carries the header `x-outboxd-possible-duplicate`.
//! - Later events with the same ordering key wait for this event.
//!
//! After a timeout, the relay probes the event's destination before it sends more there. After three lost connections
//! in a row, the event is a *suspect*: the publisher resends it on a separate channel.

// No other module decides what is written to a row, and this module does no I/O. The settle statement picks the random
// delay, and the probes are in `relay/destinations/`.

mod rules;

use std::time::Duration;

use crate::config::Settings;
use crate::event::last_error::{self, MissingConfirm};
use crate::event::{Outcome, Reason, Row};

pub use crate::confirm::Receipt;
pub(crate) use rules::{SUSPECT_AFTER, end_unsent, frees_key, frees_key_when_written, is_suspect, unwritten};

/// An event backs off once this many attempts in a row have ended without a confirm. The exception is an attempt on a
/// lost connection that carried other messages too, because any of those messages may have caused the loss.
const BACKOFF_AFTER: u32 = 3;

/// The change that the relay writes to an event's row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settlement {
    /// The row becomes PUBLISHED. The receipt proves that the broker confirmed the message.
    Published(Receipt),
    /// The row becomes FAILED, and is due again after a back-off.
    Failed {
        /// The row's new `fail_count`.
        fail_count: u32,
        /// The longest time until the next attempt.
        backoff: Duration,
        /// The text to store in `last_error`.
        reason: String,
    },
    /// The row becomes DEAD, and is not sent again unless an operator retries it.
    Dead {
        /// The row's new `fail_count`.
        fail_count: u32,
        /// The text to store in `last_error`.
        reason: String,
    },
    /// The row becomes EXPIRED, because `expired_at` or `max_age` passed before the event was sent.
    Expired {
        /// The text to store in `last_error`.
        reason: String,
    },
    /// The message was sent, but no confirm came. The row keeps its status and `fail_count`, and `last_error` records
    /// that the message may have been delivered. The event is sent again with the header
    /// `x-outboxd-possible-duplicate`.
    Unconfirmed {
        /// The longest time until the next attempt. With `None`, the event is due again at once.
        backoff: Option<Duration>,
        /// The text to store in `last_error`. It begins with `unconfirmed x` and the number of unconfirmed attempts in
        /// a row.
        reason: String,
    },
    /// The event was not sent, and its row stays unchanged.
    Released,
}

impl Settlement {
    /// Returns the broker's confirm if the event was published.
    pub fn receipt(&self) -> Option<&Receipt> {
        match self {
            Self::Published(receipt) => Some(receipt),
            _ => None,
        }
    }
}

/// Decides what is written into the event's row after this attempt.
pub(crate) fn decide(event: &Row, outcome: Outcome, config: &Settings) -> Settlement {
    let fail_count = event.fail_count;
    let before = event.last_error.as_deref();
    let text = |why| last_error::keeping_in_doubt_mark(before, why);
    match outcome {
        Outcome::Confirmed(receipt) => Settlement::Published(receipt),
        Outcome::Refused(Reason::Unroutable, why) => {
            let blank = config.routing.route(&event.event_type).diverting_blank(event);
            let why = match blank {
                Some(column) => last_error::diverted(&why, column),
                None => why,
            };
            refused(fail_count, text(why), config)
        }
        Outcome::Refused(_, why) => refused(fail_count, text(why), config),
        // A nack is back-pressure from the broker. It does not raise `fail_count`, so it never makes an event DEAD. The
        // back-off doubles with each nack, because a queue may stay full for hours.
        Outcome::Nacked { .. } => {
            let backoff = event.last_backoff.saturating_mul(2).max(backoff(fail_count, config));
            // A DEAD row that was set to WAITING by hand still has its count, at which a FAILED row would die.
            let fail_count = fail_count.min(config.max_failures.saturating_sub(1));
            Settlement::Failed {
                fail_count,
                backoff: backoff.min(config.backoff_max),
                reason: text(last_error::nacked()),
            }
        }
        Outcome::Invalid(why) => Settlement::Dead { fail_count, reason: text(why) },
        Outcome::Unknown { why, is_shared } => decide_unconfirmed(before, &why, is_shared, config),
        Outcome::Expired => rules::expired(event, "expired_at"),
        Outcome::Unsent => Settlement::Released,
    }
}

/// Decides on an event whose confirm never came, so that the broker may or may not have the message. `fail_count` is
/// not raised, and the text in `last_error` makes the next send carry the header `x-outboxd-possible-duplicate`.
///
/// `before` is the row's present `last_error`. `is_shared` is true if other messages were in flight too.
fn decide_unconfirmed(
    before: Option<&str>,
    why: &MissingConfirm,
    is_shared: bool,
    config: &Settings,
) -> Settlement {
    // A timeout points to the destination and not to the event, which may have been its probe for hours. So a timeout
    // causes no back-off, and the count starts again at the first attempt that ends in another way.
    let is_timeout = why.is_timeout();
    // An alarm is no event's fault, so its attempts must not add up to a back-off, either now or afterwards.
    let met_alarm = why.is_alarm() || last_error::met_alarm(before);
    let starts_again = met_alarm || (last_error::timed_out(before) && !is_timeout);
    let in_a_row = if starts_again { 1 } else { last_error::unconfirmed_in_a_row(before).saturating_add(1) };

    // If several messages were in flight when the connection was lost, any of them may have caused the loss, so none
    // backs off. They are resent at once in smaller groups, until the one that breaks the connection is in flight
    // alone.
    let backs_off = in_a_row >= BACKOFF_AFTER && !is_shared && !is_timeout;
    // This event may break the connection each time it is sent. So even if `backoff_base` is tiny, its back-off is at
    // least one second for each unconfirmed attempt, up to ten seconds. Other events can use the new connection
    // meanwhile.
    let least = Duration::from_secs(in_a_row.min(10).into());
    Settlement::Unconfirmed {
        backoff: backs_off.then(|| backoff(in_a_row - BACKOFF_AFTER + 1, config).max(least)),
        reason: last_error::unconfirmed(in_a_row, &why.text()),
    }
}

/// Counts a failed attempt. The event becomes DEAD at `max_failures`, and backs off before that.
fn refused(fail_count: u32, reason: String, config: &Settings) -> Settlement {
    let fail_count = fail_count.saturating_add(1);
    if fail_count >= config.max_failures {
        Settlement::Dead { fail_count, reason }
    } else {
        Settlement::Failed { fail_count, backoff: backoff(fail_count, config), reason }
    }
}

/// Returns the back-off after this number of failures. It is `backoff_base` after the first failure, and doubles with
/// each further failure up to `backoff_max`.
pub(crate) fn backoff(failures: u32, config: &Settings) -> Duration {
    let doublings = failures.saturating_sub(1).min(31);
    config.backoff_base.saturating_mul(1 << doublings).min(config.backoff_max)
}

#[cfg(test)]
mod tests;
