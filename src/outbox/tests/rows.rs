//! The simulated database: the committed rows that all sessions see, and the session that has locked each row. Delays
//! and lost sessions are modelled in `sessions.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock;
use crate::config::OnDead;
use crate::config::Settings;
use crate::error::{Error, Kind};
use crate::event::last_error::{RESENT, RETRIED, UNCONFIRMED, was_retried};
use crate::event::{Event, Headers};
use crate::outbox::inspect::Announcement;
use crate::policy::Settlement;
use crate::testing::simulated::Chance;

use crate::outbox::settle::{LateConfirm, PendingConfirmsResult, RejectedRow};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ModelStatus {
    Waiting,
    Failed,
    Published,
    Dead,
    Expired,
    Skipped,
}

/// A committed row of the outbox table. Its times are in microseconds on the simulated database's clock.
#[derive(Debug, Clone)]
pub(crate) struct ModelRow {
    pub(crate) id: i64,
    pub(crate) event_type: &'static str,
    pub(crate) exchange: Option<&'static str>,
    pub(crate) routing_key: Option<String>,
    pub(crate) key: Option<&'static str>,
    pub(crate) bytes: usize,
    pub(crate) status: ModelStatus,
    pub(crate) created_at: u64,
    pub(crate) available_at: Option<u64>,
    pub(crate) expired_at: Option<u64>,
    pub(crate) last_retried_at: Option<u64>,
    pub(crate) fail_count: u32,
    pub(crate) last_error: Option<String>,
    /// The number of the session that has locked the row, if any.
    pub(crate) lock: Option<u64>,
    /// True if a simulated trigger of the application rejects every change to the row.
    pub(crate) is_kept: bool,
    /// True if the row became DEAD or EXPIRED, or if an operator changed it. The order guarantee does not cover such a
    /// row.
    pub(crate) outside: bool,
    /// True if the row was committed long after its insert, or an operator has skipped it. The row and the later rows
    /// of its key may then wait for one sweep.
    pub(crate) waits_for_sweep: bool,
}

impl ModelRow {
    pub(crate) fn event_id(&self) -> String {
        event_id(self.id)
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self.status, ModelStatus::Waiting | ModelStatus::Failed)
    }

    /// Returns true if the row blocks the later events of its key.
    pub(crate) fn holds(&self, on_dead: OnDead) -> bool {
        self.is_unfinished() || (self.status == ModelStatus::Dead && on_dead == OnDead::Block)
    }

    /// Models the SQL state `over_max_age`. The age of a scheduled event counts from its due time, until a back-off
    /// overwrites that time.
    pub(super) fn is_over_max_age(&self, config: &Settings, now: u64) -> bool {
        let is_schedule =
            |at: &u64| self.fail_count == 0 && self.last_retried_at.is_none_or(|tried| *at < tried);
        let since = self.available_at.filter(is_schedule).unwrap_or(0).max(self.created_at);
        self.status == ModelStatus::Waiting
            && config.max_age.is_some_and(|max_age| since + micros(max_age) < now)
    }

    /// Returns true if the event has expired, is older than `max_age`, or has used up `max_failures`.
    pub(super) fn is_over(&self, config: &Settings, now: u64) -> bool {
        self.expired_at.is_some_and(|at| at <= now)
            || self.is_over_max_age(config, now)
            || (self.status == ModelStatus::Failed && self.fail_count >= config.max_failures)
    }

    /// Models the SQL part `due`: returns true if a claim may take the row.
    pub(super) fn is_due(&self, config: &Settings, now: u64, drain_age: u64) -> bool {
        let life_min = crate::outbox::sql::life_min(config);
        let is_short_lived = config.max_age.is_some_and(|max_age| max_age <= life_min)
            || self.expired_at.is_some_and(|at| at <= self.created_at + micros(life_min));
        let is_old = self.status == ModelStatus::Failed
            || is_short_lived
            || self.created_at + micros(config.min_age) <= now;
        let is_tried = self.last_retried_at.is_some_and(|at| at + drain_age >= now);
        self.is_unfinished()
            && (self.is_over(config, now)
                || (self.available_at.is_none_or(|at| at <= now) && is_old && !is_tried))
    }

    /// Returns whether the row is not due only because it is younger than `min_age`, or was tried during this drain.
    pub(super) fn is_early(&self, config: &Settings, now: u64, drain_age: u64) -> bool {
        !self.is_due(config, now, drain_age) && self.available_at.is_none_or(|at| at <= now)
    }

    fn last_backoff(&self) -> std::time::Duration {
        let times =
            self.available_at.zip(self.last_retried_at).filter(|_| self.status == ModelStatus::Failed);
        std::time::Duration::from_micros(times.map_or(0, |(due, tried)| due.saturating_sub(tried)))
    }

    pub(super) fn event(&self, config: &Settings, now: u64) -> Event {
        let left = |at: u64| std::time::Duration::from_millis(at.saturating_sub(now) / 1000);
        Event {
            ordering_key: self.key.map(Into::into),
            exchange: self.exchange.map(Into::into),
            routing_key: self.routing_key.clone(),
            headers: Headers::None,
            created_at: Some(self.created_at / 1_000_000),
            expires_in: self.expired_at.map(left),
            over_max_age: self.is_over_max_age(config, now),
            failed: self.status == ModelStatus::Failed,
            fail_count: self.fail_count,
            last_backoff: self.last_backoff(),
            last_error: self.last_error.clone(),
            ..Event::new(self.id, self.event_id(), self.event_type)
        }
    }
}

pub(crate) fn event_id(id: i64) -> String {
    format!("{id:026}")
}

/// Returns the rejection that a settle reports for a row that the simulated trigger keeps unchanged.
pub(super) fn kept(row: i64, settlement: Settlement) -> RejectedRow {
    let error = Error::new(Kind::Configuration, "the modelled table keeps the row as it is");
    RejectedRow { row, settlement, error, alone: true }
}

pub(crate) fn micros(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap()
}

/// The server's side of a session.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) relay: usize,
    /// The time since which the session has been idle in a transaction, or `None` if it is not idle in one.
    pub(crate) idle_since: Option<u64>,
    /// True if the relay has dropped the session, and the server has not noticed.
    pub(crate) is_orphan: bool,
    /// This is set if the session shows other relays that its relay works.
    pub(crate) announcement: Option<Announcement>,
}

/// The state of the simulated PostgreSQL server: its clock, its rows and its sessions.
#[derive(Debug)]
pub(crate) struct ModelDatabase {
    pub(crate) chance: Chance,
    pub(crate) now: u64,
    /// The committed rows, in id order.
    pub(crate) rows: Vec<ModelRow>,
    /// A search counts each row that waits for its key as this many rows, so that a small model has many spans.
    pub(crate) weight: usize,
    /// A search from the table's start needs this long to step over the rows that vacuum may not remove.
    pub(crate) time_for_dead_rows: u64,
    /// The time that searches have spent on dead rows, and on the rows that were blocked when the run began.
    pub(crate) wasted_time: u64,
    /// A statement and its answer each take this much longer than on a local network.
    pub(crate) distance: u64,
    pub(crate) backends: BTreeMap<u64, Backend>,
    pub(crate) is_up: bool,
    /// A session is lost with a chance of one in this number, both before and after each statement. Zero means never.
    pub(crate) loses_one_in: u64,
    /// The server ends a session that is idle in a transaction for longer than this number of microseconds.
    pub(crate) claim_max_idle: u64,
    pub(crate) last_session: u64,
    /// The rows that have become PUBLISHED since the simulation's checks last emptied this list.
    pub(crate) published: Vec<i64>,
    /// The id and type of each event that has become DEAD since the simulation's checks last emptied this list.
    pub(crate) dead: Vec<(i64, &'static str)>,
    /// The ids of the events that a relay has claimed when they were already older than its `max_age`.
    pub(crate) found_too_old: BTreeSet<i64>,
    /// The number of rows that were released because their claim's session ended.
    pub(crate) lost_rows: u64,
    /// The time at which a relay lost its lock on a row that it had not settled, by relay and row id.
    pub(crate) lost_at: BTreeMap<(usize, i64), u64>,
}

impl ModelDatabase {
    pub(crate) fn new(seed: u64, claim_max_idle: u64) -> Self {
        Self {
            chance: Chance::new(seed ^ 0xDB),
            now: 0,
            rows: Vec::new(),
            weight: 1,
            time_for_dead_rows: 0,
            wasted_time: 0,
            distance: 0,
            backends: BTreeMap::new(),
            is_up: true,
            loses_one_in: 0,
            claim_max_idle,
            last_session: 0,
            published: Vec::new(),
            dead: Vec::new(),
            found_too_old: BTreeSet::new(),
            lost_rows: 0,
            lost_at: BTreeMap::new(),
        }
    }

    pub(crate) fn get(&self, id: i64) -> Option<&ModelRow> {
        self.rows.binary_search_by_key(&id, |it| it.id).ok().map(|index| &self.rows[index])
    }

    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut ModelRow> {
        self.rows.binary_search_by_key(&id, |it| it.id).ok().map(|index| &mut self.rows[index])
    }

    /// Adds a row as if its transaction had just committed.
    pub(crate) fn insert(&mut self, row: ModelRow) {
        let index = self.rows.partition_point(|it| it.id < row.id);
        self.rows.insert(index, row);
    }

    /// Ends a session on the server's side, and releases the rows that it has locked.
    pub(crate) fn end(&mut self, session: u64) {
        let Some(backend) = self.backends.remove(&session) else { return };
        for row in self.rows.iter_mut().filter(|it| it.lock == Some(session)) {
            row.lock = None;
            self.lost_rows += 1;
            self.lost_at.insert((backend.relay, row.id), self.now);
        }
    }

    pub(crate) fn end_all(&mut self) {
        let sessions: Vec<u64> = self.backends.keys().copied().collect();
        sessions.into_iter().for_each(|it| self.end(it));
    }

    /// Ends the sessions that have been idle in a transaction for longer than `claim_max_idle`.
    pub(crate) fn enforce_limits(&mut self) {
        let (now, limit) = (self.now, self.claim_max_idle);
        let over = |it: &Backend| it.idle_since.is_some_and(|since| since + limit < now);
        let late: Vec<u64> = self.backends.iter().filter(|(_, it)| over(it)).map(|(it, _)| *it).collect();
        late.into_iter().for_each(|it| self.end(it));
    }

    /// Returns the rows that block later events of `key`, in id order: its unfinished rows, and its DEAD rows if
    /// `on_dead` blocks.
    pub(super) fn holding(&self, key: &str, on_dead: OnDead) -> impl Iterator<Item = &ModelRow> {
        self.rows.iter().filter(move |it| it.key == Some(key) && it.holds(on_dead))
    }

    /// Applies one outcome to a row as the settle statements do, and returns true if the row changed. Panics unless
    /// `session` has locked the row.
    pub(super) fn settle(&mut self, session: u64, id: i64, settlement: &Settlement) -> bool {
        let now = self.now;
        let share = self.chance.between(50, 100);
        let due = |backoff: std::time::Duration| now + micros(backoff) * share / 100;
        let Some(row) = self.get_mut(id) else { return false };
        assert_eq!(row.lock, Some(session), "row {id} is settled by a session that has not locked it");
        if !row.is_unfinished() || row.is_kept {
            return false;
        }
        match settlement {
            Settlement::Published(_) => self.publish(id),
            Settlement::Failed { fail_count, backoff, reason } => {
                row.status = ModelStatus::Failed;
                row.fail_count = *fail_count;
                row.available_at = Some(due(*backoff));
                row.last_retried_at = Some(now);
                row.last_error = Some(reason.clone());
            }
            Settlement::Dead { fail_count, reason } => {
                row.last_retried_at = Some(now);
                (row.status, row.outside) = (ModelStatus::Dead, true);
                row.fail_count = *fail_count;
                row.last_error = Some(reason.clone());
                let event_type = row.event_type;
                self.dead.push((id, event_type));
            }
            Settlement::Expired { reason } => {
                (row.status, row.outside) = (ModelStatus::Expired, true);
                row.available_at = Some(now);
                row.last_error = Some(reason.clone());
            }
            Settlement::Unconfirmed { backoff, reason } => {
                row.available_at = backoff.map(due).or(row.available_at);
                row.last_retried_at = Some(now);
                row.last_error = Some(reason.clone());
            }
            Settlement::Released => return false,
        }
        true
    }

    /// Writes pending confirms as `settle/late.rs` does, with the conditions of `sql::settle::LATE_LOCK` and
    /// `sql::settle::LATE_OPEN`.
    pub(super) fn settle_late(&mut self, confirmed: &[LateConfirm]) -> PendingConfirmsResult {
        let (mut late, now) = (PendingConfirmsResult::default(), self.now);
        for confirm in confirmed {
            let Some(row) = self.get_mut(confirm.row).filter(|row| row.is_unfinished()) else { continue };
            let retried = row.last_error.as_deref().filter(|it| was_retried(Some(it)));
            if retried.is_some() && retried != confirm.version.retried.as_deref() {
                continue;
            }
            let since = now.saturating_sub(micros(clock::since(confirm.since)));
            if row.status == ModelStatus::Failed && row.last_retried_at.is_some_and(|at| at > since) {
                continue;
            }
            if row.lock.is_none() && !row.is_kept {
                self.publish(confirm.row);
                late.written.push(confirm.row);
                continue;
            }
            late.open.push(confirm.row);
            if row.lock.is_none() {
                late.refused.push(kept(confirm.row, Settlement::Published(confirm.receipt.clone())));
            }
        }
        late
    }

    fn publish(&mut self, id: i64) {
        let now = self.now;
        let Some(row) = self.get_mut(id) else { return };
        row.status = ModelStatus::Published;
        row.last_retried_at = Some(now);
        row.last_error = None;
        self.published.push(id);
    }

    /// Models an operator's `outboxd retry` of one row. Returns true if the row changed.
    pub(crate) fn retry(&mut self, id: i64) -> bool {
        let now = self.now;
        let Some(row) = self.get_mut(id).filter(|it| it.lock.is_none() && !it.is_kept) else { return false };
        if !matches!(row.status, ModelStatus::Dead | ModelStatus::Expired | ModelStatus::Published) {
            return false;
        }
        let before = row.last_error.take().unwrap_or_default();
        let was_sent = row.status == ModelStatus::Published
            || before.starts_with(RESENT)
            || before.starts_with(UNCONFIRMED);
        row.last_error =
            Some(format!("{}; was {:?}: {before}", if was_sent { RESENT } else { RETRIED }, row.status));
        (row.status, row.fail_count, row.outside) = (ModelStatus::Failed, 0, true);
        (row.available_at, row.last_retried_at, row.expired_at) = (Some(now), None, None);
        true
    }

    /// Models an operator's `outboxd skip` of one row. Returns true if the row changed.
    pub(crate) fn skip(&mut self, id: i64) -> bool {
        let Some(row) = self.get_mut(id).filter(|it| it.lock.is_none() && !it.is_kept) else { return false };
        if !row.is_unfinished() && row.status != ModelStatus::Dead {
            return false;
        }
        (row.status, row.outside, row.waits_for_sweep) = (ModelStatus::Skipped, true, true);
        true
    }
}
