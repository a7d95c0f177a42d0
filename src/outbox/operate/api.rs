//! The public methods with which an application finds and counts the events of an [`Outbox`]. Most methods only call
//! the file that does the work. The methods that change events are in `src/change`.

use std::time::Duration;

use super::backlog::{self, Backlog, ServerInfo, StatusCount, Unfinished};
use super::facts::Facts;
use super::list::{self, Header, List, Listing};
use super::show::{self, Show, Shown};
use super::{BlockedKeys, OldSnapshot, blocked};
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::read_only::read_only_scope;
use crate::outbox::table::advice;

/// These methods find events.
impl Outbox {
    /// Lists the events that match a filter, in ascending or descending id order. The search reads the primary key, or
    /// a smaller index if one covers the filter.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn list(&mut self, list: &List) -> Result<Listing> {
        self.together(|outbox| list::list(outbox, list, None))
    }

    /// Works like [`list`](Self::list), for only the events whose header `name` has this `value`. The value `7` finds
    /// both the number 7 and the string "7". No index has the headers, so narrow a long history with
    /// [`Filter::published_since`](super::Filter::published_since).
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn list_by_header(&mut self, list: &List, name: &str, value: &str) -> Result<Listing> {
        let header = Header { name: name.into(), value: value.into() };
        self.together(|outbox| list::list(outbox, list, Some(header)))
    }

    /// Returns the name of each column that cannot be read in the row with the id `row`, together with the reason.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn unreadable(&mut self, row: i64) -> Result<Vec<(&'static str, &'static str)>> {
        self.together(|outbox| show::unreadable(outbox, row))
    }

    /// Returns the details of one event, or `None` if there is no such event. If several rows have the event id, the
    /// row with the lowest id is returned.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn show(&mut self, show: &Show) -> Result<Option<Shown>> {
        self.together(|outbox| show::show(outbox, show))
    }

    /// Returns the first unfinished event of an ordering key, with the reason why it is or is not due. DEAD events
    /// count too if the setting `on_dead` makes them block their key. Returns `None` if the key has no such event.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn head(&mut self, key: String) -> Result<Option<Shown>> {
        self.together(|outbox| show::head(outbox, key))
    }
}

/// These methods report the state of the table and its server.
impl Outbox {
    /// Returns the number of events in each status. This scans the whole table.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn counts(&mut self) -> Result<Vec<StatusCount>> {
        self.together(backlog::counts)
    }

    /// Returns the numbers of WAITING, FAILED and DEAD events. Unlike [`Outbox::counts`], this does not read finished
    /// events.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn unfinished(&mut self) -> Result<Unfinished> {
        self.together(backlog::unfinished)
    }

    /// Counts the unfinished events by the reason why they are still waiting. This reads all unfinished events, except
    /// that many scheduled ones are only counted in an index.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn backlog(&mut self) -> Result<Backlog> {
        self.together(backlog::whole_backlog)
    }

    /// Returns true if any event is due and not held back by an earlier event with the same ordering key. An event that
    /// another relay is sending counts as due. This is cheaper than [`backlog`](Self::backlog), which reads all
    /// unfinished events.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn has_due(&mut self) -> Result<bool> {
        self.together(backlog::has_due)
    }

    /// Returns the database's current time, in seconds since 1970.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn now(&mut self) -> Result<f64> {
        Ok(Facts::of(self, "reading the database's clock")?.now())
    }

    /// Returns the server's version, and whether the database takes writes.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn server(&mut self) -> Result<ServerInfo> {
        self.together(|outbox| {
            let Facts { version, is_standby, .. } = Facts::of(outbox, "reading the server's version")?;
            Ok(ServerInfo { version, read_only: is_standby || read_only_scope(outbox)?.is_some() })
        })
    }

    /// Returns the ordering keys whose first event is DEAD, is backing off, or is scheduled and holds back an event
    /// that is not. A DEAD event blocks its key only if the setting `on_dead` says so. An event that waits for the rate
    /// of a [retry](Self::retry) does not count.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn blocked_keys(&mut self) -> Result<BlockedKeys> {
        self.together(blocked::blocked_keys)
    }

    /// Returns one sentence for each problem of the table that is quick to find: timestamps without a time zone,
    /// missing or unusable indexes, a status that the table's enum or CHECK constraint does not list, and row security
    /// that hides events.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn advice(&mut self) -> Result<Vec<String>> {
        let findings = self.together(advice::reread_findings)?;
        Ok(findings.iter().map(Finding::to_string).collect())
    }

    /// Returns up to 20 sessions, prepared transactions and replication slots that have kept vacuum from removing dead
    /// rows for at least `age`.
    ///
    /// A replication slot has no visible age, nor has another role's session unless this role has `pg_read_all_stats`.
    /// Such a slot or session is returned if its snapshot is at least `transactions` transactions old.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub fn old_snapshots(&mut self, age: Duration, transactions: u64) -> Result<Vec<OldSnapshot>> {
        let holders = super::snapshot_holders(self, age, transactions)?;
        Ok(holders.into_iter().filter(|holder| holder.is_own).collect())
    }
}
