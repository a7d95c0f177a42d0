//! Writing the settlements that are no confirms: FAILED, DEAD, EXPIRED and unconfirmed.

use crate::event::Tally;
use crate::event::last_error;
use crate::outbox::sql::{self, Run, Values, integer, values};
use crate::policy::Settlement;

use super::Settle;

/// The rows of one kind. Each statement takes all four arrays, and uses those that it needs.
#[derive(Default)]
pub(super) struct Arrays {
    ids: Vec<i64>,
    fail_counts: Vec<i32>,
    backoffs_s: Vec<Option<f64>>,
    reasons: Vec<String>,
}

impl Arrays {
    pub(super) fn parameters(&self) -> Values<'_> {
        let Self { ids, fail_counts, backoffs_s: backoffs, reasons } = self;
        values![ids].or(&values![fail_counts, backoffs, reasons])
    }
}

impl Settle<'_> {
    pub(super) fn write_others(
        &mut self,
        settlements: &[(i64, Settlement)],
    ) -> Result<Tally, postgres::Error> {
        let mut tally = Tally::default();
        let [mut failed, mut dead, mut expired, mut unconfirmed] = <[Arrays; 4]>::default();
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
    pub(super) fn storable(&self, reason: &str) -> String {
        last_error::fitted(reason, self.statements.fit.last_error_max)
    }
}
