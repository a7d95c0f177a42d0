//! Writes pending confirms, in a transaction that belongs to no claim. A confirm is pending if its claim ended before
//! the confirm was written, or if the table rejected it earlier. No other outcome may be written this way, because a
//! failure could be counted twice without the claim's lock.

use std::sync::Arc;
use std::time::Instant;

use crate::confirm::Receipt;
use crate::error::Result;
use crate::event::last_error::{RESENT, RETRIED};
use crate::event::{Identity, Version};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, values};
use crate::policy::Settlement;

use super::fallback::BulkWrite;
use super::{RejectedRow, Settle};

/// A confirm from the broker that has not been written to the table yet.
#[derive(Debug, Clone)]
pub(crate) struct LateConfirm {
    pub(crate) row: i64,
    pub(crate) receipt: Receipt,
    pub(crate) version: Version,
    /// The last time at which this relay is known to have held the row's lock. If the row is FAILED and its
    /// `last_retried_at` is later, an operator may have asked for the event to be sent again. This old confirm must
    /// then not mark the row as published.
    pub(crate) since: Instant,
}

/// The result of marking events as published after their claim has ended.
#[derive(Debug, Default)]
pub(crate) struct PendingConfirmsResult {
    /// The rows that are PUBLISHED now, or that were deleted because `retention` is zero.
    pub(crate) written: Vec<i64>,
    /// The rows whose confirm the table rejected.
    pub(crate) refused: Vec<RejectedRow>,
    /// The rows whose confirm is still pending, because the table rejected it or another transaction has locked the
    /// row.
    pub(crate) open: Vec<i64>,
}

/// Marks the rows of `confirms` as PUBLISHED, unless a row was finished, retried or replaced in the meantime. Skips
/// rows that other transactions have locked.
pub(crate) fn write_confirms(outbox: &mut Outbox, confirms: &[LateConfirm]) -> Result<PendingConfirmsResult> {
    outbox.with_session(|pooled| {
        pooled.session.ensure_writable()?;
        let confirms = confirms.to_vec();
        let statements = Arc::clone(&pooled.statements);
        pooled.session.call("marking confirmed events as PUBLISHED", move |client| {
            Settle { client, statements: &statements, began: Instant::now() }.late(&confirms)
        })
    })
}

impl Settle<'_> {
    fn late(&mut self, confirmed: &[LateConfirm]) -> Result<PendingConfirmsResult> {
        let ids: Vec<i64> = confirmed.iter().map(|confirm| confirm.row).collect();
        let retried: Vec<Option<&str>> =
            confirmed.iter().map(|confirm| confirm.version.retried.as_deref()).collect();
        let marks = Vec::from([RETRIED, RESENT].map(|mark| format!("{mark}%")));
        let select_ids = |settle: &mut Self, sql| {
            let ages: Vec<f64> =
                confirmed.iter().map(|confirm| confirm.since.elapsed().as_secs_f64()).collect();
            let identities: Vec<Identity> =
                confirmed.iter().map(|confirm| confirm.version.identity).collect();
            settle.ids(sql, values![ids = &ids, retried = &retried, marks = &marks, ages, identities])
        };

        self.execute(self.statements.of(sql::claim::BEGIN))?;
        let locked = select_ids(self, sql::settle::LATE_LOCK)?;
        let rows: Vec<_> = confirmed
            .iter()
            .filter(|confirm| locked.contains(&confirm.row))
            .map(|confirm| (confirm.row, Settlement::Published(confirm.receipt.clone())))
            .collect();
        let (mut tally, refused) = self.write_bisecting(&rows, BulkWrite::Untried)?;
        let refused = self.unwritten(&rows, &mut tally, refused)?;

        let open = select_ids(self, sql::settle::LATE_OPEN)?;
        self.commit()?;
        let written = rows.iter().map(|(row, _)| *row).filter(|row| !open.contains(row)).collect();
        Ok(PendingConfirmsResult { written, refused, open: open.into_iter().collect() })
    }
}
