//! The statements that write what became of events, for as many events as there are of a kind.

use std::time::Duration;

use postgres::Client;
use postgres::types::{ToSql, Type};

use crate::error::Result;
use crate::event::Tally;
use crate::policy::Settlement;

use crate::outbox::claim::take::count;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{Statements, sql};

/// What is being done, whichever way it is come to: the log counts the same refusal of one row once.
pub(crate) const WHAT: &str = "settling events";

/// A settle's rows by what they become, as the arrays that the statements take.
#[derive(Default)]
struct Batches {
    published: Vec<i64>,
    failed: (Vec<i64>, Vec<i32>, Vec<f64>, Vec<String>),
    dead: (Vec<i64>, Vec<i32>, Vec<String>),
    expired: (Vec<i64>, Vec<String>),
    unconfirmed: (Vec<i64>, Vec<Option<f64>>, Vec<String>),
    released: u64,
}

impl Batches {
    /// Ids in ascending order, so that two settles lock rows in one order.
    fn new(settlements: &[(i64, Settlement)]) -> Self {
        let mut settlements: Vec<_> = settlements.iter().collect();
        settlements.sort_by_key(|(id, _)| *id);
        let mut batches = Self::default();
        for (id, settlement) in settlements {
            let id = *id;
            match settlement {
                Settlement::Published(_) => batches.published.push(id),
                Settlement::Failed { fail_count, backoff, reason } => {
                    let (ids, counts, backoffs, reasons) = &mut batches.failed;
                    ids.push(id);
                    counts.push(count(*fail_count));
                    backoffs.push(backoff.as_secs_f64());
                    reasons.push(storable(reason));
                }
                Settlement::Dead { fail_count, reason } => {
                    let (ids, counts, reasons) = &mut batches.dead;
                    ids.push(id);
                    counts.push(count(*fail_count));
                    reasons.push(storable(reason));
                }
                Settlement::Expired { reason } => {
                    let (ids, reasons) = &mut batches.expired;
                    ids.push(id);
                    reasons.push(storable(reason));
                }
                Settlement::Unconfirmed { backoff, reason } => {
                    let (ids, backoffs, reasons) = &mut batches.unconfirmed;
                    ids.push(id);
                    backoffs.push(backoff.as_ref().map(Duration::as_secs_f64));
                    reasons.push(storable(reason));
                }
                Settlement::Released => batches.released += 1,
            }
        }
        batches
    }
}

/// A text that a column takes: PostgreSQL stores no NUL.
pub(crate) fn storable(reason: &str) -> String {
    reason.replace('\0', "\u{FFFD}")
}

/// Writes these rows, in the transaction that is open; counts what they are by then. Fewer rows than asked for means that
/// something has deleted, finished or kept them, or had something else written: those are counted as gone.
///
/// # Errors
/// The server refuses one of them, or is gone; the transaction is of no use then.
pub(crate) fn write(
    client: &mut Client,
    statements: &Statements,
    settlements: &[(i64, Settlement)],
) -> Result<Tally> {
    let batches = Batches::new(settlements);
    let mut tally = Tally { released: batches.released, ..Tally::default() };
    let mut update = |sql: &str, asked: usize, parameters: &[(&(dyn ToSql + Sync), Type)]| -> Result<u64> {
        if asked == 0 {
            return Ok(0);
        }
        let rows = client.query_typed(sql, parameters);
        let is_so = rows.and_then(|rows| {
            rows.iter().map(|row| row.try_get(0)).collect::<std::result::Result<Vec<bool>, _>>()
        });
        let is_so = is_so.map_err(|error| failure(WHAT, &error))?;
        let written = u64::try_from(is_so.into_iter().filter(|it| *it).count()).unwrap_or(u64::MAX);
        tally.gone += u64::try_from(asked).unwrap_or(u64::MAX).saturating_sub(written);
        Ok(written)
    };
    let ids = &batches.published;
    let published =
        update(&statements.of(sql!("query/settle_published")), ids.len(), &[(ids, Type::INT8_ARRAY)])?;
    let (ids, counts, backoffs, reasons) = &batches.failed;
    let failed = update(
        &statements.of(sql!("query/settle_failed")),
        ids.len(),
        &[
            (ids, Type::INT8_ARRAY),
            (counts, Type::INT4_ARRAY),
            (backoffs, Type::FLOAT8_ARRAY),
            (reasons, Type::TEXT_ARRAY),
        ],
    )?;
    let (ids, counts, reasons) = &batches.dead;
    let dead = update(
        &statements.of(sql!("query/settle_dead")),
        ids.len(),
        &[(ids, Type::INT8_ARRAY), (counts, Type::INT4_ARRAY), (reasons, Type::TEXT_ARRAY)],
    )?;
    let (ids, reasons) = &batches.expired;
    let expired = update(
        &statements.of(sql!("query/settle_expired")),
        ids.len(),
        &[(ids, Type::INT8_ARRAY), (reasons, Type::TEXT_ARRAY)],
    )?;
    let (ids, backoffs, reasons) = &batches.unconfirmed;
    let unconfirmed = update(
        &statements.of(sql!("query/settle_unconfirmed")),
        ids.len(),
        &[(ids, Type::INT8_ARRAY), (backoffs, Type::FLOAT8_ARRAY), (reasons, Type::TEXT_ARRAY)],
    )?;
    Ok(Tally { published, failed, dead, expired, unconfirmed, ..tally })
}
