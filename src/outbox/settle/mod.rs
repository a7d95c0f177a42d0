//! A settle writes the outcomes of a claim's events in bulk and commits, which ends the claim. This file has the
//! ordinary path, and `fallback.rs` takes over if the table rejects a row. The outcomes are decided in `policy`, never
//! here.

pub(super) mod early;
mod fallback;
pub(super) mod late;
pub(super) mod test_update;

pub(crate) use late::{LateConfirm, PendingConfirmsResult, write_confirms};

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use postgres::{Client, Row};

use crate::clock::Timed;
use crate::confirm::Receipt;
use crate::error::Error;
use crate::event::{Tally, last_error};
use crate::policy::Settlement;

use super::claim::Claim;
use super::connect::failure::failure;
use super::connect::session::PendingCall;
use super::pool::PooledSession;
use super::sql::{self, ClientExt, Prepared, Statement, Statements, Values, integer, values};
use early::Attempts;

const WHAT: &str = "settling events";

/// The result of a settle: how many outcomes it wrote, and which rows it could not write.
#[derive(Debug, Default)]
pub(crate) struct SettleResult {
    /// The number of events for each kind of outcome.
    pub(crate) tally: Tally,
    /// The rows whose outcome the table rejected. Their status is unchanged.
    pub(crate) refused: Vec<RejectedRow>,
    /// Events that the broker has confirmed, but that were not marked as published because the settle lost the lock on
    /// their rows and could not take it again. The relay keeps these confirms as pending writes, and writes them later.
    pub(crate) confirmed: Vec<(i64, Receipt)>,
}

/// A row whose outcome the table rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RejectedRow {
    /// The row's id.
    pub(crate) row: i64,
    /// The outcome that the settle tried to write.
    pub(crate) settlement: Settlement,
    /// The reason why the write failed.
    pub(crate) error: Error,
    /// True if an update of only this row has failed. False if the row was only part of a group whose update failed,
    /// and the settle ran out of time before it found which row caused the failure.
    pub(crate) alone: bool,
}

/// Returns the row id and the receipt of each settlement that the broker has confirmed.
pub(crate) fn confirms(settlements: &[(i64, Settlement)]) -> Vec<(i64, Receipt)> {
    settlements.iter().filter_map(|(id, settlement)| Some((*id, settlement.receipt()?.clone()))).collect()
}

fn settle_error(error: postgres::Error) -> Error {
    failure(WHAT, &error)
}

/// A settle that is running on its session's thread. Its result includes how long the settle took.
pub(crate) struct Settling {
    pub(super) pooled: Option<PooledSession>,
    pub(super) result: PendingCall<Timed<SettleResult>>,
    pub(super) attempts: Option<Attempts>,
}

/// Starts writing the settlements and committing, and returns without waiting. If the process dies meanwhile, the
/// server commits either all of the outcomes or none.
pub(super) fn begin(claim: Claim, settlements: Vec<(i64, Settlement)>) -> Settling {
    let Claim { mut pooled, claimed, rows, .. } = claim;
    let statements = Arc::clone(&pooled.statements);
    let attempts = Attempts::of(&settlements, statements.capabilities.last_retried_at_rounding);
    let result = pooled.session.start(WHAT, move |client, prepared| {
        let mut settle = Settle { client, statements: &statements, began: Instant::now() };
        // A trigger or a constraint may reject one row, which fails the bulk write. The fallback then writes the other
        // rows.
        let settled = settle
            .write_in_bulk(&settlements, prepared)
            .or_else(|why| settle.write_per_row(settlements, claimed, rows, why))
            // Roll back at once. The relay may not read the result for a while, and the rows must not stay locked until
            // then.
            .inspect_err(|_| drop(settle.execute("rollback")))?;
        Ok(Timed { value: settled, took: settle.began.elapsed() })
    });
    Settling { pooled: Some(pooled), result, attempts }
}

/// Writes outcomes in a transaction that holds the locks on their rows.
struct Settle<'a> {
    client: &'a mut Client,
    statements: &'a Statements,
    began: Instant,
}

impl Settle<'_> {
    /// Writes all settlements and commits. Fails as a whole if the table rejects one row with an error.
    fn write_in_bulk(
        &mut self,
        settlements: &[(i64, Settlement)],
        prepared: &mut Prepared,
    ) -> Result<SettleResult, Error> {
        let tally = self.write(settlements, prepared).map_err(settle_error)?;
        let settled = self.account_for_unwritten(settlements, tally, Vec::new())?;
        self.commit().map(|()| settled)
    }

    /// Writes the settlements with one statement for each kind of outcome, and counts the results. A row that did not
    /// get its intended state, for example because a trigger undid the update, is counted in `Tally::gone`.
    /// Only the statement for confirms is frequent enough to run through `prepared`.
    fn write(
        &mut self,
        settlements: &[(i64, Settlement)],
        prepared: &mut Prepared,
    ) -> Result<Tally, postgres::Error> {
        let mut tally = Tally::default();
        // A row is marked as PUBLISHED, or deleted, only if its settlement has a `Receipt`. A `Receipt` is created only
        // from the broker's ack, so an unconfirmed event cannot be marked by mistake.
        let ids: Vec<i64> = settlements
            .iter()
            .filter(|(_, settlement)| settlement.receipt().is_some())
            .map(|(id, _)| *id)
            .collect();
        if !ids.is_empty() {
            let statement = self.statements.of(self.confirming());
            let rows = prepared.rows(self.client, &statement, values![ids = &ids])?;
            tally.published = count_written(&rows)?;
            tally.gone = (ids.len() as u64).saturating_sub(tally.published);
        }
        tally += self.write_others(settlements)?;
        Ok(tally)
    }

    /// Writes the outcomes other than confirms: FAILED, DEAD, EXPIRED and unconfirmed.
    fn write_others(&mut self, settlements: &[(i64, Settlement)]) -> Result<Tally, postgres::Error> {
        let mut tally = Tally::default();
        let [mut failed, mut dead, mut expired, mut unconfirmed] = <[OutcomeArrays; 4]>::default();
        for (id, settlement) in settlements {
            tally.released += u64::from(*settlement == Settlement::Released);
            let (arrays, fail_count, backoff, reason) = match settlement {
                Settlement::Failed { fail_count, backoff, reason } => {
                    (&mut failed, *fail_count, Some(*backoff), reason)
                }
                Settlement::Dead { fail_count, reason } => (&mut dead, *fail_count, None, reason),
                Settlement::Expired { reason } => (&mut expired, 0, None, reason),
                Settlement::Unconfirmed { backoff, reason } => (&mut unconfirmed, 0, *backoff, reason),
                Settlement::Published(_) | Settlement::Released => continue,
            };
            arrays.ids.push(*id);
            arrays.fail_counts.push(integer(fail_count));
            arrays.backoffs_s.push(backoff.map(|backoff| backoff.as_secs_f64()));
            arrays.reasons.push(self.storable(reason));
        }

        for (sql, mut arrays, written) in [
            (sql::settle::FAILED, failed, &mut tally.failed),
            (sql::settle::DEAD, dead, &mut tally.dead),
            (sql::settle::EXPIRED, expired, &mut tally.expired),
            (sql::settle::UNCONFIRMED, unconfirmed, &mut tally.unconfirmed),
        ] {
            if !arrays.ids.is_empty() {
                self.escape_if_needed(&mut arrays.reasons)?;
                *written = self.update(sql, arrays.parameters())?;
                tally.gone += (arrays.ids.len() as u64).saturating_sub(*written);
            }
        }
        Ok(tally)
    }

    /// Escapes the non-ASCII characters in `reasons` unless the database can store every character. A reason may quote
    /// a routing key with characters that the database's encoding lacks.
    fn escape_if_needed(&mut self, reasons: &mut [String]) -> Result<(), postgres::Error> {
        if reasons.iter().all(|reason| reason.is_ascii())
            || self.client.value(sql::settle::ENCODING, values![])?
        {
            return Ok(());
        }
        let escaped = |c: char| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() };
        for reason in reasons {
            *reason = self.storable(&reason.chars().map(escaped).collect::<String>());
        }
        Ok(())
    }

    /// Returns `reason` in a form that fits into the column `last_error`.
    fn storable(&self, reason: &str) -> String {
        last_error::fitted(reason, self.statements.capabilities.last_error_max)
    }

    /// Returns the statement for confirmed events, which deletes them if `retention` is zero and otherwise marks them
    /// as PUBLISHED.
    fn confirming(&self) -> Statement {
        if self.statements.deletes { sql::settle::DELETED } else { sql::settle::PUBLISHED }
    }

    /// Runs a statement that writes outcomes, without preparing it. Returns [`count_written`].
    fn update(&mut self, sql: Statement, parameters: Values<'_>) -> Result<u64, postgres::Error> {
        count_written(&self.client.rows(self.statements.of(sql), parameters)?)
    }

    fn commit(&mut self) -> Result<(), Error> {
        self.client
            .batch_execute("commit")
            .map_err(|error| failure("committing the events' new statuses", &error))
    }

    fn ids(&mut self, sql: Statement, parameters: Values<'_>) -> Result<HashSet<i64>, Error> {
        let rows = self.client.rows(self.statements.of(sql), parameters);
        rows.and_then(|rows| rows.iter().map(|row| row.try_get("id")).collect()).map_err(settle_error)
    }

    fn execute(&mut self, sql: impl Into<String>) -> Result<(), Error> {
        self.client.batch_execute(&sql.into()).map_err(settle_error)
    }
}

/// Reads the result of a statement that writes outcomes, and returns how many rows really got the intended state. That
/// can be fewer than were updated, because a trigger may alter or undo the update.
fn count_written(rows: &[Row]) -> Result<u64, postgres::Error> {
    rows.iter().map(|row| row.try_get::<_, bool>(0).map(u64::from)).sum()
}

/// The parameters for writing one kind of outcome, with one array element for each row. Each statement uses the arrays
/// it needs.
#[derive(Default)]
struct OutcomeArrays {
    ids: Vec<i64>,
    fail_counts: Vec<i32>,
    backoffs_s: Vec<Option<f64>>,
    reasons: Vec<String>,
}

impl OutcomeArrays {
    fn parameters(&self) -> Values<'_> {
        let Self { ids, fail_counts, backoffs_s: backoffs, reasons } = self;
        values![ids].or(&values![fail_counts, backoffs, reasons])
    }
}
