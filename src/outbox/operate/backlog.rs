//! What the table and its server have to tell an operator. Reads only.

use std::time::Duration;

use super::query::Query;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Run, values};

/// How many events have one status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusCount {
    /// As stored; `(null)` for events without a status.
    pub status: String,
    /// Rows.
    pub count: u64,
}

/// How many events are WAITING, FAILED or DEAD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfinished {
    /// WAITING.
    pub waiting: u64,
    /// FAILED.
    pub failed: u64,
    /// DEAD.
    pub dead: u64,
}

/// What the unfinished events wait for.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Backlog {
    /// May be sent now, those that another relay is sending included.
    pub due: u64,
    /// WAITING and younger than `min_age`.
    pub young: u64,
    /// Backing off after an attempt.
    pub backing_off: u64,
    /// With a due time to come, set by the application or by `retry`.
    pub scheduled: u64,
    /// Due, but behind an event of their key that is dead or not due.
    pub held_back: u64,
    /// How long the oldest due event has been due; none when nothing is.
    pub oldest_due: Option<Duration>,
    /// The age of the oldest refused event that will be tried again.
    pub oldest_refused: Option<Duration>,
}

/// A running relay without a backlog sends a due event within so many beats, or within this time.
const BEATS: u32 = 5;
const DUE_MIN: Duration = Duration::from_secs(60);

impl Backlog {
    /// Whether events have been due for so long that nobody seems to send them.
    pub fn is_left_lying(&self, interval: Duration) -> bool {
        self.oldest_due.is_some_and(|oldest| oldest > interval.saturating_mul(BEATS).max(DUE_MIN))
    }
}

/// What the server says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerInfo {
    /// Such as `15.18`.
    pub version: String,
    /// Whether it takes no writes: a standby. A read-only default does not stop the relay.
    pub read_only: bool,
}

impl Outbox {
    /// How many events have which status. Scans the table.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn counts(&mut self) -> Result<Vec<StatusCount>> {
        let mut counts: Vec<StatusCount> = Vec::new();
        for row in Query::new("counting events", sql::status::COUNTS, values![]).rows(self)? {
            let status = match row.get("status")? {
                Some(ours) => Some(ours),
                None => self.listed(&[row.get("example")?])?.pop().map(|it| it.status),
            };
            let status = status.filter(|it| !it.is_empty()).unwrap_or_else(|| "(null)".into());
            let count = row.count("events")?;
            // Statuses that cannot be read look alike.
            match counts.iter_mut().find(|it| it.status == status) {
                Some(same) => same.count += count,
                None => counts.push(StatusCount { status, count }),
            }
        }
        Ok(counts)
    }

    /// How many events wait, have failed, and are dead. Unlike [`Outbox::counts`] it does not look at finished ones.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn unfinished(&mut self) -> Result<Unfinished> {
        let what = "counting unfinished events";
        let row = Query::new(what, sql::status::UNFINISHED_COUNTS, values![]).row(self)?;
        Ok(Unfinished {
            waiting: row.count("waiting")?,
            failed: row.count("failed")?,
            dead: row.count("dead")?,
        })
    }

    /// What the unfinished events wait for.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn backlog(&mut self) -> Result<Backlog> {
        let query = |by_key: bool| {
            Query::new("looking at the backlog", sql::status::BACKLOG, values![by_key])
                .after(sql::status::BACKLOG_BEGIN)
        };
        // A damaged key cannot be compared with others. Then events that are held back count as due.
        let groups = query(true).attempt(self)?.or_else(|_| query(false).rows(self))?;
        let mut backlog = Backlog::default();
        for group in groups {
            let events = group.count("events")?;
            match group.get("state")? {
                "young" => backlog.young += events,
                "backing_off" | "tried" => backlog.backing_off += events,
                "scheduled" => backlog.scheduled += events,
                _ if group.get("held")? => backlog.held_back += events,
                _ => {
                    backlog.due += events;
                    backlog.oldest_due = backlog.oldest_due.max(group.duration("due_for")?);
                }
            }
            backlog.oldest_refused = backlog.oldest_refused.max(group.duration("refused_age")?);
        }
        Ok(backlog)
    }

    /// Whether any event is due, and not held back by an earlier one of its key. What another relay is sending counts as
    /// due. Cheaper than [`backlog`](Self::backlog), which reads all of the unfinished events.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn has_due(&mut self) -> Result<bool> {
        let parameters = values![keys_max = i32::MAX];
        let query = Query::new("looking for a due event", sql::status::HAS_DUE, parameters);
        match query.by_index().attempt(self)? {
            Ok(found) => Ok(!found.is_empty()),
            Err(_) => Ok(self.backlog()?.due > 0),
        }
    }

    /// The database's time, in seconds since 1970.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn now(&mut self) -> Result<f64> {
        Query::new("asking for the time", sql::session::NOW, values![]).row(self)?.get("now")
    }

    /// What the server says of itself.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn server(&mut self) -> Result<ServerInfo> {
        self.with_session(|ready| {
            ready.session.within_limits("asking the database about itself", |client| {
                let row = client.row(sql::status::SERVER, values![])?;
                Ok(ServerInfo { version: row.try_get("version")?, read_only: row.try_get("is_standby")? })
            })
        })
    }
}
