//! Keeps, replaces or renews a session that has expired. `lifetime.rs` decides whether it may be kept.

use std::sync::Arc;

use super::connect::session::DatabaseSession;
use super::connect::target::Origin;
use super::lifetime::Lifetime;
use super::pool::{Pool, PooledSession, SESSIONS_MAX};
use crate::error::{Error, Result};

impl Pool {
    /// Keeps, replaces or closes a session that has expired. An owner that pauses for long calls this meanwhile, so
    /// that its session does not delay a smart shutdown of the server.
    pub(crate) fn tend(&mut self) {
        self.refresh();
        if self.expired.is_some() {
            // The owner's next work reports the error if it occurs again.
            let taken = self.take_session(|_| Ok(()));
            self.idle.extend(taken.map(|taken| taken.pooled));
        }
    }

    /// Returns the expired session if a login lets it be kept, and otherwise a new one. The expired session is closed
    /// only once the new one is prepared. If the server has no free connection, the expired session is renewed instead.
    pub(super) fn keep_or_open(&mut self) -> Result<PooledSession> {
        if Arc::weak_count(&self.members) > SESSIONS_MAX {
            self.expired = None;
        }
        let may_keep = match &self.expired {
            Some(expired) => !expired.lifetime.is_busy(),
            // Only a relay without a pooler records its logins, so a command never spends a round trip on its origin.
            None => self.last_login.is_being_repeated(),
        };
        // Another pool's login may have confirmed the session already.
        if let Some(kept) = self.keep_expired() {
            return Ok(kept);
        }
        let opened = self.log_in(may_keep);
        if let Some(kept) = self.keep_expired() {
            return Ok(kept);
        }

        let mut expired = self.expired.take();
        let is_full = opened.as_ref().is_err_and(Error::lacks_free_connection);
        let (mut session, origin) = match expired.take_if(|_| is_full) {
            // A session that cannot be renewed is closed, which may free a connection.
            Some(expired) => {
                (expired.session.renew().or_else(|_| self.opening.open(&self.config.database))?, None)
            }
            None => opened?,
        };
        let is_direct = origin.is_some() && session.keep_if_direct() == Ok(true);
        let mut pooled = PooledSession { lifetime: Lifetime::new(origin), is_direct, ..self.check(session)? };
        (self.prepare)(&mut pooled)?;
        drop(expired);
        Ok(pooled)
    }

    /// Opens a session, and reads its origin if `may_keep` is true. If the role may not read that, no session is kept.
    fn log_in(&mut self, may_keep: bool) -> Result<(DatabaseSession, Option<Origin>)> {
        let mut session = self.opening.open(&self.config.database)?;
        let origin = may_keep.then(|| session.origin(&self.config.database.table).ok()).flatten();
        if let Some(origin) = &origin {
            self.last_login.record(origin.clone());
        }
        Ok((session, origin))
    }

    /// Checks the table again on the expired session and returns that session, if the last login lets it be kept. A
    /// session on which the check fails is closed, and a new session reports the error if it occurs again.
    fn keep_expired(&mut self) -> Option<PooledSession> {
        let lifetime = self.expired.as_ref()?.lifetime.extended(&self.last_login)?;
        let PooledSession { session, announced, .. } = self.expired.take()?;
        let mut pooled = PooledSession { lifetime, is_direct: true, announced, ..self.check(session).ok()? };
        (self.prepare)(&mut pooled).ok()?;
        Some(pooled)
    }

    fn check(&self, mut session: DatabaseSession) -> Result<PooledSession> {
        session.is_sharing = self.is_sharing;
        PooledSession::new(session, &self.config.database, Some(&self.config))
    }
}
