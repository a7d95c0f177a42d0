//! Writing confirms without a claim: those that outlived their claim, and those that the table refused before.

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
use super::{Settle, Unsettled};

/// A confirm that is not in the table yet.
#[derive(Debug, Clone)]
pub(crate) struct LateConfirm {
    pub(crate) row: i64,
    pub(crate) receipt: Receipt,
    pub(crate) version: Version,
    /// When the event was last known to be ours. A FAILED row with a later attempt may have been retried since, so the
    /// confirm is not good for it.
    pub(crate) since: Instant,
}

/// What became of such confirms.
#[derive(Debug, Default)]
#[doc(alias = "PendingConfirmsResult")]
pub struct Late {
    /// The rows that are PUBLISHED now, or deleted by a `retention` of zero.
    pub written: Vec<i64>,
    /// The rows that the table refused.
    pub refused: Vec<Unsettled>,
    /// The rows that still have to be written: refused, or locked by others.
    pub open: Vec<i64>,
}

/// Marks the rows as PUBLISHED that these confirms are still good for. Does not wait for rows that others have locked.
pub(crate) fn write_confirms(outbox: &mut Outbox, confirms: &[LateConfirm]) -> Result<Late> {
    outbox.with_session(|pooled| {
        let (confirms, statements) = (confirms.to_vec(), Arc::clone(&pooled.statements));
        pooled.session.call("writing late confirms", move |client| {
            Settle { client, statements: &statements, began: Instant::now() }.late(&confirms)
        })
    })
}

impl Settle<'_> {
    fn late(&mut self, confirmed: &[LateConfirm]) -> Result<Late> {
        let ids: Vec<i64> = confirmed.iter().map(|it| it.row).collect();
        let retried: Vec<Option<&str>> = confirmed.iter().map(|it| it.version.retried.as_deref()).collect();
        let marks = Vec::from([RETRIED, RESENT].map(|mark| format!("{mark}%")));
        let ask = |settle: &mut Self, sql: &str| {
            let ages: Vec<f64> = confirmed.iter().map(|it| it.since.elapsed().as_secs_f64()).collect();
            let identities: Vec<Identity> = confirmed.iter().map(|it| it.version.identity).collect();
            settle.ids(sql, values![ids = &ids, retried = &retried, marks = &marks, ages, identities])
        };
        self.execute(sql::claim::BEGIN)?;
        let ours = ask(self, sql::settle::LATE_LOCK)?;
        let rows = confirmed.iter().filter(|it| ours.contains(&it.row));
        let rows: Vec<_> = rows.map(|it| (it.row, Settlement::Published(it.receipt.clone()))).collect();
        let (mut tally, refused) = self.write_bisecting(&rows, BulkWrite::Untried)?;
        let refused = self.unwritten(&rows, &mut tally, refused)?;
        let open = ask(self, sql::settle::LATE_OPEN)?;
        self.commit()?;
        let written = rows.iter().map(|(row, _)| *row).filter(|row| !open.contains(row)).collect();
        Ok(Late { written, refused, open: open.into_iter().collect() })
    }
}
