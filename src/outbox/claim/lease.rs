//! An open claim: its session, whose transaction holds the row locks.

use std::time::{Duration, Instant};

use crate::error::Result;
use crate::event::{Identity, Row};
use crate::outbox::PooledSession;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::session::Pending;
use crate::outbox::sql::{self, Run, values};

/// Between two signs of life on a claim's session. A lost claim is noticed this soon.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long the answer is waited for, before the other claims go on.
const KEEP_ALIVE_WAIT: Duration = Duration::from_millis(50);

/// From this age on a claim gives way to a migration. It has handed its followers back, and only waits for the broker.
const YIELD_TO_MIGRATION_AFTER: Duration = Duration::from_secs(2);

/// What is known of an open claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lease {
    Held,
    /// The server has not answered yet. The claim may be lost, so none of its events may be sent.
    InDoubt,
    BlocksMigration,
}

/// Events that are this relay's alone while it holds the claim.
///
/// Settling consumes it. If it is dropped instead, its session closes and the server frees the rows.
#[doc(alias = "OpenClaim")]
pub struct Claim {
    pub(in crate::outbox) pooled: PooledSession,
    /// Just after its rows were locked.
    pub(in crate::outbox) claimed: Instant,
    pub(in crate::outbox) rows: Vec<(i64, Identity)>,
    touched: Instant,
    /// The answer to a sign of life, and when it came.
    touching: Option<Pending<(Lease, Instant)>>,
}

impl std::fmt::Debug for Claim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("claim")
    }
}

impl Claim {
    pub(super) fn new(pooled: PooledSession, rows: &[Row]) -> Self {
        let now = Instant::now();
        let rows = rows.iter().map(|it| (it.id, it.identity)).collect();
        Self { pooled, claimed: now, rows, touched: now, touching: None }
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

    /// Like [`Claim::touch`], but does not wait for a slow answer.
    pub(crate) fn keep_alive(&mut self) -> Result<Lease> {
        let mut until = Instant::now();
        if self.touching.is_none() && until >= self.touched + KEEP_ALIVE_INTERVAL {
            let what = "keeping a claim alive";
            let is_old = self.claimed.elapsed() >= YIELD_TO_MIGRATION_AFTER;
            self.touching = Some(self.pooled.session.start(what, move |client| {
                let mut ask = |sql| client.value(sql, values![]).map_err(|error| failure(what, &error));
                let blocks = ask(sql::claim::TOUCH)? && is_old && ask(sql::claim::BLOCKS_MIGRATION)?;
                Ok((if blocks { Lease::BlocksMigration } else { Lease::Held }, Instant::now()))
            }));
            until += KEEP_ALIVE_WAIT;
        }
        let Some(touching) = &self.touching else { return Ok(Lease::Held) };
        let Some((lease, at)) = touching.wait(until).transpose()? else { return Ok(Lease::InDoubt) };
        self.touching = None;
        self.touched = at;
        // The process may have been frozen since.
        Ok(if at.elapsed() < KEEP_ALIVE_INTERVAL { lease } else { Lease::InDoubt })
    }

    fn execute(&mut self, what: &'static str, sql: &'static str) -> Result<()> {
        self.pooled
            .session
            .call(what, move |client| client.batch_execute(sql).map_err(|error| failure(what, &error)))
    }
}
