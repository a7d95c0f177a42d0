//! Pending writes: outcomes that are decided but not in the table yet, and their effect on the next claim.
//!
//! A confirm is kept until it is written, and its event is not sent again meanwhile. If the table rejects any other
//! outcome, such as a failure, the row is deferred: it is skipped for a back-off and then claimed again. Both kinds of
//! entry remember which event they belong to, and are dropped if the row's id is reused for another event.

mod confirms;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use ulid::Ulid;

use crate::clock::{self, Throttle};
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::event::{Identity, Row, real_key};
use crate::outbox::claim::{Batch, ExcludedRows, LeftEvent, NotClaimedReason, TestUpdate};
use crate::outbox::connect::failure::was_canceled;
use crate::outbox::settle::{LateConfirm, RejectedRow, SettleResult};
use crate::outbox::store::Store;
use crate::policy::{self, Settlement};

use super::Stop;
use super::claim_size::FIRST_ROWS;
use super::concurrency::CLAIMS_MAX;
use super::open_claim::ClaimedRows;
use super::report::{Reporter, Unmarked};
use confirms::{ConfirmGroup, PendingConfirms, PendingReason};

/// Nothing more is claimed once the table has rejected this many confirms, or this many rows are deferred. The table
/// then seems to reject every write, and the next process would send all those events again.
const PENDING_MAX: usize = 1000;

/// After trying to write confirms that the table rejected before, the relay pauses for this multiple of the time that
/// the attempt took. Slow retries thus use only a small share of the relay's time.
const RETRY_PAUSE_FACTOR: u32 = 10;

/// The outcomes that this relay has decided but could not write to the table yet.
pub(super) struct PendingWrites {
    config: Settings,
    pub(super) confirms: PendingConfirms,
    deferred: BTreeMap<i64, DeferredRow>,
    /// This throttle enforces a pause between attempts to write the confirms that the table has rejected.
    retries: Throttle,
    last_rejection: Option<Error>,
    /// True once a settle of this relay has marked a row as PUBLISHED.
    has_published: bool,
}

/// A row whose failure or other unsuccessful outcome could not be written, for example because a trigger rejected the
/// update. The table holds no back-off for the row, so the relay remembers one here and skips the row until it ends.
struct DeferredRow {
    identity: Identity,
    /// How often the table has rejected the update of this particular row. The back-off grows with this number. A
    /// rejected update of several rows does not count, because another row may have caused it.
    times: u32,
    until: Instant,
}

impl PendingWrites {
    pub(super) fn new(config: &Settings) -> Self {
        Self {
            config: config.clone(),
            confirms: PendingConfirms::default(),
            deferred: BTreeMap::new(),
            retries: Throttle::new(RETRY_PAUSE_FACTOR, Duration::ZERO),
            last_rejection: None,
            has_published: false,
        }
    }

    /// Returns whether, and how strictly, the next claim tests that the table accepts updates before anything is sent.
    /// The test runs until this relay has marked an event as PUBLISHED. Without it, a table that rejects updates would
    /// make every restarted relay send the same events again.
    pub(super) fn test_update(&self) -> TestUpdate {
        let rejected = self.rejected().events;
        if self.has_published {
            TestUpdate::None
        } else if rejected >= FIRST_ROWS as u64 / 2 {
            TestUpdate::Strict
        } else {
            TestUpdate::Lenient
        }
    }

    /// Returns the rows that the next claim must skip: those whose confirm is not written yet, and those that back off
    /// because the table rejected their outcome.
    pub(super) fn excluded(&self) -> ExcludedRows {
        let confirmed =
            self.confirms.kept.values().map(|(confirm, _)| (confirm.row, confirm.version.identity));
        let all = || confirmed.clone().chain(self.backing_off());
        ExcludedRows {
            rows: all().map(|(row, _)| row).collect(),
            confirmed: self.confirms.kept.keys().copied().collect(),
            // The claim checks that each skipped row still holds the same event. Leave out rows that could not be read,
            // which have the identity 0, because reading them for that check would fail again.
            identities: all().filter(|(_, identity)| *identity != 0).collect(),
        }
    }

    fn backing_off(&self) -> impl Iterator<Item = (i64, Identity)> {
        let now = clock::now();
        self.deferred
            .iter()
            .filter(move |(_, deferred)| deferred.until > now)
            .map(|(row, deferred)| (*row, deferred.identity))
    }

    /// Drops the pending writes of events that have been finished meanwhile, or whose row now holds another event.
    pub(super) fn forget(&mut self, stale: &HashMap<i64, Identity>) {
        self.confirms.kept.retain(|row, (confirm, _)| stale.get(row) != Some(&confirm.version.identity));
        self.deferred.retain(|row, deferred| stale.get(row) != Some(&deferred.identity));
    }

    /// Removes the events that this relay must not send again: those that the broker has confirmed, and those in an
    /// open claim. Later events that share an ordering key with an event in an open claim are removed too, to keep
    /// their order. Only a claim by event ids needs this, because the other claims skip such rows in their query.
    pub(super) fn leave_out_sent(&self, batch: &mut Batch, is_in_flight: impl Fn(i64) -> bool) {
        let mut busy_keys = HashSet::new();
        batch.events.retain(|event| {
            let key = real_key(event.ordering_key.as_ref());
            let reason = match self.confirms.kept.get(&event.id) {
                Some((confirm, _)) if applies_to(confirm, event) => {
                    NotClaimedReason::Finished("PUBLISHED".into())
                }
                None if key.is_some_and(|key| busy_keys.contains(key)) || is_in_flight(event.id) => {
                    busy_keys.extend(key.cloned());
                    NotClaimedReason::Locked(key.cloned())
                }
                _ => return true,
            };
            let event_type = Some(event.event_type.clone());
            batch.left.push(LeftEvent { event_id: event.event_id.clone(), event_type, reason });
            false
        });
    }

    /// Keeps the outcomes that a settle could not write.
    ///
    /// # Errors
    /// Fails if too many writes are pending to take another claim.
    pub(super) fn keep_unwritten(&mut self, rows: &ClaimedRows, settled: SettleResult) -> Result<()> {
        self.has_published |= settled.tally.published > 0;
        let refused: HashSet<i64> = settled.refused.iter().map(|rejected| rejected.row).collect();
        self.deferred.retain(|row, _| refused.contains(row) || !rows.versions.contains_key(row));

        for (row, receipt) in settled.confirmed {
            self.confirms.keep_of(rows, row, receipt, PendingReason::RowLocked);
        }
        for RejectedRow { row, settlement, error, alone } in settled.refused {
            match settlement {
                Settlement::Published(receipt) => {
                    self.confirms.keep_of(rows, row, receipt, PendingReason::RejectedInThisRun)
                }
                _ => self.defer(rows, row, alone),
            }
            self.last_rejection = Some(error);
        }
        self.check_limits()
    }

    /// Makes claims skip the row for a back-off, as they would if its failure had been written to the table. `alone` is
    /// true if the table rejected this very row, and not just an update of several rows. Only then does the back-off
    /// grow.
    fn defer(&mut self, rows: &ClaimedRows, row: i64, alone: bool) {
        let Some(identity) = rows.versions.get(&row).map(|version| version.identity) else { return };
        let now = clock::now();
        if self.deferred.len() >= PENDING_MAX {
            self.deferred.retain(|_, deferred| deferred.until > now);
        }

        let times_before = match self.deferred.get(&row) {
            Some(deferred) if deferred.identity == identity => deferred.times,
            _ => 0,
        };
        let times = times_before.saturating_add(u32::from(alone));
        let until = clock::after(policy::backoff(times.max(1), &self.config));
        self.deferred.insert(row, DeferredRow { identity, times, until });
    }

    /// Writes the pending confirms. Confirms that the table rejected before get their own transaction and are tried
    /// less often, because they may be many and slow.
    pub(super) fn write(&mut self, table: &mut impl Store, report: &mut Reporter, stop: &Stop) -> Result<()> {
        let until = clock::after(self.config.grace / 4);
        let is_cancelled = || stop.requested() && clock::now() >= until;
        // Both lists are built first, so that a confirm that the first write finds rejected is not retried at once.
        let lists = [ConfirmGroup::Fresh, ConfirmGroup::Rejected].map(|group| (group, self.due(group)));
        for (group, due) in lists {
            if due.is_empty() {
                continue;
            }
            let began = clock::now();
            let late = table.write_late(due.clone(), &is_cancelled).ok_or_else(abandoned_at_stop)??;
            let tally = self.confirms.record_write(&due, &late);
            report.settled(&tally, &late.refused, clock::since(began));
            if let Some(refused) = late.refused.last() {
                self.last_rejection = Some(refused.error.clone());
            }
            // The next retry waits only if this one has marked fewer events than a new relay's first claim would.
            if group == ConfirmGroup::Rejected && late.written.len() < FIRST_ROWS {
                self.retries.ran(clock::since(began));
            }
        }
        Ok(())
    }

    /// Returns the confirms of one group that are to be written now.
    fn due(&self, group: ConfirmGroup) -> Vec<LateConfirm> {
        if group == ConfirmGroup::Rejected && !self.retries.is_due() {
            return Vec::new();
        }
        let mut due: Vec<_> = self.confirms.select(group).cloned().collect();
        // A retry after a timeout begins at a random row, or the same slow rows would use up the time of every retry.
        if self.last_rejection.as_ref().is_some_and(was_canceled) && !due.is_empty() {
            let first = Ulid::generate().random() as usize % due.len();
            due.rotate_left(first);
        }
        due
    }

    /// Counts the confirms that the table rejects.
    pub(super) fn rejected(&self) -> Unmarked<'_> {
        let count = self.confirms.select(ConfirmGroup::Rejected).count();
        let error = if count > 0 { self.last_rejection.as_ref() } else { None };
        Unmarked { events: count as u64, error }
    }

    /// Fails if too many writes are pending to take another claim.
    pub(super) fn check_limits(&self) -> Result<()> {
        // Allow as many confirms as all open claims together can hold, because a network fault can end them all at
        // once. Those confirms cannot be written until PostgreSQL notices the lost sessions and unlocks their rows.
        let confirms_max = self.config.batch_rows.saturating_mul(CLAIMS_MAX).max(PENDING_MAX);
        let confirms = self.confirms.len();
        let deferred = self.backing_off().count();
        let rejected = self.rejected().events;

        let what = if confirms > confirms_max || rejected > PENDING_MAX as u64 {
            format!("the broker has confirmed {confirms} events that cannot be marked as PUBLISHED")
        } else if deferred > PENDING_MAX {
            format!("the new status of {deferred} events cannot be written")
        } else {
            return Ok(());
        };
        let locked =
            || Error::new(Kind::Unavailable(Server::Database), "other transactions have locked their rows");
        Err(self.last_rejection.clone().unwrap_or_else(locked).after(&what))
    }
}

/// Returns whether the row still holds the confirmed event, and no operator has retried that event since.
fn applies_to(confirm: &LateConfirm, row: &Row) -> bool {
    let then = &confirm.version;
    let now = row.version();
    now.identity == then.identity && (now.retried.is_none() || now.retried == then.retried)
}

/// Returns the error for a relay that had to stop before it finished writing its pending confirms.
fn abandoned_at_stop() -> Error {
    let what =
        "the relay stopped before it could mark some confirmed events as PUBLISHED: they may be sent again";
    Error::stopped(Server::Database, what)
}

#[cfg(test)]
mod tests;
