//! What a host can do with an [`Outbox`]. Each method names the file that does the work.

use std::time::Duration;

use super::backlog::{self, Backlog, ServerInfo, StatusCount, Unfinished};
use super::change::{self, Changes, Purge, Retry, Skip};
use super::list::{self, List, Listing};
use super::query::Query;
use super::show::{self, Show, Shown};
use super::{BlockedKeys, OldSnapshot, SnapshotHolder, blocked, named};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};

/// Finding events.
impl Outbox {
    /// Lists events in id order, or in the opposite one. Walks along the primary key, or an index that leads to what the
    /// filter means.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn list(&mut self, list: &List) -> Result<Listing> {
        list::list(self, list)
    }

    /// The columns of a row that cannot be read, each with the reason.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn unreadable(&mut self, row: i64) -> Result<Vec<(&'static str, &'static str)>> {
        list::unreadable(self, row)
    }

    /// Shows one event, the first row of an event id that has several; none when there is no such event.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn show(&mut self, show: &Show) -> Result<Option<Shown>> {
        show::show(self, show)
    }

    /// The first unfinished event of a key, with why it is or is not due. DEAD ones count where `on_dead` says so.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn head(&mut self, key: String) -> Result<Option<Shown>> {
        show::head(self, key)
    }

    /// The rows of each name: a row id, an event id, `row:ID` or `event:ID`. An event id has several rows if each
    /// destination has its own.
    ///
    /// # Errors
    /// `Kind::Invalid` when a name is the number of one event and the id of another: it says how to name each. The
    /// database cannot be reached, refuses, or does not hold the table.
    #[doc(hidden)]
    pub fn named(&mut self, names: &[String]) -> Result<Vec<Vec<i64>>> {
        named::named(self, names)
    }
}

/// Changing events. After an error, the batches before it stay done.
impl Outbox {
    /// Makes events due again, at once or spread over time. They become FAILED with no failures counted, so `min_age`
    /// and `max_age` do not apply. `last_error` says what they were. An event that may have been delivered is sent as a
    /// possible duplicate.
    ///
    /// A second call changes nothing, except for events that were published again meanwhile. To exclude them, set
    /// [`published_until`](super::Filter::published_until) to a moment before the first call. `go_on` gets the changes after
    /// each batch, and may stop the work.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn retry(&mut self, retry: &Retry, go_on: impl FnMut(&Changes) -> bool) -> Result<Changes> {
        change::retry(self, retry, go_on)
    }

    /// Makes unfinished events SKIPPED: they are not sent unless they are retried, and hold no others back. The
    /// time of it goes into `available_at`.
    ///
    /// A second call changes nothing. After each batch, `go_on` is told what was done so far, and may end it.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn skip(&mut self, skip: &Skip, go_on: impl FnMut(&Changes) -> bool) -> Result<Changes> {
        change::skip(self, skip, go_on)
    }

    /// Deletes events that were finished long enough ago, the lowest ids first.
    ///
    /// PUBLISHED events count from `published_at`, the others from the latest of their past times. The walk ends after
    /// 5,000 consecutive rows that were created within `finished_before`. A row that a foreign key or a trigger protects is
    /// [kept](Changes::kept), and the first such reason is logged.
    ///
    /// After each batch, `go_on` is told what was done so far, and may end it. Any number of purges may work at once.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn purge(&mut self, purge: &Purge, go_on: impl FnMut(&Changes) -> bool) -> Result<Changes> {
        let (changes, why_kept) = change::purge(self, purge, go_on)?;
        why_kept.inspect(|why| log::warn!("{why}"));
        Ok(changes)
    }
}

/// The state of the table and its server.
impl Outbox {
    /// How many events have which status. Scans the table.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn counts(&mut self) -> Result<Vec<StatusCount>> {
        backlog::counts(self)
    }

    /// How many events wait, have failed, and are dead. Unlike [`Outbox::counts`] it does not look at finished ones.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn unfinished(&mut self) -> Result<Unfinished> {
        backlog::unfinished(self)
    }

    /// What the unfinished events wait for.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn backlog(&mut self) -> Result<Backlog> {
        backlog::backlog(self)
    }

    /// Whether any event is due, and not held back by an earlier one of its key. What another relay is sending counts as
    /// due. Cheaper than [`backlog`](Self::backlog), which reads all of the unfinished events.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn has_due(&mut self) -> Result<bool> {
        backlog::has_due(self)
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
        let row = Query::new("asking the database about itself", sql::status::SERVER, values![]).row(self)?;
        Ok(ServerInfo { version: row.get("version")?, read_only: row.get("is_standby")? })
    }

    /// Which keys are blocked, by DEAD events too where `on_dead` says so.
    ///
    /// # Errors
    /// The database cannot be reached, refuses, or does not hold the table.
    pub fn blocked_keys(&mut self) -> Result<BlockedKeys> {
        blocked::blocked_keys(self)
    }

    /// What has kept vacuum from removing dead rows for at least `age`. Where no time is visible (replication slots, or
    /// other roles' sessions without `pg_read_all_stats`), the limit is `transactions`.
    ///
    /// # Errors
    /// The database cannot be reached or refuses.
    pub fn old_snapshots(&mut self, age: Duration, transactions: u64) -> Result<Vec<OldSnapshot>> {
        self.snapshot_holders(age, transactions).map(SnapshotHolder::own)
    }
}
