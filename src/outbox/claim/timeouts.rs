//! Makes claims smaller after one has timed out. Large `jsonb` payloads or a thin link would otherwise fail the same
//! claim for ever. This file does no I/O.

use std::time::Duration;

use postgres::error::SqlState;

use crate::error::Error;

use super::batch::{CHEAP_TIME, FEW_EVENTS};

/// The number of rows that a claim may take, in view of earlier timeouts.
#[derive(Clone, Copy)]
pub(in crate::outbox) struct TimeoutLimit {
    pub(super) rows_max: usize,
}

impl TimeoutLimit {
    pub(in crate::outbox) const NONE: Self = Self { rows_max: usize::MAX };

    /// Returns the limit after a claim of up to `rows` rows has failed. `took` is the claim's time beyond a round trip.
    ///
    /// The server, a pooler and the relay each report a timeout in their own way. So any transient error counts, except
    /// for a lock timeout, and an error that came at once, as on a session that was closed while it was idle.
    pub(super) fn after_failure(self, rows: usize, error: &Error, took: Duration) -> Self {
        let is_lock_timeout = error.sqlstate() == Some(SqlState::LOCK_NOT_AVAILABLE.code());
        if !error.is_transient() || is_lock_timeout || took < CHEAP_TIME {
            return self;
        }
        // A new relay's first claim has as many rows as `FEW_EVENTS`.
        Self { rows_max: (rows / 4).clamp(1, FEW_EVENTS) }
    }

    /// Returns the limit after a claim has taken `events` events. A claim that found few events does not raise the
    /// limit, because it does not show that a larger claim would work.
    pub(super) fn after_success(self, events: usize) -> Self {
        Self { rows_max: self.rows_max.max(2 * events) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Kind, Server};

    const LONG: Duration = Duration::from_secs(15);

    fn transient(sqlstate: &str) -> Error {
        Error::new(Kind::Unavailable(Server::Database), "claiming failed").with_sqlstate(sqlstate)
    }

    #[test]
    fn claims_shrink_with_each_timeout_and_grow_with_each_full_claim() {
        let mut limit = TimeoutLimit::NONE;
        for expected in [64, 16, 4, 1, 1] {
            limit = limit.after_failure(limit.rows_max.min(2000), &transient("57014"), LONG);
            assert_eq!(limit.rows_max, expected);
        }
        for (events, expected) in [(0, 1), (1, 2), (2, 4), (1, 4), (4, 8)] {
            limit = limit.after_success(events);
            assert_eq!(limit.rows_max, expected);
        }
    }

    #[test]
    fn a_failure_that_fewer_rows_would_not_prevent_sets_no_limit() {
        for (error, took) in [
            (transient("55P03"), LONG),
            (transient("57P05"), Duration::ZERO),
            (Error::new(Kind::Configuration, "the table is missing"), LONG),
        ] {
            assert_eq!(TimeoutLimit::NONE.after_failure(2000, &error, took).rows_max, usize::MAX);
        }
    }
}
