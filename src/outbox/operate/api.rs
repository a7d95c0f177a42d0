//! The public methods with which an application finds and changes the events of an [`Outbox`]. Most methods only call
//! the file that does the work.

use std::collections::BTreeSet;
use std::time::Duration;

use super::backlog::{self, Backlog, ServerInfo, StatusCount, Unfinished};
use super::change::{ChangeScope, Changes, NamedLeft, Purge, Retry, Skip};
use super::facts::Facts;
use super::filter::Filter;
use super::list::{self, List, Listed, Listing};
use super::show::{self, Show, Shown};
use super::{BlockedKeys, OldSnapshot, PURGE_GRANT, blocked, named};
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
        self.together(|outbox| list::list(outbox, list))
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

/// These methods change events in batches. If a batch fails, the earlier batches stay committed. Events that are
/// written during a call are left alone.
impl Outbox {
    /// Makes events due again, at once or spread over time. The events become FAILED with a `fail_count` of 0, so
    /// `min_age` and `max_age` do not apply to them. `last_error` records their previous status. An event that may
    /// already have been delivered is sent as a possible duplicate. A SKIPPED event whose schedule is still in the
    /// future becomes WAITING instead, and keeps that time.
    ///
    /// A second call leaves the retried events alone until a relay has tried them again, except that a call by id and
    /// without a rate makes them due at once. To exclude those that were published again in the meantime, set
    /// [`published_until`](super::Filter::published_until) to a time before the first call.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    ///
    /// Fails with [`Kind::Unchanged`](crate::error::Kind::Unchanged), after it has retried the others, if it has left a
    /// selected event. Such an event is locked, kept by the table, erased or past its deadline, or was named and is
    /// missing or does not match. The same error reports events that the rate makes due only after their deadline. A
    /// dry run never fails in this way, and a stop at the limit or by the callback shows only in
    /// [`Changes::stopped_at`].
    pub fn retry(
        &mut self,
        retry: &Retry,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        let is_done = |event: &Listed| Retry::is_done(&retry.filter, event);
        let change = |outbox: &mut Self, scope| super::retry(outbox, retry, scope, &mut should_continue);
        self.together(|outbox| outbox.change_all("retried", &retry.filter, retry.dry_run, is_done, change))
    }

    /// Marks WAITING, FAILED or DEAD events as SKIPPED. A SKIPPED event is not sent unless it is retried, and does not
    /// block its ordering key. The time of the skip is stored in `available_at`, or in `last_retried_at` if the event
    /// is scheduled for later.
    ///
    /// A message that was sent and never confirmed may still reach the consumer, even after its event is skipped.
    ///
    /// The events of an ordering key are skipped from the newest to the oldest. So a running relay may still send the
    /// first of them, but none after one that was skipped. An event that is already SKIPPED is not changed again.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    ///
    /// Fails with [`Kind::Unchanged`](crate::error::Kind::Unchanged), after it has skipped the others, if it has left a
    /// selected event. Such an event is being sent or is kept by the table, or was named and is missing, published or
    /// does not match. A dry run never fails in this way, and a stop at the limit or by the callback shows only in
    /// [`Changes::stopped_at`].
    pub fn skip(
        &mut self,
        skip: &Skip,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        let change = |outbox: &mut Self, scope| super::skip(outbox, skip, scope, &mut should_continue);
        self.together(|outbox| {
            outbox.change_all("skipped", &skip.filter, skip.dry_run, Skip::is_done, change)
        })
    }

    /// Runs a retry or a skip with `change`, and fails if that leaves a selected event.
    fn change_all(
        &mut self,
        verb: &str,
        filter: &Filter,
        dry_run: bool,
        is_done: impl Fn(&Listed) -> bool,
        change: impl FnOnce(&mut Self, ChangeScope) -> Result<Changes>,
    ) -> Result<Changes> {
        let scope = ChangeScope::begin(self, filter, None)?;
        let rows = named::rows_of(self, &filter.events)?;
        let changes = change(self, scope)?;
        if dry_run {
            return Ok(changes);
        }

        let mut left = NamedLeft::default();
        if changes.stopped_at.is_none() {
            left = changes.named_left(self, &BTreeSet::from_iter(rows.concat()), is_done)?;
        }
        let unknown = filter.events.iter().zip(&rows).filter(|(_, rows)| rows.is_empty());
        left.missing.extend(unknown.map(|(event, _)| event.clone()));
        changes.into_complete(verb, &left)
    }

    /// Deletes the events that were finished at least [`Purge::finished_before`] ago, the lowest ids first.
    ///
    /// The age of a PUBLISHED event is measured from `published_at`, and that of any other event from its latest
    /// timestamp that lies in the past. The search may end after 5,000 consecutive rows that were created within
    /// `finished_before`. A row that a foreign key or a trigger protects is [kept](Changes::kept), and the server's
    /// first error for such a row is logged.
    ///
    /// After each batch, `should_continue` is called with the changes so far. If it returns false, the work stops. Any
    /// number of purges may run at the same time.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn purge(
        &mut self,
        purge: &Purge,
        mut should_continue: impl FnMut(&Changes) -> bool,
    ) -> Result<Changes> {
        let changes = self.together(|outbox| {
            let scope = ChangeScope::begin(outbox, &purge.filter, Some(PURGE_GRANT))?;
            super::purge(outbox, purge, scope, &mut should_continue)
        })?;
        if let Some(why) = &changes.why_kept {
            log::warn!("{why}");
        }
        Ok(changes)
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

    /// Counts the unfinished events by the reason why they are still waiting. This reads all unfinished events.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, returns an error, or does not have the table.
    pub fn backlog(&mut self) -> Result<Backlog> {
        self.together(|outbox| backlog::read_backlog(outbox, None))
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
