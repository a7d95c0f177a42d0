//! The per-row fallback settles a claim when the table rejects some of its rows, with an error or silently. It bisects
//! the rows until it has found the rejected ones, and writes all others. A failure of the whole table or of the server
//! must be returned as an error, and never be blamed on a row.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use postgres::error::SqlState;

use crate::error::{Error, Kind, Result};
use crate::event::{Identity, Tally};
use crate::outbox::connect::cause::{Cause, lacks_partition};
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::words::is_inside;
use crate::outbox::sql::{self, Prepared, integer, values, with_empty_arrays};
use crate::policy::{self, Settlement};

use super::{RejectedRow, Settle, SettleResult, WHAT, confirms, settle_error};

const RELEASE_PART: &str = "release savepoint part";

/// A settle stops searching for the rows that the table rejects after this time, so that it can still commit within the
/// default shutdown `grace` of 10 s.
const SETTLE_MAX: Duration = Duration::from_secs(8);

/// The statement timeout for each write while a settle retries ever smaller parts of a failed batch.
const PART_MAX: Duration = Duration::from_secs(2);

/// The statement timeout for writing a single row, once an earlier write of the same settle has timed out. It is
/// shorter than usual, so that rows whose update hangs do not use up the settle's time.
const AFTER_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// Once a write has timed out, the settle uses short timeouts to find the hanging row quickly. A write of several rows
/// then gets this time plus [`AFTER_TIMEOUT_PER_ROW`] for each row, but at most [`AFTER_TIMEOUT_MAX`].
const AFTER_TIMEOUT_BASE: Duration = Duration::from_millis(250);
const AFTER_TIMEOUT_PER_ROW: Duration = Duration::from_millis(5);

/// The statement timeout for a test update that matches no row. If even that update fails, the fault cannot lie with a
/// row.
const EMPTY_UPDATE_MAX: Duration = Duration::from_secs(5);

/// Some rows of a settle, each with its outcome.
type Part<'a> = &'a [(i64, Settlement)];

/// Says how the attempt to write all rows at once went, which decides how bisecting starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkWrite {
    /// No bulk write was attempted, so bisecting starts with all rows in one part.
    Untried,
    /// The bulk write failed quickly, so bisecting starts with the two halves.
    Rejected,
    /// The bulk write may have hung on a row, so bisecting starts with the two halves and uses short timeouts.
    TimedOut,
}

impl Settle<'_> {
    /// Settles a claim after its bulk write failed with `why`. That failure aborted the transaction and released the
    /// row locks, so this function locks the rows again in a new transaction, bisects them, and commits.
    pub(super) fn write_per_row(
        &mut self,
        settlements: Vec<(i64, Settlement)>,
        claimed: Instant,
        rows: Vec<(i64, Identity)>,
        why: Error,
    ) -> Result<SettleResult> {
        let bulk =
            if self.began.elapsed() > SETTLE_MAX / 2 { BulkWrite::TimedOut } else { BulkWrite::Rejected };
        if let Err(lost) = self.execute("rollback") {
            // The session is lost. If the server ended it during the bulk write, `why` has the server's reason and is
            // more useful.
            return Err(if why.is_transient() { why } else { lost });
        }

        self.execute(self.statements.of(sql::claim::BEGIN))?;
        let (ids, identities): (Vec<i64>, Vec<Identity>) = rows.into_iter().unzip();
        let age = claimed.elapsed().as_secs_f64();
        let relocked = self.ids(sql::settle::LOCK, values![ids, age, identities])?;
        let is_relocked = |(id, settlement): &(i64, Settlement)| {
            *settlement == Settlement::Released || relocked.contains(id)
        };
        let (ours, others): (Vec<_>, Vec<_>) = settlements.into_iter().partition(is_relocked);

        let (tally, refused) = self.write_bisecting(&ours, bulk)?;
        let mut settled = self.account_for_unwritten(&ours, tally, refused)?;
        settled.tally.gone += others.len() as u64;
        settled.confirmed = confirms(&others);
        self.commit().map(|()| settled)
    }

    /// Builds the result of the settle, including the rows that were not written. Runs no statement if all rows were
    /// written.
    ///
    /// If the table rejected the marking of a confirmed event, this function tries to store the reason in the row's
    /// `last_error`. An operator can see the reason there, and the event's next message is marked as a possible
    /// duplicate.
    pub(super) fn account_for_unwritten(
        &mut self,
        settlements: &[(i64, Settlement)],
        mut tally: Tally,
        refused: Vec<RejectedRow>,
    ) -> Result<SettleResult> {
        let refused = self.unwritten(settlements, &mut tally, refused)?;
        tally.unwritten = refused.len() as u64;

        let confirmed =
            refused.iter().filter(|rejected| rejected.alone && rejected.settlement.receipt().is_some());
        let reasons: Vec<_> = confirmed
            .map(|rejected| (rejected.row, policy::unwritten(&rejected.error.to_string())))
            .collect();
        if self.has_time() {
            self.write_bisecting(&reasons, BulkWrite::TimedOut)?;
        }
        Ok(SettleResult { tally, refused, confirmed: Vec::new() })
    }

    /// Returns all rows whose outcome is not in the table. These are the rows in `refused`, whose update raised an
    /// error, and the rows whose update had no effect, for example because a trigger undid it.
    ///
    /// With a `retention` of zero, confirmed events are deleted at once. If the table rejects that delete, this
    /// function marks the event as PUBLISHED instead, so that it is not sent again. The purge deletes it later.
    pub(super) fn unwritten(
        &mut self,
        settlements: &[(i64, Settlement)],
        tally: &mut Tally,
        mut refused: Vec<RejectedRow>,
    ) -> Result<Vec<RejectedRow>> {
        if tally.gone > 0 {
            let silent = self.silently_rejected(settlements, &refused)?;
            tally.gone = tally.gone.saturating_sub(silent.len() as u64);
            refused.extend(silent);
        }

        let is_undeleted =
            |rejected: &RejectedRow| self.statements.deletes && rejected.settlement.receipt().is_some();
        let (undeleted, mut refused): (Vec<_>, Vec<_>) = refused.into_iter().partition(is_undeleted);
        if !undeleted.is_empty() {
            let rows =
                Vec::from_iter(undeleted.into_iter().map(|rejected| (rejected.row, rejected.settlement)));
            let statements = &self.statements.clone().deleting(false);
            let mut marking = Settle { client: self.client, statements, began: self.began };
            let (mut marked, unmarked) = marking.write_bisecting(&rows, BulkWrite::Untried)?;
            refused.extend(marking.unwritten(&rows, &mut marked, unmarked)?);
            *tally += marked;
        }
        Ok(refused)
    }

    /// Returns the rows whose update raised no error but had no effect, for example because a trigger undid it.
    fn silently_rejected(
        &mut self,
        settlements: &[(i64, Settlement)],
        refused: &[RejectedRow],
    ) -> Result<Vec<RejectedRow>> {
        let refused: HashSet<i64> = refused.iter().map(|rejected| rejected.row).collect();
        let mut ids = Vec::new();
        let mut fail_counts = Vec::new();
        let mut reasons = Vec::new();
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
        let unchanged = settlements.iter().filter(|(row, _)| kept.contains(row));
        Ok(rejected_rows(unchanged, &self.silent_rejection(), true))
    }

    /// Returns the error to report for a row whose update was silently undone.
    pub(super) fn silent_rejection(&self) -> Error {
        let duplicate =
            if self.statements.capabilities.loose_ids { ", or another row has its id" } else { "" };
        let remedy = format!(
            "a trigger, rule or policy of the table keeps the row unchanged{duplicate}: remove that \
             cause, or correct the row"
        );
        Error::new(Kind::Configuration, format!("{WHAT} failed: the update was silently undone"))
            .with_remedy(remedy)
    }

    /// Writes every row that the table accepts, and bisects each part that fails. Returns the counts of the written
    /// rows, and the rejected rows.
    ///
    /// # Errors
    /// Fails if no row is to blame: the session is lost, the server's disk is full, or the table accepts no update at
    /// all.
    pub(super) fn write_bisecting(
        &mut self,
        settlements: &[(i64, Settlement)],
        bulk: BulkWrite,
    ) -> Result<(Tally, Vec<RejectedRow>)> {
        let rows: Vec<_> = settlements
            .iter()
            .filter(|(_, settlement)| *settlement != Settlement::Released)
            .cloned()
            .collect();
        let mut tally = Tally { released: (settlements.len() - rows.len()) as u64, ..Tally::default() };
        let mut refused = Vec::new();
        if rows.is_empty() {
            return Ok((tally, refused));
        }

        self.update_no_row()?;
        self.execute(sql::settle::PER_ROW)?;

        let mut has_timed_out = bulk == BulkWrite::TimedOut;
        let mut parts = if bulk == BulkWrite::Untried { [rows.as_slice(), &[]] } else { halves(&rows) };
        let mut suspects = Vec::new();
        let mut last_error = None;
        loop {
            // Try both halves before splitting either again, so that a row that is slow to fail delays only its own
            // half.
            for part in std::mem::take(&mut parts).into_iter().filter(|part| !part.is_empty()) {
                if let Some(error) = last_error.as_ref().filter(|_| !self.has_time()) {
                    refused.extend(rejected_rows(part, error, false));
                    continue;
                }
                let began = Instant::now();
                let limit = limit(part.len(), has_timed_out);
                match self.write_part(part, limit)? {
                    Ok(written) => tally += written,
                    Err(error) => suspects.push((part, last_error.insert(error).clone())),
                }
                has_timed_out |= began.elapsed() >= limit;
            }

            match suspects.pop() {
                Some((mut part, _)) if part.len() > 1 && self.has_time() => {
                    // With a slow trigger, halving all rows would use up the time before any part is small enough.
                    if has_timed_out && part.len() == rows.len() {
                        part = self.write_growing_parts(part, &mut tally, &mut suspects)?;
                    }
                    parts = halves(part);
                }
                Some((part, error)) => refused.extend(rejected_rows(part, &error, part.len() == 1)),
                None => break,
            }
        }
        self.execute(sql::settle::LIMITS)?;
        Ok((tally, refused))
    }

    /// Writes the first row, and then ever larger parts, until a part times out or the settle's time is over. Adds each
    /// part that fails to `suspects`, and returns the rows that were not tried.
    fn write_growing_parts<'a>(
        &mut self,
        mut rows: Part<'a>,
        tally: &mut Tally,
        suspects: &mut Vec<(Part<'a>, Error)>,
    ) -> Result<Part<'a>> {
        let mut size = 1;
        while !rows.is_empty() && self.has_time() {
            let (part, rest) = rows.split_at(size.min(rows.len()));
            rows = rest;
            let began = Instant::now();
            match self.write_part(part, AFTER_TIMEOUT_MAX)? {
                Ok(written) => *tally += written,
                Err(error) => suspects.push((part, error)),
            }
            if began.elapsed() >= AFTER_TIMEOUT_MAX {
                break;
            }
            if began.elapsed() < AFTER_TIMEOUT_BASE {
                size *= 2;
            }
        }
        Ok(rows)
    }

    /// Writes one part within `limit`. The inner error says why the table has rejected the part. The outer error means
    /// that no row is to blame.
    fn write_part(&mut self, part: Part<'_>, limit: Duration) -> Result<Result<Tally>> {
        self.execute(begin_part(limit))?;
        // The write uses no prepared statement, because the error of an outdated one would be blamed on the rows.
        let error = match self.write(part, &mut Prepared::default()) {
            Ok(written) => return self.execute(RELEASE_PART).map(|()| Ok(written)),
            Err(error) => self.undo_part(error)?,
        };
        if affects_every_row(&error) { Err(settle_error(error)) } else { Ok(Err(rejection(&error))) }
    }

    pub(super) fn has_time(&self) -> bool {
        self.began.elapsed() < SETTLE_MAX
    }

    /// Runs the settle's updates with an empty list of rows, to detect a problem of the whole table, such as a missing
    /// privilege. The updates also take the table lock, so that a later wait for that lock is not mistaken for a slow
    /// row.
    pub(super) fn update_no_row(&mut self) -> Result<()> {
        // These two statements together write every column that any settle writes, so they need all of the settle's
        // privileges.
        for sql in [self.confirming(), sql::settle::FAILED] {
            // Statements that share a round trip cannot have parameters.
            let update = with_empty_arrays(&self.statements.of(sql));
            let part = format!("{};\n{update};\n{RELEASE_PART}", begin_part(EMPTY_UPDATE_MAX));
            if let Err(error) = self.client.batch_execute(&part) {
                fail_if_table_wide(&self.undo_part(error)?)?;
            }
        }
        Ok(())
    }

    /// Rolls back to the savepoint of the part that failed with `error`, and returns that error. Fails if the session
    /// is lost.
    pub(super) fn undo_part(&mut self, error: postgres::Error) -> Result<postgres::Error> {
        if let Err(lost) = self.execute("rollback to savepoint part; release savepoint part") {
            // The session is lost. If the server ended it during the write, `error` has the server's reason and is more
            // useful.
            let of_write = settle_error(error);
            return Err(if of_write.is_transient() { of_write } else { lost });
        }
        Ok(error)
    }
}

/// Returns the SQL that opens the savepoint for one write, with `limit` as the statement timeout.
fn begin_part(limit: Duration) -> String {
    sql::settle::PART.with("milliseconds", limit.as_millis().to_string()).text()
}

/// Fails if `error`, which came from an update of no rows, shows that the table or the server is unusable. An exception
/// from a statement-level trigger does not count, because the trigger may still accept an update of real rows.
fn fail_if_table_wide(error: &postgres::Error) -> Result<()> {
    let ours = if Cause::of(error) == Cause::Unsupported { rejection(error) } else { failure(WHAT, error) };
    let is_own = error.as_db_error().is_some_and(|db| !is_inside(db));
    if is_own || ours.is_transient() || matches!(ours.kind(), Kind::Denied(_)) { Err(ours) } else { Ok(()) }
}

/// Converts the server's error for a row's update into our error, with a remedy that fits the cause.
pub(super) fn rejection(error: &postgres::Error) -> Error {
    let ours = failure(WHAT, error);
    match Cause::of(error) {
        Cause::Unsupported => ours.of_kind(Kind::Configuration).with_remedy(
            "if the table has a rule (CREATE RULE) that replaces updates or deletes, use a trigger \
             instead of that rule; if the table is distributed by Citus, make it a local table",
        ),
        Cause::Damaged => ours.with_remedy(
            "a damaged value prevents any change of the row's status, even by outboxd skip: overwrite \
             that value, or delete the row",
        ),
        Cause::Contention => ours.with_remedy(
            "another transaction holds a lock that the update needs, perhaps through a trigger or a \
             foreign key: end that transaction",
        ),
        // A slow server cancels the update of any row, so a timeout shows no cause.
        _ if error.code() == Some(&SqlState::QUERY_CANCELED) => ours.with_remedy(
            "the update took too long: check the database's load and any triggers of the table, \
             or lower batch_rows",
        ),
        _ if lacks_partition(error) => {
            ours.with_remedy("create the missing partition, or a default partition")
        }
        _ => ours.with_remedy(
            "a trigger or constraint of the table rejects the update: correct the \
         trigger, the constraint or the row",
        ),
    }
}

/// Returns true if the error would hit any row, as a full disk does, so that bisecting would blame an innocent row.
pub(super) fn affects_every_row(error: &postgres::Error) -> bool {
    matches!(Cause::of(error), Cause::Resources | Cause::ReplicaIdentity)
}

fn halves(part: &[(i64, Settlement)]) -> [&[(i64, Settlement)]; 2] {
    part.split_at(part.len() / 2).into()
}

/// Returns the statement timeout for writing a part that has `rows` rows.
fn limit(rows: usize, has_timed_out: bool) -> Duration {
    match u32::try_from(rows) {
        _ if !has_timed_out => PART_MAX,
        Ok(rows) if rows > 1 => {
            (AFTER_TIMEOUT_BASE + AFTER_TIMEOUT_PER_ROW * rows.min(1000)).min(AFTER_TIMEOUT_MAX)
        }
        _ => AFTER_TIMEOUT_MAX,
    }
}

fn rejected_rows<'a>(
    rows: impl IntoIterator<Item = &'a (i64, Settlement)>,
    error: &Error,
    alone: bool,
) -> Vec<RejectedRow> {
    let one = |(row, settlement)| RejectedRow { row, settlement, error: error.clone(), alone };
    rows.into_iter().cloned().map(one).collect()
}
