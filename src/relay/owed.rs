//! What is decided, but not in the table yet.
//!
//! A confirm is a fact. It is kept until it is written, and its event is not sent again meanwhile. Any other outcome that the
//! table refuses puts its row off for a back-off, and is then decided again. Each is kept with its event's identity, and is
//! dropped when the row holds another event.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::confirm::Receipt;
use crate::error::{Error, Kind, Result, Server};
use crate::event::{Event, Tally};
use crate::outbox::{Area, Batch, Confirmed, Late, Left, PassedOver, Settled, Trial, Unsettled, confirms};
use crate::policy::{self, Settlement};
use crate::publisher::JobId;
use crate::row::Identity;
use crate::settings::Settings;
use crate::{clock, last_error};

use super::Stop;
use super::budget::{FIRST_ROWS, Pace};
use super::phase::FLIGHTS_MAX;
use super::report::Report;
use super::servers::Table;

/// With more confirms refused, or more rows put off, nothing is claimed: the table seems to refuse everything, and the next
/// process would send it all again.
const OWED_MAX: usize = 1000;

/// Refused confirms are tried again only after this multiple of the time that the last try took.
const REST: u32 = 10;

#[derive(Debug)]
pub(super) struct Owed {
    config: Settings,
    /// Claims that are lost together may leave so many confirms, whose rows stay locked until the server notices.
    confirms_max: usize,
    /// How long a stop waits for confirms to be written.
    stop_max: Duration,
    confirms: BTreeMap<i64, OwedConfirm>,
    put_off: BTreeMap<i64, PutOff>,
    /// Events that were settled as unconfirmed, with their retry marks. Their confirm may still come.
    expected: BTreeMap<JobId, (Identity, Option<String>)>,
    /// When the refused confirms are tried next.
    refused_turn: Option<Instant>,
    last_refusal: Option<Error>,
    /// Confirms that this run first counted as unwritten, and then wrote.
    recovered: u64,
    /// Whether a settle of this relay has ever marked a row as PUBLISHED.
    has_published: bool,
}

#[derive(Debug)]
struct OwedConfirm {
    confirmed: Confirmed,
    identity: Identity,
    debt: Debt,
}

/// Why a confirm is owed. That decides when it is tried, and how it is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Debt {
    /// Its claim had ended. No tally has counted it.
    ClaimEnded,
    /// Someone else had locked its row.
    RowLocked,
    Refused,
    /// Refused, and counted as unwritten by this run.
    RefusedInThisRun,
}

#[derive(Debug)]
struct PutOff {
    identity: Identity,
    times: u32,
    until: Instant,
}

/// What is kept of a claim until the result of its commit is known.
pub(super) struct ClaimedRows {
    identities: HashMap<i64, Identity>,
    /// `last_error` of the rows that an operator had retried.
    retried: HashMap<i64, String>,
    at: Instant,
    pub(super) pace: Pace,
    /// How many of its events were decided, and the confirms among them.
    pub(super) decided: usize,
    confirms: Vec<(i64, Receipt)>,
}

impl ClaimedRows {
    pub(super) fn of(batch: &Batch, began: Instant) -> Self {
        let retried = batch.events.iter().filter_map(|event| Some((event.id, retry_mark(event)?.clone())));
        Self {
            identities: batch.events.iter().map(|it| (it.id, it.identity)).collect(),
            retried: retried.collect(),
            at: clock::now(),
            pace: Pace {
                was_full: batch.more_after.is_some(),
                claim: clock::since(began),
                flight: Duration::ZERO,
            },
            decided: 0,
            confirms: Vec::new(),
        }
    }

    fn marks(&self, row: i64) -> Option<(Identity, Option<String>)> {
        Some((*self.identities.get(&row)?, self.retried.get(&row).cloned()))
    }

    pub(super) fn has(&self, row: i64) -> bool {
        self.identities.contains_key(&row)
    }

    pub(super) fn len(&self) -> usize {
        self.identities.len()
    }

    /// Its rows that a claim of this area could meet. A key is never claimed by name while it is in flight.
    pub(super) fn within(&self, area: &Area) -> impl Iterator<Item = i64> {
        self.identities.keys().copied().filter(move |row| match area {
            Area::Walk { after, .. } => row >= after,
            Area::Keys(_) => false,
            Area::Newest { .. } | Area::Events(_) => true,
        })
    }
}

fn retry_mark(event: &Event) -> Option<&String> {
    event.last_error.as_ref().filter(|text| last_error::was_retried(Some(text)))
}

impl OwedConfirm {
    fn is_for(&self, event: &Event, identity: Option<&Identity>) -> bool {
        identity == Some(&self.identity)
            && retry_mark(event).is_none_or(|it| Some(it) == self.confirmed.retried.as_ref())
    }
}

impl Owed {
    pub(super) fn new(config: &Settings) -> Self {
        let (confirms, put_off, expected) = Default::default();
        let confirms_max = config.batch_rows.saturating_mul(FLIGHTS_MAX).max(OWED_MAX);
        Self {
            config: config.clone(),
            confirms_max,
            stop_max: config.grace / 4,
            confirms,
            put_off,
            expected,
            refused_turn: None,
            last_refusal: None,
            recovered: 0,
            has_published: false,
        }
    }

    /// Until the table has taken a confirm, claims make sure that it can. Or each new process would send the whole backlog.
    pub(super) fn trial(&self) -> Trial {
        match self.refused() {
            _ if self.has_published => Trial::None,
            (count, Some(why)) if count >= FIRST_ROWS as u64 / 2 => Trial::Sample(
                why.clone().after(&format!("{count} events are confirmed and cannot be marked")),
            ),
            _ => Trial::Probe,
        }
    }

    /// The rows that the next claim is to leave alone.
    pub(super) fn passed_over(&self) -> PassedOver {
        let all = || self.confirms.iter().map(|(row, it)| (*row, it.identity)).chain(self.backing_off());
        PassedOver {
            rows: all().map(|(row, _)| row).collect(),
            free: self.confirms.keys().copied().collect(),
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
        self.confirms.retain(|row, it| stale.get(row) != Some(&it.identity));
        self.put_off.retain(|row, it| stale.get(row) != Some(&it.identity));
    }

    /// A claim by event ids passes over nothing in the server. What is confirmed or in flight must not be sent again.
    pub(super) fn leave_out_sent(&self, batch: &mut Batch, is_in_flight: impl Fn(i64) -> bool) {
        let mut busy_keys = HashSet::new();
        batch.events.retain(|event| {
            let key = &event.ordering_key;
            let left = match self.confirms.get(&event.id) {
                Some(it) if it.is_for(event, Some(&event.identity)) => Left::Finished("PUBLISHED".into()),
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

    pub(super) fn keep_confirms_of_lost(&mut self, rows: &ClaimedRows) {
        for (row, receipt) in &rows.confirms {
            self.keep_of(rows, *row, receipt.clone(), Debt::ClaimEnded);
        }
    }

    /// Keeps what a settle could not write.
    ///
    /// # Errors
    /// Too much is owed to claim more.
    pub(super) fn settled(&mut self, rows: &ClaimedRows, settled: Settled) -> Result<()> {
        self.has_published |= settled.tally.published > 0;
        let refused: HashSet<i64> = settled.refused.iter().map(|it| it.row).collect();
        self.put_off.retain(|row, _| refused.contains(row) || !rows.has(*row));
        for (row, receipt) in settled.confirmed {
            self.keep_of(rows, row, receipt, Debt::RowLocked);
        }
        for Unsettled { row, settlement, error, alone } in settled.refused {
            match settlement {
                Settlement::Published(receipt) => self.keep_of(rows, row, receipt, Debt::RefusedInThisRun),
                _ => self.put_off(rows, row, alone),
            }
            self.last_refusal = Some(error);
        }
        self.within_bounds()
    }

    /// Remembers a claim's confirms, in case its settle fails, and which events it leaves unconfirmed.
    pub(super) fn settling(&mut self, claim: u64, rows: &mut ClaimedRows, settlements: &[(i64, Settlement)]) {
        (rows.decided, rows.confirms) = (settlements.len(), confirms(settlements));
        rows.pace.flight = clock::since(rows.at);
        for (row, _) in settlements.iter().filter(|(_, it)| matches!(it, Settlement::Unconfirmed { .. })) {
            self.expected.extend(rows.marks(*row).map(|it| (JobId { claim, row: *row }, it)));
        }
    }

    pub(super) fn expect_nothing(&mut self) {
        self.expected.clear();
    }

    /// Keeps a confirm that came late. `open` are the rows of its claim, if that is not settled yet.
    pub(super) fn confirmed_late(&mut self, job: JobId, receipt: Receipt, open: Option<&ClaimedRows>) {
        if let Some((identity, retried)) = self.expected.remove(&job).or_else(|| open?.marks(job.row)) {
            let confirmed = Confirmed { row: job.row, receipt, retried, since: clock::now() };
            self.keep(OwedConfirm { confirmed, identity, debt: Debt::ClaimEnded });
        }
    }

    fn keep_of(&mut self, rows: &ClaimedRows, row: i64, receipt: Receipt, debt: Debt) {
        let Some(&identity) = rows.identities.get(&row) else { return };
        // A refused row was locked by us until just now.
        let since = if debt >= Debt::Refused { clock::now() } else { rows.at };
        let confirmed = Confirmed { row, receipt, retried: rows.retried.get(&row).cloned(), since };
        self.keep(OwedConfirm { confirmed, identity, debt });
    }

    fn keep(&mut self, mut new: OwedConfirm) {
        if let Some(old) = self.confirms.remove(&new.confirmed.row).filter(|old| old.identity == new.identity)
        {
            new.debt = new.debt.max(old.debt);
            new.confirmed.since = new.confirmed.since.max(old.confirmed.since);
            new.confirmed.retried = new.confirmed.retried.or(old.confirmed.retried);
        }
        self.confirms.insert(new.confirmed.row, new);
    }

    /// The row backs off as if its outcome had been written. The back-off grows only if the row was refused `alone`.
    fn put_off(&mut self, rows: &ClaimedRows, row: i64, alone: bool) {
        let Some(&identity) = rows.identities.get(&row) else { return };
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
    pub(super) fn write(&mut self, table: &mut impl Table, report: &mut Report, stop: &Stop) -> Result<()> {
        let until = clock::after(self.stop_max);
        let gives_up = || stop.requested() && clock::now() >= until;
        for (were_refused, (confirmed, identities)) in [false, true].map(|it| (it, self.due(it))) {
            if confirmed.is_empty() {
                continue;
            }
            let began = clock::now();
            let late =
                table.write_late((confirmed.clone(), identities), &gives_up).ok_or_else(given_up)??;
            report.settled(&self.tried(&confirmed, &late), &late.refused, clock::since(began));
            if were_refused {
                self.refused_turn = Some(clock::after(clock::since(began) * REST));
            }
        }
        Ok(())
    }

    fn due(&self, refused: bool) -> (Vec<Confirmed>, Vec<Identity>) {
        let rests = refused && self.refused_turn.is_some_and(|turn| clock::now() < turn);
        let due = self.confirms.values().filter(|it| !rests && (it.debt >= Debt::Refused) == refused);
        due.map(|it| (it.confirmed.clone(), it.identity)).unzip()
    }

    /// Forgets the confirms that need no more writing. Returns what no tally has counted yet.
    fn tried(&mut self, tried: &[Confirmed], late: &Late) -> Tally {
        let mut tally = Tally::default();
        for confirm in late.written.iter().filter_map(|row| self.confirms.get(row)) {
            tally.published += 1;
            tally.claimed += u64::from(confirm.debt == Debt::ClaimEnded);
            self.recovered += u64::from(confirm.debt == Debt::RefusedInThisRun);
        }
        let open: HashSet<&i64> = late.open.iter().collect();
        for done in tried.iter().filter(|it| !open.contains(&it.row)) {
            self.confirms.remove(&done.row);
        }
        for refused in &late.refused {
            let Some(confirm) = self.confirms.get_mut(&refused.row) else { continue };
            if confirm.debt == Debt::ClaimEnded {
                tally += Tally { claimed: 1, unwritten: 1, ..Tally::default() };
                confirm.debt = Debt::RefusedInThisRun;
            }
            confirm.debt = confirm.debt.max(Debt::Refused);
            self.last_refusal = Some(refused.error.clone());
        }
        tally
    }

    /// Begins a run: several ticks with one tally.
    pub(super) fn begin_run(&mut self) {
        self.confirms.values_mut().for_each(|it| it.debt = it.debt.min(Debt::Refused));
        self.recovered = 0;
    }

    /// The run's tally, in which nothing counts as unwritten that was written in the end.
    pub(super) fn end_run(&self, total: Tally) -> Tally {
        Tally { unwritten: total.unwritten.saturating_sub(self.recovered), ..total }
    }

    /// How many confirms the table refuses, and its last reason.
    pub(super) fn refused(&self) -> (u64, Option<&Error>) {
        let count = self.confirms.values().filter(|it| it.debt >= Debt::Refused).count();
        (count as u64, self.last_refusal.as_ref().filter(|_| count > 0))
    }

    pub(super) fn has_confirms(&self) -> bool {
        !self.confirms.is_empty()
    }

    /// Fails if too much is owed to claim more.
    pub(super) fn within_bounds(&self) -> Result<()> {
        let what = match (self.confirms.len(), self.backing_off().count()) {
            (confirms, _) if confirms > self.confirms_max || self.refused().0 > OWED_MAX as u64 => {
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

pub(super) fn given_up() -> Error {
    let what = "writing late confirms took too long for a stop: their events may be sent again";
    Error::new(Kind::Unavailable(Server::Database), what)
}

#[cfg(test)]
mod tests;
