//! An open claim: its session, whose transaction holds the row locks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::Result;
use crate::outbox::Ready;
use crate::outbox::connect::failure::failure;

use super::batch::{Batch, Identity};

/// Events that are this relay's alone while it holds the claim.
///
/// Settling consumes it. If it is dropped instead, its session closes and the server frees the rows.
pub struct Claim {
    pub(in crate::outbox) ready: Ready,
    /// Just after its rows were locked.
    pub(in crate::outbox) claimed: Instant,
    pub(in crate::outbox) identities: Arc<HashMap<i64, Identity>>,
    touched: Instant,
}

impl std::fmt::Debug for Claim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("claim")
    }
}

impl Claim {
    pub(super) fn new(ready: Ready, batch: &Batch) -> Self {
        let now = Instant::now();
        Self { ready, claimed: now, identities: Arc::clone(&batch.identities), touched: now }
    }

    /// Frees the rows at once, unchanged.
    ///
    /// # Errors
    /// The session is lost: the server frees them by itself.
    pub fn give_back(mut self) -> Result<()> {
        self.execute("giving events back", "rollback")
    }

    /// Keeps the claim alive: speaks to the server if that has heard nothing for `after`.
    ///
    /// # Errors
    /// The session is lost, and with it the rows: others may send them from now on.
    pub fn touch(&mut self, after: Duration) -> Result<()> {
        if self.touched.elapsed() < after {
            return Ok(());
        }
        self.touched = Instant::now();
        self.execute("keeping a claim alive", "select")
    }

    fn execute(&mut self, what: &'static str, sql: &'static str) -> Result<()> {
        self.ready
            .session
            .call(what, move |client| client.batch_execute(sql).map_err(|it| failure(what, &it)))
    }
}
