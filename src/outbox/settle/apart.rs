//! Settling a claim when the table refuses some of its rows, by an error or silently.

use std::collections::HashSet;
use std::time::Instant;

use crate::confirm::Receipt;
use crate::error::{Error, Kind, Result};
use crate::event::Identity;
use crate::event::Tally;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, Run, Values, integer, values};
use crate::policy::{self, Settlement};

use super::halves::{Before, SETTLE_MAX};
use super::{Settle, WHAT};

/// What a settle has written, and what not.
#[derive(Debug, Default)]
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

pub(super) fn failed(error: postgres::Error) -> Error {
    failure(WHAT, &error)
}

impl Settle<'_> {
    /// The bulk update failed with `why`, and took the locks with it. Locks the rows again, and writes them in halves.
    pub(super) fn apart(
        &mut self,
        settlements: Vec<(i64, Settlement)>,
        claimed: Instant,
        rows: Vec<(i64, Identity)>,
        why: Error,
    ) -> Result<Settled> {
        let before = if self.began.elapsed() > SETTLE_MAX / 2 { Before::Hanging } else { Before::Refused };
        if let Err(lost) = self.execute("rollback") {
            // What the server said as it ended the session tells more.
            return Err(if why.is_transient() { why } else { lost });
        }
        self.execute(sql::claim::BEGIN)?;
        let (ids, identities): (Vec<i64>, Vec<Identity>) = rows.into_iter().unzip();
        let age = claimed.elapsed().as_secs_f64();
        let ours = self.ids(sql::settle::LOCK, values![ids, age, identities])?;
        let is_ours = |(id, it): &(i64, Settlement)| *it == Settlement::Released || ours.contains(id);
        let (ours, others): (Vec<_>, Vec<_>) = settlements.into_iter().partition(is_ours);

        let (tally, refused) = self.write_in_halves(&ours, before)?;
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
            self.write_in_halves(&reasons, Before::Hanging)?;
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
            let silent = self.silently_refused(settlements, &refused)?;
            tally.gone = tally.gone.saturating_sub(silent.len() as u64);
            refused.extend(silent);
        }
        let is_undeleted = |it: &Unsettled| self.statements.deletes && it.settlement.receipt().is_some();
        let (undeleted, mut refused): (Vec<_>, Vec<_>) = refused.into_iter().partition(is_undeleted);
        if !undeleted.is_empty() {
            let rows = Vec::from_iter(undeleted.into_iter().map(|it| (it.row, it.settlement)));
            let statements = &self.statements.clone().deleting(false);
            let mut marking = Settle { client: self.client, statements, began: self.began };
            let (mut marked, unmarked) = marking.write_in_halves(&rows, Before::Untried)?;
            refused.extend(marking.unwritten(&rows, &mut marked, unmarked)?);
            *tally += marked;
        }
        Ok(refused)
    }

    /// The rows that are not as they were written, although there was no error.
    fn silently_refused(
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
        Ok(unsettled(settlements.iter().filter(|(row, _)| kept.contains(row)), &self.undone(), true))
    }

    /// The error for a row that is refused silently.
    pub(super) fn undone(&self) -> Error {
        let twin = if self.statements.fit.loose_ids { ", or another row has its id" } else { "" };
        let remedy = format!("a trigger, rule or policy of the table does so{twin}: fix that, or the row");
        Error::new(Kind::Configuration, format!("{WHAT} failed: the update was silently undone"))
            .with_remedy(remedy)
    }

    pub(super) fn ids(&mut self, sql: &str, parameters: Values<'_>) -> Result<HashSet<i64>> {
        let rows = self.client.rows(&self.statements.of(sql), parameters);
        rows.and_then(|rows| rows.iter().map(|row| row.try_get("id")).collect()).map_err(failed)
    }

    pub(super) fn execute(&mut self, sql: &str) -> Result<()> {
        self.client.batch_execute(&self.statements.of(sql)).map_err(failed)
    }
}

pub(super) fn unsettled<'a>(
    rows: impl IntoIterator<Item = &'a (i64, Settlement)>,
    error: &Error,
    alone: bool,
) -> Vec<Unsettled> {
    let one = |(row, settlement)| Unsettled { row, settlement, error: error.clone(), alone };
    rows.into_iter().cloned().map(one).collect()
}
