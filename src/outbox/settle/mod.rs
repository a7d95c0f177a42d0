//! Settle: write what became of a claim's events in bulk, and commit. The commit ends the claim.

pub(super) mod apart;
mod halves;
pub(super) mod late;
mod others;

use std::sync::Arc;
use std::time::Instant;

use postgres::Client;
use postgres::types::{ToSql, Type};

use crate::event::Tally;
use crate::policy::Settlement;

use super::connect::failure::failure;
use super::sql::{Statements, sql};
use super::{Claim, Outbox};
use apart::{LostClaim, Settled};

const WHAT: &str = "settling events";

impl Outbox {
    /// Writes the settlements and commits. If the process dies in here, the server commits all or nothing. Nothing means
    /// that the events are sent again.
    ///
    /// # Errors
    /// The claim is lost. Its confirms are handed back: they may be forgotten only after a commit that holds them.
    #[doc(hidden)]
    pub fn settle(
        &mut self,
        claim: Claim,
        settlements: Vec<(i64, Settlement)>,
    ) -> Result<Settled, LostClaim> {
        let Claim { mut ready, claimed, identities, .. } = claim;
        let (statements, confirmed) = (Arc::clone(&ready.statements), apart::confirms(&settlements));
        let settled = ready.session.call(WHAT, move |client| {
            let mut settle = Settle { client, statements: &statements, began: Instant::now() };
            // A trigger or a constraint may refuse one row. The others are then written without it.
            settle
                .together(&settlements)
                .or_else(|error| settle.apart(settlements, claimed, &identities, error))
        });
        let settled = settled.map_err(|error| LostClaim { error, confirmed })?;
        self.resting.push(ready);
        Ok(settled)
    }
}

/// A transaction that holds the locks of the rows that it is to write.
struct Settle<'a> {
    client: &'a mut Client,
    statements: &'a Statements,
    began: Instant,
}

impl Settle<'_> {
    fn together(&mut self, settlements: &[(i64, Settlement)]) -> crate::error::Result<Settled> {
        let tally = self.write(settlements).map_err(apart::failed)?;
        let settled = self.account_for_unwritten(settlements, tally, Vec::new())?;
        self.commit().map(|()| settled)
    }

    /// One UPDATE for each kind of settlement. Rows that did not become what they should count as gone.
    fn write(&mut self, settlements: &[(i64, Settlement)]) -> Result<Tally, postgres::Error> {
        let mut tally = Tally::default();
        // Only a receipt makes a row PUBLISHED, and only the broker's ack makes a receipt.
        let ids: Vec<i64> =
            settlements.iter().filter(|(_, it)| it.receipt().is_some()).map(|it| it.0).collect();
        if !ids.is_empty() {
            tally.published = self.update(sql!("query/settle_published"), &[(&ids, Type::INT8_ARRAY)])?;
            tally.gone = (ids.len() as u64).saturating_sub(tally.published);
        }
        tally += self.write_others(settlements)?;
        Ok(tally)
    }

    /// Counts the rows that are as the statement wanted them.
    fn update(
        &mut self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<u64, postgres::Error> {
        let rows = self.client.query_typed(&self.statements.of(sql), parameters)?;
        rows.iter().map(|row| row.try_get::<_, bool>(0).map(u64::from)).sum()
    }

    fn commit(&mut self) -> crate::error::Result<()> {
        self.client.batch_execute("commit").map_err(|error| failure("the commit of settled events", &error))
    }
}
