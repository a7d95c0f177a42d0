//! Settle: write what became of a claim's events in bulk, and commit. The commit ends the claim.

pub(super) mod apart;
mod halves;
pub(super) mod late;
mod others;
pub(super) mod probe;

use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::error::Error;
use crate::event::Tally;
use crate::policy::Settlement;

use super::connect::failure::failure;
use super::connect::session::Pending;
use super::sql::{self, Run, Statements, Values, values};
use super::{Claim, PooledSession};
use apart::Settled;

const WHAT: &str = "settling events";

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
            .together(&settlements)
            .or_else(|why| settle.apart(settlements, claimed, rows, why))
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
    fn together(&mut self, settlements: &[(i64, Settlement)]) -> Result<Settled, Error> {
        let tally = self.write(settlements).map_err(apart::failed)?;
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
}
