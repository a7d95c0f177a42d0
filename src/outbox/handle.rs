//! Defines the handle through which everything else reaches one outbox table. The operator's methods are in
//! `operate/api.rs`, and a relay's claims in `claimer.rs`.

use std::sync::Arc;

use super::connect::connection::Question;
use super::operate::facts::Facts;
use super::pool::{Pool, PooledSession, TakenSession};
use super::sql::Capabilities;
use crate::config::{Settings, TableName};
use crate::error::Result;

/// A handle to one outbox table, with a pool of idle database sessions.
///
/// Under row security, the methods that find, count and change events leave out the hidden rows.
/// [`advice`](Self::advice) reports that.
pub struct Outbox {
    pub(crate) config: Arc<Settings>,
    pub(crate) pool: Pool,
    /// If this is false, no FAILED event counts as having reached `max_failures`.
    pub(crate) knows_max_failures: bool,
    /// The facts that an earlier question of the same [`Outbox::together`] has read.
    pub(super) facts: Option<Facts>,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("database", &self.config.database).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Makes an outbox with the settings of a relay, routes included. A session is opened when one is first needed.
    pub fn with(settings: &Settings) -> Self {
        let config = Arc::new(settings.clone());
        Self { pool: Pool::new(Arc::clone(&config)), config, knows_max_failures: true, facts: None }
    }

    /// Returns a second handle to the same table, which works on `pool`.
    pub(super) fn on(&self, pool: Pool) -> Self {
        Self { config: Arc::clone(&self.config), pool, facts: None, ..*self }
    }

    /// Returns a second handle to the same table, with sessions of its own. One login serves to keep those of both.
    pub(crate) fn beside(&self) -> Self {
        let mut other = Self::with(&self.config);
        other.pool.last_login = self.pool.last_login.clone();
        other
    }

    /// Returns the table's name.
    pub fn table(&self) -> &TableName {
        &self.config.database.table
    }

    /// Runs `work` on a session as [`Pool::take_session`] does, and then returns the session to the pool.
    pub(crate) fn with_session<T>(&mut self, work: impl Fn(&mut PooledSession) -> Result<T>) -> Result<T> {
        let TakenSession { pooled, result } = self.pool.take_session(work)?;
        self.pool.idle.push(pooled);
        Ok(result)
    }

    /// Returns the properties of the table that statements depend on. This opens a session unless one is idle.
    pub(crate) fn capabilities(&mut self) -> Result<Capabilities> {
        self.with_session(|pooled| Ok(pooled.statements.capabilities))
    }

    /// Closes all sessions. A login that hangs is kept, so that the next call resumes it and does not add another.
    pub(crate) fn close_sessions(&mut self) {
        self.pool.close_sessions();
        self.facts = None;
    }

    /// Runs a question, which only reads, within the session's time limits.
    pub(crate) fn ask<T: Send + 'static>(
        &mut self,
        what: &str,
        work: impl Question<T> + Send + 'static,
    ) -> Result<T> {
        self.with_session(|pooled| pooled.session.ask(what, work.clone()))
    }

    /// Runs `work`, and lets its questions share transactions, so that most take one round trip in place of three.
    ///
    /// A shared transaction has one `now()`. So `work` must not expect a question to find an event due that was
    /// appended a moment after an earlier question.
    pub(crate) fn together<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        if self.pool.is_sharing {
            return work(self);
        }
        self.pool.is_sharing = true;
        let sharing = Sharing(self);
        work(sharing.0)
    }

    /// Ends the transaction that the questions so far have shared, before a long wait. Later questions share a new one.
    pub(crate) fn end_shared_transaction(&mut self) {
        let is_sharing = self.pool.is_sharing;
        self.pool.stop_sharing();
        self.pool.is_sharing = is_sharing;
    }
}

/// Ends the sharing when it is dropped, and so also after a panic in an application's callback.
struct Sharing<'a>(&'a mut Outbox);

impl Drop for Sharing<'_> {
    fn drop(&mut self) {
        self.0.facts = None;
        self.0.pool.stop_sharing();
    }
}
