//! An open claim owns the session whose transaction holds the row locks. This file keeps that transaction alive and
//! detects its loss. It writes no outcomes.

use std::time::{Duration, Instant};

use crate::error::Result;
use crate::event::{Identity, Row};
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::session::PendingCall;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{self, ClientExt, values};

/// The time between two keep-alive statements on a claim's session. The relay notices a lost claim within about this
/// time.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long `keep_alive` waits for the server's answer before it lets the relay go on with its other claims.
const KEEP_ALIVE_WAIT: Duration = Duration::from_millis(50);

/// Once a claim has been open this long, each keep-alive also checks whether a migration is waiting for the claim's
/// locks. The relay can then end the claim early. A younger claim is not checked, because it usually ends soon by
/// itself.
const YIELD_TO_MIGRATION_AFTER: Duration = Duration::from_secs(2);

/// The state of an open claim's row locks, as far as the relay knows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lease {
    /// The server has answered recently, so the claim still holds its locks.
    Held,
    /// The server has not answered the last keep-alive in time. The claim may be lost, so none of its events may be
    /// sent.
    InDoubt,
    /// The claim holds its locks, but a migration is waiting for it to end.
    BlocksMigration,
}

/// An open transaction that has locked a batch of events. No other relay can send these events while the claim exists.
///
/// Settling consumes the claim. If the claim is dropped instead, its session closes and the server releases the rows.
pub(crate) struct Claim {
    pub(in crate::outbox) pooled: PooledSession,
    /// The time just after the rows were locked.
    pub(in crate::outbox) claimed: Instant,
    /// The id of each claimed row, and a number that identifies the event in that row. If the locks are lost, the
    /// number shows whether the row still holds the same event.
    pub(in crate::outbox) rows: Vec<(i64, Identity)>,
    /// The time of the last keep-alive, or of the claim if there has been none.
    touched: Instant,
    /// The keep-alive statement that is running, if any. Its result includes the time at which the server answered.
    touching: Option<PendingCall<(Lease, Instant)>>,
}

impl std::fmt::Debug for Claim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("claim")
    }
}

impl Claim {
    pub(super) fn new(pooled: PooledSession, rows: &[Row]) -> Self {
        let now = Instant::now();
        let rows = rows.iter().map(|row| (row.id, row.identity)).collect();
        Self { pooled, claimed: now, rows, touched: now, touching: None }
    }

    /// Rolls the claim back, which releases its rows at once and leaves them unchanged. The session returns to the
    /// pool of `outbox`.
    ///
    /// # Errors
    /// Fails if the session is lost. The server then releases the rows by itself.
    pub(crate) fn give_back(mut self, outbox: &mut Outbox) -> Result<()> {
        self.execute("releasing claimed events", "rollback")?;
        outbox.pool.idle.push(self.pooled);
        Ok(())
    }

    /// Sends a statement about once a second, so that the server does not end the claim's transaction for being idle,
    /// and returns whether the claim still holds its locks. If the server is slow to answer, returns [`Lease::InDoubt`]
    /// instead of waiting.
    pub(crate) fn keep_alive(&mut self) -> Result<Lease> {
        let mut until = Instant::now();
        if self.touching.is_none() && until >= self.touched + KEEP_ALIVE_INTERVAL {
            let what = "keeping the claimed events locked";
            let is_old = self.claimed.elapsed() >= YIELD_TO_MIGRATION_AFTER;
            self.touching = Some(self.pooled.session.start(what, move |client, _| {
                let mut query = |sql| client.value(sql, values![]).map_err(|error| failure(what, &error));
                let blocks = query(sql::claim::TOUCH)? && is_old && query(sql::claim::BLOCKS_MIGRATION)?;
                Ok((if blocks { Lease::BlocksMigration } else { Lease::Held }, Instant::now()))
            }));
            until += KEEP_ALIVE_WAIT;
        }

        let Some(touching) = &self.touching else { return Ok(Lease::Held) };
        let Some((lease, answered_at)) = touching.wait(until).transpose()? else { return Ok(Lease::InDoubt) };
        self.touching = None;
        self.touched = answered_at;
        // An old answer does not prove that the locks are still held. This process may have been suspended since the
        // answer arrived, and the server may have ended the idle transaction meanwhile.
        Ok(if answered_at.elapsed() < KEEP_ALIVE_INTERVAL { lease } else { Lease::InDoubt })
    }

    fn execute(&mut self, what: &'static str, sql: &'static str) -> Result<()> {
        self.pooled
            .session
            .call(what, move |client| client.batch_execute(sql).map_err(|error| failure(what, &error)))
    }
}
