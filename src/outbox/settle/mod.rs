//! Settle: write what became of a claim's events in bulk, and commit. The commit ends the claim.

mod fallback;
pub(super) mod late;
pub(super) mod probe;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::confirm::Receipt;
use crate::error::Error;
use crate::event::{Tally, last_error};
use crate::policy::Settlement;

use super::connect::failure::failure;
use super::connect::session::Pending;
use super::sql::{self, Run, Statements, Values, integer, values};
use super::{Claim, PooledSession};

const WHAT: &str = "settling events";

/// What a settle has written, and what not.
#[derive(Debug, Default)]
#[doc(alias = "SettleResult")]
pub struct Settled {
    /// How many events became what.
    pub tally: Tally,
    /// The rows that the table refused. They are unchanged.
    pub refused: Vec<Unsettled>,
    /// The confirms of rows that others have locked meanwhile. They are for `settle_late`.
    pub confirmed: Vec<(i64, Receipt)>,
}

/// A row whose settlement the table refused.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "RejectedRow")]
pub struct Unsettled {
    /// Its id.
    pub row: i64,
    /// What it should have become.
    pub settlement: Settlement,
    /// Why it did not.
    pub error: Error,
    /// Whether it was refused alone. If not, there was no time to find the bad row among several.
    pub alone: bool,
}

/// The confirms among settlements.
pub(crate) fn confirms(settlements: &[(i64, Settlement)]) -> Vec<(i64, Receipt)> {
    settlements.iter().filter_map(|(id, it)| Some((*id, it.receipt()?.clone()))).collect()
}

fn settle_error(error: postgres::Error) -> Error {
    failure(WHAT, &error)
}

/// A settle that runs on its session's own thread. Its result comes with the time that it took.
pub(crate) struct Settling {
    pub(super) pooled: Option<PooledSession>,
    pub(super) result: Pending<(Settled, Duration)>,
}

/// Begins to write the settlements and to commit. If the process dies meanwhile, the server commits all or nothing.
pub(super) fn begin(claim: Claim, settlements: Vec<(i64, Settlement)>) -> Settling {
    let Claim { mut pooled, claimed, rows, .. } = claim;
    let statements = Arc::clone(&pooled.statements);
    let result = pooled.session.start(WHAT, move |client| {
        let mut settle = Settle { client, statements: &statements, began: Instant::now() };
        // A trigger or a constraint may refuse one row. The others are then written without it.
        let settled = settle
            .write_in_bulk(&settlements)
            .or_else(|why| settle.write_per_row(settlements, claimed, rows, why))
            // The result may not be looked at for a while, and the locks must not stay until then.
            .inspect_err(|_| drop(settle.execute("rollback")))?;
        Ok((settled, settle.began.elapsed()))
    });
    Settling { pooled: Some(pooled), result }
}

/// A transaction that holds the locks of the rows that it is to write.
struct Settle<'a> {
    client: &'a mut Client,
    statements: &'a Statements,
    began: Instant,
}

impl Settle<'_> {
    fn write_in_bulk(&mut self, settlements: &[(i64, Settlement)]) -> Result<Settled, Error> {
        let tally = self.write(settlements).map_err(settle_error)?;
        let settled = self.account_for_unwritten(settlements, tally, Vec::new())?;
        self.commit().map(|()| settled)
    }

    /// One statement for each kind of settlement. Rows that did not become what they should count as gone.
    fn write(&mut self, settlements: &[(i64, Settlement)]) -> Result<Tally, postgres::Error> {
        let mut tally = Tally::default();
        // Only a receipt makes a row PUBLISHED or deletes it, and only the broker's ack makes a receipt.
        let ids: Vec<i64> =
            settlements.iter().filter(|(_, it)| it.receipt().is_some()).map(|it| it.0).collect();
        if !ids.is_empty() {
            tally.published = self.update(self.confirming(), values![ids = &ids])?;
            tally.gone = (ids.len() as u64).saturating_sub(tally.published);
        }
        tally += self.write_others(settlements)?;
        Ok(tally)
    }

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
            arrays.backoffs_s.push(backoff.map(|it| it.as_secs_f64()));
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

    /// A reason may quote a routing key with letters that the database's encoding lacks.
    fn escape_if_needed(&mut self, reasons: &mut [String]) -> Result<(), postgres::Error> {
        if reasons.iter().all(|it| it.is_ascii()) || self.client.value(sql::settle::ENCODING, values![])? {
            return Ok(());
        }
        let escaped = |c: char| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() };
        for reason in reasons {
            *reason = self.storable(&reason.chars().map(escaped).collect::<String>());
        }
        Ok(())
    }

    /// A reason as `last_error` takes it.
    fn storable(&self, reason: &str) -> String {
        last_error::fitted(reason, self.statements.fit.last_error_max)
    }

    /// The statement that finishes confirmed events.
    fn confirming(&self) -> &'static str {
        if self.statements.deletes { sql::settle::DELETED } else { sql::settle::PUBLISHED }
    }

    /// Counts the rows that are as the statement wanted them.
    fn update(&mut self, sql: &str, parameters: Values<'_>) -> Result<u64, postgres::Error> {
        let rows = self.client.rows(&self.statements.of(sql), parameters)?;
        rows.iter().map(|row| row.try_get::<_, bool>(0).map(u64::from)).sum()
    }

    fn commit(&mut self) -> Result<(), Error> {
        self.client.batch_execute("commit").map_err(|error| failure("the commit of settled events", &error))
    }

    fn ids(&mut self, sql: &str, parameters: Values<'_>) -> Result<HashSet<i64>, Error> {
        let rows = self.client.rows(&self.statements.of(sql), parameters);
        rows.and_then(|rows| rows.iter().map(|row| row.try_get("id")).collect()).map_err(settle_error)
    }

    fn execute(&mut self, sql: &str) -> Result<(), Error> {
        self.client.batch_execute(&self.statements.of(sql)).map_err(settle_error)
    }
}

/// The rows of one kind. Each statement takes all four arrays, and uses those that it needs.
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
