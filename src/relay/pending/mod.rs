//! What is decided but not in the table yet, and what that means for the next claim.
//!
//! A confirm is a fact. It is kept until it is written, and its event is not sent again meanwhile. Any other outcome that the
//! table refuses puts its row off for a back-off, and is then decided again. Each is kept with its event's identity, and is
//! dropped when the row holds another event.

mod confirms;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::config::Settings;
use crate::error::{Error, Kind, Result, Server};
use crate::event::{Identity, Row};
use crate::outbox::{Batch, ExcludedRows, LateConfirm, Left, Settled, Store, Unsettled, WriteProbe};
use crate::policy::{self, Settlement};

use super::Stop;
use super::claim_size::FIRST_ROWS;
use super::concurrency::CLAIMS_MAX;
use super::open_claim::ClaimedRows;
use super::report::Report;
use confirms::{Confirms, Debt};

/// With more confirms refused, or more rows put off, nothing is claimed: the table seems to refuse everything, and the next
/// process would send it all again.
const OWED_MAX: usize = 1000;

/// Refused confirms are tried again only after this multiple of the time that the last try took.
const REST: u32 = 10;

pub(super) struct PendingWrites {
    config: Settings,
    pub(super) confirms: Confirms,
    put_off: BTreeMap<i64, PutOff>,
    /// When the refused confirms are tried next.
    retries: Throttle,
    last_refusal: Option<Error>,
    /// Whether a settle of this relay has ever marked a row as PUBLISHED.
    has_published: bool,
}

struct PutOff {
    identity: Identity,
    times: u32,
    until: Instant,
}

impl PendingWrites {
    pub(super) fn new(config: &Settings) -> Self {
        let (confirms, put_off, last_refusal) = Default::default();
        let retries = Throttle::new(REST, Duration::ZERO);
        Self { config: config.clone(), confirms, put_off, retries, last_refusal, has_published: false }
    }

    /// Until the table has taken a confirm, claims make sure that it can. Or each new process would send the whole backlog.
    pub(super) fn write_probe(&self) -> WriteProbe {
        match self.rejected() {
            _ if self.has_published => WriteProbe::None,
            (count, _) if count >= FIRST_ROWS as u64 / 2 => WriteProbe::Strict,
            _ => WriteProbe::Probe,
        }
    }

    /// The rows that the next claim is to leave alone.
    pub(super) fn excluded(&self) -> ExcludedRows {
        let confirmed = self.confirms.kept.values().map(|(it, _)| (it.row, it.version.identity));
        let all = || confirmed.clone().chain(self.backing_off());
        ExcludedRows {
            rows: all().map(|(row, _)| row).collect(),
            free: self.confirms.kept.keys().copied().collect(),
            // An identity that could not be read is 0, and asking for it would fail again.
            identities: all().filter(|(_, identity)| *identity != 0).collect(),
        }
    }

    fn backing_off(&self) -> impl Iterator<Item = (i64, Identity)> {
        let now = clock::now();
        self.put_off.iter().filter(move |(_, it)| it.until > now).map(|(row, it)| (*row, it.identity))
    }

    /// Forgets the events that are finished, or no longer in their rows.
    pub(super) fn forget(&mut self, stale: &HashMap<i64, Identity>) {
        self.confirms.kept.retain(|row, (it, _)| stale.get(row) != Some(&it.version.identity));
        self.put_off.retain(|row, it| stale.get(row) != Some(&it.identity));
    }

    /// A claim by event ids passes over nothing in the server. What is confirmed or in flight must not be sent again.
    pub(super) fn leave_out_sent(&self, batch: &mut Batch, is_in_flight: impl Fn(i64) -> bool) {
        let mut busy_keys = HashSet::new();
        batch.events.retain(|event| {
            let key = &event.ordering_key;
            let left = match self.confirms.kept.get(&event.id) {
                Some((confirm, _)) if is_good_for(confirm, event) => Left::Finished("PUBLISHED".into()),
                None if key.as_ref().is_some_and(|key| busy_keys.contains(key)) || is_in_flight(event.id) => {
                    busy_keys.extend(key.clone());
                    Left::Locked(key.clone())
                }
                _ => return true,
            };
            batch.left.push((event.event_id.clone(), left));
            false
        });
    }

    /// Keeps what a settle could not write.
    ///
    /// # Errors
    /// Too much is owed to claim more.
    pub(super) fn keep_unwritten(&mut self, rows: &ClaimedRows, settled: Settled) -> Result<()> {
        self.has_published |= settled.tally.published > 0;
        let refused: HashSet<i64> = settled.refused.iter().map(|it| it.row).collect();
        self.put_off.retain(|row, _| refused.contains(row) || !rows.versions.contains_key(row));
        for (row, receipt) in settled.confirmed {
            self.confirms.keep_of(rows, row, receipt, Debt::RowLocked);
        }
        for Unsettled { row, settlement, error, alone } in settled.refused {
            match settlement {
                Settlement::Published(receipt) => {
                    self.confirms.keep_of(rows, row, receipt, Debt::RefusedInThisRun)
                }
                _ => self.put_off(rows, row, alone),
            }
            self.last_refusal = Some(error);
        }
        self.check_limits()
    }

    /// The row backs off as if its outcome had been written. The back-off grows only if the row was refused `alone`.
    fn put_off(&mut self, rows: &ClaimedRows, row: i64, alone: bool) {
        let Some(identity) = rows.versions.get(&row).map(|it| it.identity) else { return };
        let now = clock::now();
        if self.put_off.len() >= OWED_MAX {
            self.put_off.retain(|_, it| it.until > now);
        }
        let before = self.put_off.get(&row).filter(|it| it.identity == identity).map_or(0, |it| it.times);
        let times = before.saturating_add(u32::from(alone));
        let until = clock::after(policy::backoff(times.max(1), &self.config));
        self.put_off.insert(row, PutOff { identity, times, until });
    }

    /// Writes the owed confirms. Those that were refused before go apart and more rarely: they may be many, and slow.
    pub(super) fn write(&mut self, table: &mut impl Store, report: &mut Report, stop: &Stop) -> Result<()> {
        let until = clock::after(self.config.grace / 4);
        let gives_up = || stop.requested() && clock::now() >= until;
        for (were_refused, due) in [false, true].map(|it| (it, self.due(it))) {
            if due.is_empty() {
                continue;
            }
            let began = clock::now();
            let late = table.write_late(due.clone(), &gives_up).ok_or_else(abandoned_at_stop)??;
            report.settled(&self.confirms.tried(&due, &late), &late.refused, clock::since(began));
            self.last_refusal = late.refused.last().map(|it| it.error.clone()).or(self.last_refusal.take());
            if were_refused {
                self.retries.ran(clock::since(began));
            }
        }
        Ok(())
    }

    fn due(&self, refused: bool) -> Vec<LateConfirm> {
        let rests = refused && !self.retries.is_due();
        self.confirms.those(refused).filter(|_| !rests).cloned().collect()
    }

    /// How many confirms the table refuses, and its last reason.
    pub(super) fn rejected(&self) -> (u64, Option<&Error>) {
        let count = self.confirms.those(true).count();
        (count as u64, self.last_refusal.as_ref().filter(|_| count > 0))
    }

    /// Fails if too much is owed to claim more.
    pub(super) fn check_limits(&self) -> Result<()> {
        // Claims that are lost together may leave so many confirms, whose rows stay locked until the server notices.
        let confirms_max = self.config.batch_rows.saturating_mul(CLAIMS_MAX).max(OWED_MAX);
        let what = match (self.confirms.len(), self.backing_off().count()) {
            (confirms, _) if confirms > confirms_max || self.rejected().0 > OWED_MAX as u64 => {
                format!("{confirms} events are confirmed and cannot be marked")
            }
            (_, put_off) if put_off > OWED_MAX => {
                format!("the outcomes of {put_off} events cannot be written")
            }
            _ => return Ok(()),
        };
        let locked = || Error::new(Kind::Unavailable(Server::Database), "others hold their rows");
        Err(self.last_refusal.clone().unwrap_or_else(locked).after(&what))
    }
}

fn is_good_for(confirm: &LateConfirm, row: &Row) -> bool {
    let (then, now) = (&confirm.version, row.version());
    now.identity == then.identity && (now.retried.is_none() || now.retried == then.retried)
}

pub(super) fn abandoned_at_stop() -> Error {
    let what = "writing late confirms took too long for a stop: their events may be sent again";
    Error::new(Kind::Unavailable(Server::Database), what)
}

#[cfg(test)]
mod tests;
