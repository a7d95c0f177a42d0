//! Writing confirms without a claim: those that outlived their claim, and those that the table refused before.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::confirm::Receipt;
use crate::error::Result;
use crate::last_error::{RESENT, RETRIED};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Run, values};
use crate::policy::Settlement;
use crate::row::Identity;

use super::Settle;
use super::apart::Unsettled;
use super::halves::Before;

/// A confirm that is not in the table yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmed {
    /// The event's row.
    pub row: i64,
    /// The confirm.
    pub receipt: Receipt,
    /// The row's `last_error` at the claim, if it showed an operator's retry. The confirm is good for that retry, and not
    /// for a later one.
    pub retried: Option<String>,
    /// When the event was last known to be ours. A FAILED row with a later attempt may have been retried since, so the
    /// confirm is not good for it.
    pub since: Instant,
}

/// What became of such confirms.
#[derive(Debug, Default)]
pub struct Late {
    /// The rows that are PUBLISHED now.
    pub written: Vec<i64>,
    /// The rows that the table refused.
    pub refused: Vec<Unsettled>,
    /// The rows that still have to be written: refused, or locked by others.
    pub open: Vec<i64>,
}

impl Outbox {
    /// Writes confirms by row id alone. The caller must know that these rows still hold the events that were confirmed.
    ///
    /// # Errors
    /// The database cannot be reached, or takes no update. Nothing is written then.
    #[doc(hidden)]
    pub fn settle_late(&mut self, confirmed: &[Confirmed]) -> Result<Late> {
        self.write_confirms(confirmed, &[])
    }

    /// Marks rows as PUBLISHED that still have these identities. Does not wait for rows that others have locked.
    pub(crate) fn write_confirms(
        &mut self,
        confirmed: &[Confirmed],
        identities: &[Identity],
    ) -> Result<Late> {
        self.with_session(|ready| {
            let (confirmed, identities) = (confirmed.to_vec(), identities.to_vec());
            let statements = Arc::clone(&ready.statements);
            ready.session.call("writing late confirms", move |client| {
                Settle { client, statements: &statements, began: Instant::now() }
                    .late(&confirmed, &identities)
            })
        })
    }

    /// Which events these rows hold now. Rows that are finished or gone are left out.
    pub(crate) fn identities(&mut self, rows: Vec<i64>) -> Result<HashMap<i64, Identity>> {
        if rows.is_empty() {
            return Ok(HashMap::new());
        }
        self.with_session(|ready| {
            let (rows, sql) = (rows.clone(), ready.statements.of(sql::settle::LATE_IDENTITIES));
            ready.session.within_limits("looking at unmarked events", move |client| {
                let rows = client.rows(&sql, values![ids = rows])?;
                rows.iter().map(|row| Ok((row.try_get("id")?, row.try_get("identity")?))).collect()
            })
        })
    }
}

impl Settle<'_> {
    fn late(&mut self, confirmed: &[Confirmed], identities: &[Identity]) -> Result<Late> {
        let ids: Vec<i64> = confirmed.iter().map(|it| it.row).collect();
        let retried: Vec<Option<&str>> = confirmed.iter().map(|it| it.retried.as_deref()).collect();
        let marks = Vec::from([RETRIED, RESENT].map(|mark| format!("{mark}%")));
        let ask = |settle: &mut Self, sql: &str| {
            let ages: Vec<f64> = confirmed.iter().map(|it| it.since.elapsed().as_secs_f64()).collect();
            settle.ids(sql, values![ids = &ids, retried = &retried, marks = &marks, ages, identities])
        };
        self.execute(sql::claim::BEGIN)?;
        let ours = ask(self, sql::settle::LATE_LOCK)?;
        let rows = confirmed.iter().filter(|it| ours.contains(&it.row));
        let rows: Vec<_> = rows.map(|it| (it.row, Settlement::Published(it.receipt.clone()))).collect();
        let (tally, mut refused) = self.write_in_halves(&rows, Before::Untried)?;
        if tally.gone > 0 {
            refused.extend(self.silently_refused(&rows, &refused)?);
        }
        let open = ask(self, sql::settle::LATE_OPEN)?;
        self.commit()?;
        let written = rows.iter().map(|(row, _)| *row).filter(|row| !open.contains(row)).collect();
        Ok(Late { written, refused, open: open.into_iter().collect() })
    }
}
