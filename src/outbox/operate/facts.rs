//! Reads the facts about the server and the role that most commands need. This file reads no table.

use std::time::{Duration, Instant};

use super::query::read_fact;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, quoted_table, values};

/// A long command reads the facts again after this time, so that it notices a change, and does not rely on its own
/// clock for long.
const KEPT_MAX: Duration = Duration::from_secs(5);

/// The result of `sql::session::CURRENT_FACTS`.
#[derive(Clone)]
pub(crate) struct Facts {
    pub(crate) version: String,
    pub(crate) is_standby: bool,
    pub(crate) is_read_only_by_default: bool,
    /// This is true if row security applies to the role on the outbox.
    pub(crate) has_row_security: bool,
    /// The database's time when it answered, in seconds since 1970.
    clock: f64,
    arrived: Instant,
}

impl Facts {
    /// Returns the facts. The questions of one [`Outbox::together`] share them. `what` names the operation in errors.
    pub(crate) fn of(outbox: &mut Outbox, what: &'static str) -> Result<Self> {
        if let Some(facts) = &outbox.facts {
            if facts.arrived.elapsed() < KEPT_MAX {
                return Ok(facts.clone());
            }
        }

        let table = quoted_table(outbox.table());
        let row = read_fact(outbox, what, sql::session::CURRENT_FACTS, values![table])?;
        let facts = Self {
            version: row.get("version")?,
            is_standby: row.get("is_standby")?,
            is_read_only_by_default: row.get("is_read_only_by_default")?,
            has_row_security: row.get("has_row_security")?,
            clock: row.get("clock")?,
            arrived: Instant::now(),
        };
        if outbox.pool.is_sharing {
            outbox.facts = Some(facts.clone());
        }
        Ok(facts)
    }

    /// Returns the database's time, in seconds since 1970. Like a new answer, it lags by half a round trip.
    pub(crate) fn now(&self) -> f64 {
        self.clock + self.arrived.elapsed().as_secs_f64()
    }
}
