//! From an outcome to what is written into the row. The only place that decides it.
//!
//! Pure. A back-off is an upper end: the settle statement picks a moment between half and all of it, so that events
//! refused together do not come back together.

mod rules;

use std::time::Duration;

use crate::config::Settings;
use crate::event::Attempt;
use crate::event::Outcome;
use crate::event::Row;
use crate::event::last_error;

#[doc(hidden)]
pub use crate::compat::event::{end, goes_alone, is_risky, settlement};
#[doc(inline)]
pub use crate::confirm::Receipt;
#[doc(hidden)]
pub use crate::event::last_error::{
    RESENT, RETRIED, UNCONFIRMED, may_be_duplicate, unconfirmed_in_a_row, was_retried, was_sent_again,
};
pub(crate) use rules::{Suspicion, end_unsent, suspicion};
#[doc(hidden)]
pub use rules::{frees_key, frees_key_when_written, unwritten};

/// After this many attempts in a row without a confirm, an event backs off, unless the last one was shared with others.
const BACKOFF_AFTER: u32 = 3;

/// What a row becomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settlement {
    /// PUBLISHED. The receipt is the broker's confirm.
    Published(Receipt),
    /// FAILED with this count, and due again within the back-off.
    Failed {
        /// The new `fail_count`.
        fail_count: u32,
        /// The longest time until the next attempt.
        backoff: Duration,
        /// For `last_error`.
        reason: String,
    },
    /// DEAD with this count: waits for an operator.
    Dead {
        /// The new `fail_count`.
        fail_count: u32,
        /// For `last_error`.
        reason: String,
    },
    /// EXPIRED.
    Expired {
        /// For `last_error`.
        reason: String,
    },
    /// Status and counter stay; the row says that it may have been delivered.
    Unconfirmed {
        /// The longest time until the next attempt; none means at once.
        backoff: Option<Duration>,
        /// For `last_error`.
        reason: String,
    },
    /// The row stays as it was.
    Released,
}

impl Settlement {
    /// The confirm, if it is one.
    pub fn receipt(&self) -> Option<&Receipt> {
        match self {
            Self::Published(receipt) => Some(receipt),
            _ => None,
        }
    }
}

/// Decides what is written into the event's row after this attempt.
pub(crate) fn decide(event: &Row, attempt: Attempt, config: &Settings) -> Settlement {
    let (fail_count, before) = (event.fail_count, event.last_error.as_deref());
    let text = |why| last_error::keeping_doubt(before, why);
    match attempt.outcome {
        Outcome::Confirmed(receipt) => Settlement::Published(receipt),
        Outcome::Refused(why) => refused(fail_count, text(why), config),
        // A nack is back-pressure. It is not counted, so it never makes an event DEAD. Its back-off doubles each
        // time, because a queue may stay full for hours.
        Outcome::Busy(why) => {
            let backoff = event.last_backoff.saturating_mul(2).max(backoff(fail_count, config));
            Settlement::Failed { fail_count, backoff: backoff.min(config.backoff_max), reason: text(why) }
        }
        Outcome::Invalid(why) => Settlement::Dead { fail_count, reason: text(why) },
        Outcome::Unknown(why) => {
            let in_a_row = unconfirmed_in_a_row(before).saturating_add(1);
            // Events that shared a lost connection go again at once, in smaller groups, until one is in flight alone.
            let backs_off = in_a_row >= BACKOFF_AFTER && !attempt.is_shared;
            // That event may be what ends the connection. However short the back-off, the others need time on a new one.
            let least = Duration::from_secs(in_a_row.min(10).into());
            Settlement::Unconfirmed {
                backoff: backs_off.then(|| backoff(in_a_row - BACKOFF_AFTER + 1, config).max(least)),
                reason: last_error::unconfirmed(in_a_row, &why),
            }
        }
        Outcome::Unsent => Settlement::Released,
    }
}

fn refused(fail_count: u32, reason: String, config: &Settings) -> Settlement {
    let fail_count = fail_count.saturating_add(1);
    if fail_count >= config.max_failures {
        Settlement::Dead { fail_count, reason }
    } else {
        Settlement::Failed { fail_count, backoff: backoff(fail_count, config), reason }
    }
}

/// `backoff_base` after the first failure, doubling with each further one up to `backoff_max`.
pub(crate) fn backoff(failures: u32, config: &Settings) -> Duration {
    let doublings = failures.saturating_sub(1).min(31);
    config.backoff_base.saturating_mul(1 << doublings).min(config.backoff_max)
}

#[cfg(test)]
mod tests;
