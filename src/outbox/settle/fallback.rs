//! Settling a claim when the table refuses some of its rows, by an error or silently.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::error::{Error, Kind, Result};
use crate::event::{Identity, Tally};
use crate::outbox::connect::cause::{Cause, lacks_partition};
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::words::is_inside;
use crate::outbox::sql::{self, filled, integer, values};
use crate::policy::{self, Settlement};

use super::{OutcomeArrays, Settle, Settled, Unsettled, WHAT, confirms, settle_error};

/// After this time a settle stops halving, so that it can still commit within the default `grace` of 10 s.
const SETTLE_MAX: Duration = Duration::from_secs(8);

/// How long each statement of a part may take.
const PART_MAX: Duration = Duration::from_secs(2);

/// The limit for a single row, once a part has timed out.
const AFTER_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The limit for several rows then: a base, plus some time for each row, up to [`AFTER_TIMEOUT_MAX`].
const AFTER_TIMEOUT_BASE: Duration = Duration::from_millis(250);
const AFTER_TIMEOUT_PER_ROW: Duration = Duration::from_millis(5);

/// How long an update of no row may take.
const EMPTY_UPDATE_MAX: Duration = Duration::from_secs(5);

/// How writing the rows together went.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkWrite {
    Untried,
    Rejected,
    TimedOut,
}

impl Settle<'_> {
    /// The bulk update failed with `why`, and took the locks with it. Locks the rows again, and writes them in halves.
    pub(super) fn write_per_row(
        &mut self,
        settlements: Vec<(i64, Settlement)>,
        claimed: Instant,
        rows: Vec<(i64, Identity)>,
        why: Error,
    ) -> Result<Settled> {
        let bulk =
            if self.began.elapsed() > SETTLE_MAX / 2 { BulkWrite::TimedOut } else { BulkWrite::Rejected };
        if let Err(lost) = self.execute("rollback") {
            // What the server said as it ended the session tells more.
            return Err(if why.is_transient() { why } else { lost });
        }
        self.execute(sql::claim::BEGIN)?;
        let (ids, identities): (Vec<i64>, Vec<Identity>) = rows.into_iter().unzip();
        let age = claimed.elapsed().as_secs_f64();
        let ours = self.ids(sql::settle::LOCK, values![ids, age, identities])?;
        let is_relocked = |(id, it): &(i64, Settlement)| *it == Settlement::Released || ours.contains(id);
        let (ours, others): (Vec<_>, Vec<_>) = settlements.into_iter().partition(is_relocked);

        let (tally, refused) = self.write_bisecting(&ours, bulk)?;
        let mut settled = self.account_for_unwritten(&ours, tally, refused)?;
        settled.tally.gone += others.len() as u64;
        settled.confirmed = confirms(&others);
        self.commit().map(|()| settled)
    }

    /// Counts the rows that were not written. Where the table takes it, a confirmed one gets the reason in `last_error`:
    /// an operator sees it, and its next message says that it may be a duplicate. Costs nothing if all were written.
    pub(super) fn account_for_unwritten(
        &mut self,
        settlements: &[(i64, Settlement)],
        mut tally: Tally,
        refused: Vec<Unsettled>,
    ) -> Result<Settled> {
        let refused = self.unwritten(settlements, &mut tally, refused)?;
        tally.unwritten = refused.len() as u64;
        let confirmed = refused.iter().filter(|it| it.alone && it.settlement.receipt().is_some());
        let reasons: Vec<_> =
            confirmed.map(|it| (it.row, policy::unwritten(&it.error.to_string()))).collect();
        if self.has_time() {
            self.write_bisecting(&reasons, BulkWrite::TimedOut)?;
        }
        Ok(Settled { tally, refused, confirmed: Vec::new() })
    }

    /// All rows that stay unwritten: those `refused` with an error, and those refused silently.
    ///
    /// A confirmed event that cannot be deleted is marked instead, so that it is not sent again. The purge deletes it later.
    pub(super) fn unwritten(
        &mut self,
        settlements: &[(i64, Settlement)],
        tally: &mut Tally,
        mut refused: Vec<Unsettled>,
    ) -> Result<Vec<Unsettled>> {
        if tally.gone > 0 {
            let silent = self.silently_rejected(settlements, &refused)?;
            tally.gone = tally.gone.saturating_sub(silent.len() as u64);
            refused.extend(silent);
        }
        let is_undeleted = |it: &Unsettled| self.statements.deletes && it.settlement.receipt().is_some();
        let (undeleted, mut refused): (Vec<_>, Vec<_>) = refused.into_iter().partition(is_undeleted);
        if !undeleted.is_empty() {
            let rows = Vec::from_iter(undeleted.into_iter().map(|it| (it.row, it.settlement)));
            let statements = &self.statements.clone().deleting(false);
            let mut marking = Settle { client: self.client, statements, began: self.began };
            let (mut marked, unmarked) = marking.write_bisecting(&rows, BulkWrite::Untried)?;
            refused.extend(marking.unwritten(&rows, &mut marked, unmarked)?);
            *tally += marked;
        }
        Ok(refused)
    }

    /// The rows that are not as they were written, although there was no error.
    fn silently_rejected(
        &mut self,
        settlements: &[(i64, Settlement)],
        refused: &[Unsettled],
    ) -> Result<Vec<Unsettled>> {
        let refused: HashSet<i64> = refused.iter().map(|it| it.row).collect();
        let (mut ids, mut fail_counts, mut reasons) = (Vec::new(), Vec::new(), Vec::new());
        for (row, settlement) in settlements.iter().filter(|(row, _)| !refused.contains(row)) {
            let (fail_count, reason) = match settlement {
                Settlement::Failed { fail_count, .. } => (Some(integer(*fail_count)), None),
                Settlement::Unconfirmed { reason, .. } => (None, Some(self.storable(reason))),
                Settlement::Released => continue,
                _ => (None, None),
            };
            ids.push(*row);
            fail_counts.push(fail_count);
            reasons.push(reason);
        }
        let kept = self.ids(sql::settle::KEPT, values![ids, fail_counts, reasons])?;
        Ok(unsettled(
            settlements.iter().filter(|(row, _)| kept.contains(row)),
            &self.silent_rejection(),
            true,
        ))
    }

    /// The error for a row that is refused silently.
    pub(super) fn silent_rejection(&self) -> Error {
        let duplicate = if self.statements.fit.loose_ids { ", or another row has its id" } else { "" };
        let remedy =
            format!("a trigger, rule or policy of the table does so{duplicate}: fix that, or the row");
        Error::new(Kind::Configuration, format!("{WHAT} failed: the update was silently undone"))
            .with_remedy(remedy)
    }

    /// Writes every row that the table takes. Returns what was written, and what was refused.
    ///
    /// # Errors
    /// What is no row's fault: the server is gone, its disk is full, or the table takes no update at all.
    pub(super) fn write_bisecting(
        &mut self,
        settlements: &[(i64, Settlement)],
        bulk: BulkWrite,
    ) -> Result<(Tally, Vec<Unsettled>)> {
        let rows: Vec<_> =
            settlements.iter().filter(|(_, it)| *it != Settlement::Released).cloned().collect();
        let mut tally = Tally { released: (settlements.len() - rows.len()) as u64, ..Tally::default() };
        let mut refused = Vec::new();
        if rows.is_empty() {
            return Ok((tally, refused));
        }
        self.update_no_row()?;
        self.execute(sql::settle::PER_ROW)?;
        let mut has_timed_out = bulk == BulkWrite::TimedOut;
        let mut parts = if bulk == BulkWrite::Untried { [rows.as_slice(), &[]] } else { halves(&rows) };
        let (mut suspects, mut last_error) = (Vec::new(), None);
        loop {
            // Both halves are tried before either is halved again, so that a slow refusal delays only its own half.
            for part in std::mem::take(&mut parts).into_iter().filter(|part| !part.is_empty()) {
                if let Some(error) = last_error.as_ref().filter(|_| !self.has_time()) {
                    refused.extend(unsettled(part, error, false));
                    continue;
                }
                let (began, limit) = (Instant::now(), limit(part.len(), has_timed_out));
                match self.attempt(limit, |settle| settle.write(part))? {
                    Ok(written) => tally += written,
                    Err(error) if affects_every_row(&error) => return Err(settle_error(error)),
                    Err(error) => suspects.push((part, last_error.insert(rejection(&error)).clone())),
                }
                has_timed_out |= began.elapsed() >= limit;
            }
            match suspects.pop() {
                Some((part, _)) if part.len() > 1 && self.has_time() => parts = halves(part),
                Some((part, error)) => refused.extend(unsettled(part, &error, part.len() == 1)),
                None => break,
            }
        }
        self.execute(sql::settle::LIMITS)?;
        Ok((tally, refused))
    }

    pub(super) fn has_time(&self) -> bool {
        self.began.elapsed() < SETTLE_MAX
    }

    /// What fails here is no row's fault. It also locks the table, so no wait for that lock is blamed on a row later.
    pub(super) fn update_no_row(&mut self) -> Result<()> {
        // Together these two write every column that any settle writes.
        for sql in [self.confirming(), sql::settle::FAILED] {
            let updated =
                self.attempt(EMPTY_UPDATE_MAX, |it| it.update(sql, OutcomeArrays::default().parameters()))?;
            updated.map(drop).or_else(|error| fail_if_table_wide(&error))?;
        }
        Ok(())
    }

    /// Does `write` within a savepoint, each statement within `limit`. The outer error is a lost session.
    fn attempt<T>(
        &mut self,
        limit: Duration,
        write: impl FnOnce(&mut Self) -> std::result::Result<T, postgres::Error>,
    ) -> Result<std::result::Result<T, postgres::Error>> {
        self.execute(&filled(sql::settle::PART, &[("milliseconds", &limit.as_millis().to_string())]))?;
        match write(self) {
            Ok(written) => self.execute("release savepoint part").map(|()| Ok(written)),
            Err(error) => self.undo_part(error).map(Err),
        }
    }

    /// Rolls back the part that failed with `error`, and hands that back. Fails if the session is lost.
    pub(super) fn undo_part(&mut self, error: postgres::Error) -> Result<postgres::Error> {
        match self.execute("rollback to savepoint part; release savepoint part") {
            Ok(()) => Ok(error),
            // What the server said as it ended the session tells more.
            Err(lost) => Err(Some(settle_error(error)).filter(Error::is_transient).unwrap_or(lost)),
        }
    }
}

/// Judges the error of an update of no row. What a statement trigger raises passes here, and is reported for the rows.
fn fail_if_table_wide(error: &postgres::Error) -> Result<()> {
    let ours = if Cause::of(error) == Cause::Unsupported { rejection(error) } else { failure(WHAT, error) };
    let is_own = error.as_db_error().is_some_and(|it| !is_inside(it));
    if is_own || ours.is_transient() || matches!(ours.kind(), Kind::Denied(_)) { Err(ours) } else { Ok(()) }
}

/// The error for a row whose update failed so, with what to do.
pub(super) fn rejection(error: &postgres::Error) -> Error {
    let ours = failure(WHAT, error);
    match Cause::of(error) {
        Cause::Unsupported => ours.of_kind(Kind::Configuration).with_remedy(
            "if a rule replaces the statement, make it a trigger; if Citus distributes the table, use a local one",
        ),
        Cause::Damaged => ours.with_remedy(
            "a damaged value keeps the row from being marked or skipped: write that value anew, or delete the row",
        ),
        _ if lacks_partition(error) => ours.with_remedy("create the missing partition, or a default partition"),
        _ => ours.with_remedy("a trigger or constraint of the table refuses it: fix that, or the row"),
    }
}

/// A full disk or memory hits whichever row comes next. Too many connections can only be a trigger's, to another server.
pub(super) fn affects_every_row(error: &postgres::Error) -> bool {
    matches!(Cause::of(error), Cause::Resources | Cause::ReplicaIdentity)
}

fn halves(part: &[(i64, Settlement)]) -> [&[(i64, Settlement)]; 2] {
    part.split_at(part.len() / 2).into()
}

/// How long each statement of a part of so many rows may take.
fn limit(rows: usize, has_timed_out: bool) -> Duration {
    match u32::try_from(rows) {
        _ if !has_timed_out => PART_MAX,
        Ok(rows) if rows > 1 => {
            (AFTER_TIMEOUT_BASE + AFTER_TIMEOUT_PER_ROW * rows.min(1000)).min(AFTER_TIMEOUT_MAX)
        }
        _ => AFTER_TIMEOUT_MAX,
    }
}

fn unsettled<'a>(
    rows: impl IntoIterator<Item = &'a (i64, Settlement)>,
    error: &Error,
    alone: bool,
) -> Vec<Unsettled> {
    let one = |(row, settlement)| Unsettled { row, settlement, error: error.clone(), alone };
    rows.into_iter().cloned().map(one).collect()
}
