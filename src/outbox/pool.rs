//! The pool of PostgreSQL sessions. It reuses a session for as long as `lifetime.rs` allows, and opens further sessions
//! ahead of need during a backlog. The pool does not know what the sessions are used for. `lend.rs` lends them to other
//! threads.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Instant;

use crossbeam_channel::{Receiver, TryRecvError, unbounded};

use crate::config::Database;
use crate::config::Settings;
use crate::error::Result;

use super::claim::idle::IdlePolls;
use super::claim::queries::Begun;
use super::connect::failure::{failure, met_moved_row};
use super::connect::opener::SessionOpener;
use super::connect::session::DatabaseSession;
use super::lifetime::{LOGIN_EVERY, LastLogin, Lifetime};
use super::sql::Statements;
use super::table;
use super::table::definition::TableDefinition;

/// During a backlog, the pool opens sessions ahead of need until it has this number, idle or in use. That is one for
/// each claim that can be open at a time.
pub(super) const SESSIONS_MAX: usize = 4;

/// PostgreSQL fails a statement that tries to lock a row which another transaction has just moved to another partition.
/// The work is then repeated, at most this number of times. The limit can be high, because each such failure means that
/// another transaction has made progress.
const REPEATS_MAX: usize = 64;

/// The work that the pool's owner wants done on a session right after its login, and again before each use.
pub(super) type Preparation = Arc<dyn Fn(&mut PooledSession) -> Result<()> + Send + Sync>;

/// The idle sessions of an outbox, and the sessions that are being pre-opened for it.
pub(crate) struct Pool {
    pub(super) config: Arc<Settings>,
    pub(super) prepare: Preparation,
    /// The sessions that are not in use. The last one is taken first.
    pub(crate) idle: Vec<PooledSession>,
    /// The last idle session, once it has expired. It stays open until it is checked again, or the next session is
    /// prepared. A server without free connections would give its place to another client, and a new relay
    /// would find the table unattended.
    pub(super) expired: Option<PooledSession>,
    pub(super) opening: SessionOpener,
    pub(super) last_login: LastLogin,
    /// This is true within [`Outbox::together`](super::Outbox::together).
    pub(super) is_sharing: bool,
    /// Receives the sessions that background threads are pre-opening.
    preopening: Option<Receiver<Result<PooledSession>>>,
    /// The last time at which pre-opening a session failed. The pool does not try again for [`LOGIN_EVERY`].
    preopen_failed: Option<Instant>,
    /// Each session holds a weak reference to this value, so the weak count is the number of sessions, idle or in use.
    pub(super) members: Arc<()>,
}

/// A database session, together with the SQL statements that were adapted to the table's columns at its last
/// check.
pub(crate) struct PooledSession {
    pub(crate) session: DatabaseSession,
    pub(crate) statements: Arc<Statements>,
    /// The table's columns, as they were at the last check.
    pub(super) definition: Arc<TableDefinition>,
    pub(crate) lifetime: Lifetime,
    /// True if the session is known to reach the server without a pooler.
    pub(crate) is_direct: bool,
    /// True if the session has announced a working relay since the last check of the table.
    pub(super) has_announced: bool,
    /// The facts about its relay for which the session may hold advisory locks.
    pub(super) announced: Option<Vec<String>>,
    /// Set while this session opens a transaction in advance for the next claim (see `claim/ahead.rs`). The claim takes
    /// the transaction over by receiving from this channel.
    pub(super) ahead: Option<Receiver<Begun>>,
    /// Set if the current claim has taken over a transaction that was opened in advance, and so need not send BEGIN.
    pub(super) begun: Option<Begun>,
    pub(super) idle_polls: IdlePolls,
    pub(super) _member: Weak<()>,
}

/// A session that has left the pool, and the result of the work that has run on it.
pub(crate) struct TakenSession<T> {
    pub(crate) pooled: PooledSession,
    pub(crate) result: T,
}

impl Pool {
    pub(super) fn new(config: Arc<Settings>) -> Self {
        Self {
            config,
            prepare: Arc::new(|_| Ok(())),
            idle: Vec::new(),
            expired: None,
            opening: SessionOpener::default(),
            last_login: LastLogin::default(),
            is_sharing: false,
            preopening: None,
            preopen_failed: None,
            members: Arc::default(),
        }
    }

    /// Returns a pool of the same database that has no session.
    fn emptied(&self) -> Self {
        let prepare = Arc::clone(&self.prepare);
        let (opening, last_login) = (self.opening.clone(), self.last_login.clone());
        Self { prepare, opening, last_login, ..Self::new(Arc::clone(&self.config)) }
    }

    /// Runs `work` on a session, and hands the session to the caller. After an error the session is closed, which rolls
    /// back any open transaction.
    ///
    /// The server may have closed an idle session in the meantime. `work` then runs again on a new session, so it must
    /// be safe to repeat.
    pub(crate) fn take_session<T>(
        &mut self,
        mut work: impl FnMut(&mut PooledSession) -> Result<T>,
    ) -> Result<TakenSession<T>> {
        match self.await_preopened() {
            Err(error) if self.expired.is_none() => return Err(error),
            // The login below decides what becomes of the expired session.
            Ok(()) | Err(_) => {}
        }

        if let Some(mut pooled) = self.idle.pop() {
            match self.run_on(&mut pooled, &mut work) {
                Ok(result) => return Ok(TakenSession { pooled, result }),
                Err(error) if !error.is_transient() => return Err(error),
                // The other idle sessions are about as old, so they are probably closed too.
                Err(_) => self.idle.clear(),
            }
        }

        // The session counts before its login ends, because another thread may pre-open sessions meanwhile.
        let member = Arc::downgrade(&self.members);
        let mut pooled = self.keep_or_open()?;
        pooled._member = member;
        let result = self.run_on(&mut pooled, work)?;
        Ok(TakenSession { pooled, result })
    }

    fn run_on<T>(
        &self,
        pooled: &mut PooledSession,
        work: impl FnMut(&mut PooledSession) -> Result<T>,
    ) -> Result<T> {
        // The session may have opened a transaction in advance for a claim that did not come. Dropping this receiver
        // makes the session roll that transaction back before `work` runs.
        pooled.ahead = None;
        pooled.session.is_sharing = self.is_sharing;
        (self.prepare)(pooled)?;
        pooled.run(work)
    }

    /// Opens sessions in the background during a backlog, so that no claim has to wait for the half a dozen round trips
    /// that opening a session takes.
    pub(super) fn preopen_sessions(&mut self) {
        let is_too_soon = self.preopen_failed.is_some_and(|at| at.elapsed() < LOGIN_EVERY);
        self.refresh();
        if self.has_idle() || self.preopening.is_some() || is_too_soon {
            return;
        }

        let (opened, preopening) = unbounded();
        for _ in 0..SESSIONS_MAX.saturating_sub(Arc::weak_count(&self.members)) {
            let config = self.config.clone();
            let opened = opened.clone();
            let member = Arc::downgrade(&self.members);
            let prepare = Arc::clone(&self.prepare);
            let mut opening = self.opening.clone();
            let open = move || {
                let mut pooled = PooledSession::open(&config.database, Some(&config), &mut opening)?;
                prepare(&mut pooled)?;
                Ok(PooledSession { _member: member, ..pooled })
            };
            // If the thread cannot be spawned, no session is pre-opened, and a later claim opens its own.
            let _ = thread::Builder::new().name("outboxd-db".into()).spawn(move || drop(opened.send(open())));
        }
        self.preopening = Some(preopening);
    }

    /// Moves the whole pool out, and leaves an empty one in its place.
    pub(super) fn take(&mut self) -> Self {
        // The borrower may be abandoned while it connects. The empty pool shares the opener, so that a later call
        // resumes that attempt instead of adding one.
        std::mem::replace(self, self.emptied())
    }

    /// Returns a second pool, which gets one of the idle sessions if there is one. The sessions of both pools count
    /// towards one limit.
    pub(super) fn split_off(&mut self) -> Self {
        self.refresh();
        Self {
            idle: self.idle.pop().into_iter().collect(),
            expired: self.expired.take(),
            members: Arc::clone(&self.members),
            ..self.emptied()
        }
    }

    /// Takes back the sessions of a pool from [`Pool::split_off`]. The count of sessions is restored too, because this
    /// pool has lost it if it was lent meanwhile to work that was abandoned.
    pub(super) fn rejoin(&mut self, other: Self) {
        self.idle.splice(..0, other.idle);
        self.members = other.members;
    }

    /// Ends the transactions that questions have left open. A session on which that fails is closed.
    pub(super) fn stop_sharing(&mut self) {
        self.is_sharing = false;
        self.idle.retain_mut(|pooled| pooled.session.stop_sharing().is_ok());
    }

    pub(super) fn close_sessions(&mut self) {
        *self = Self { members: Arc::clone(&self.members), ..self.emptied() };
    }

    /// Collects the sessions that have been pre-opened, and retires the expired ones.
    pub(super) fn refresh(&mut self) {
        while let Some(received) = self.preopening.as_ref().map(Receiver::try_recv) {
            match received {
                Ok(preopened) => drop(self.add(preopened)),
                Err(TryRecvError::Disconnected) => self.preopening = None,
                Err(TryRecvError::Empty) => break,
            }
        }

        while let Some(index) = self.idle.iter().position(|pooled| pooled.lifetime.has_expired()) {
            let expired = self.idle.remove(index);
            // A pooler may let the next login wait until this session has ended.
            if expired.is_direct {
                self.expired = Some(expired);
            }
        }
        if self.has_idle() {
            self.expired = None;
        }
    }

    /// Returns whether a session is idle. That session may have expired since the last [`Pool::refresh`].
    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// If no session is idle, waits for a session that is being pre-opened. Opening has its own deadline, so the wait
    /// is bounded. Fails if every session that it waited for failed to open.
    fn await_preopened(&mut self) -> Result<()> {
        let mut last = Ok(());
        self.refresh();
        while !self.has_idle() {
            let Some(Ok(preopened)) = self.preopening.as_ref().map(Receiver::recv) else { return last };
            last = self.add(preopened);
            self.refresh();
        }
        Ok(())
    }

    fn add(&mut self, preopened: Result<PooledSession>) -> Result<()> {
        if preopened.is_err() {
            self.preopen_failed = Some(Instant::now());
        }
        // A new session goes to the bottom of the list. Recently used sessions are preferred, because their threads
        // have already allocated the memory for a claim.
        self.idle.insert(0, preopened?);
        Ok(())
    }
}

impl PooledSession {
    /// Runs `work`, and repeats it after a rollback if it met a row that had just moved to another partition.
    fn run<T>(&mut self, mut work: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let what = "rolling back";
        let rollback = move |client: &mut postgres::Client| {
            client.batch_execute("rollback").map_err(|error| failure(what, &error))
        };
        for _ in 0..REPEATS_MAX {
            match work(self) {
                Err(error) if met_moved_row(&error) => {
                    if self.session.call(what, rollback).is_err() {
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
        work(self)
    }

    /// Opens a session, checks the table's columns, and adapts the SQL statements to them. `claim` has the relay's
    /// settings; a session that is opened without them must not be used for claims.
    pub(crate) fn open(
        database: &Database,
        claim: Option<&Settings>,
        opening: &mut SessionOpener,
    ) -> Result<Self> {
        Self::new(opening.open(database)?, database, claim)
    }

    pub(super) fn new(
        mut session: DatabaseSession,
        database: &Database,
        claim: Option<&Settings>,
    ) -> Result<Self> {
        let configured = database.clone();
        let age = table::zones::Age::of(claim.and_then(|settings| settings.max_age));
        let definition = session.on_connection("looking at the table", move |connection| {
            let definition = table::check::complete(connection, &configured.table)?;
            table::zones::require_known(connection, &definition, &configured, age)?;
            Ok(definition)
        })?;
        Ok(Self::of_checked(session, Arc::new(definition), database, claim))
    }

    /// Adapts the SQL statements to a table that has passed the checks of a new session.
    pub(super) fn of_checked(
        session: DatabaseSession,
        definition: Arc<TableDefinition>,
        database: &Database,
        claim: Option<&Settings>,
    ) -> Self {
        let on_dead = claim.map(|settings| settings.on_dead).unwrap_or_default();
        let deletes = claim.is_some_and(Settings::deletes_confirmed);
        let mut statements = Statements::new(database, on_dead, definition.capabilities()).deleting(deletes);
        statements.has_transaction_timeout = session.has_transaction_timeout;
        Self {
            idle_polls: IdlePolls::new(database, statements.capabilities),
            session,
            statements: Arc::new(statements),
            definition,
            lifetime: Lifetime::new(None),
            is_direct: false,
            has_announced: false,
            announced: None,
            ahead: None,
            begun: None,
            _member: Weak::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Outbox;

    #[test]
    fn the_movers_session_counts_towards_the_limit_while_it_logs_in() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("postgres://u@{}/d", server.local_addr().unwrap());
        let mut outbox = Outbox::with(&Settings::builder(&url, "amqp://h").build().unwrap());
        let _login = outbox.lend_session().lend_pool(|mover| mover.with_session(|_| Ok(())));
        let _unanswered = server.accept().unwrap();
        assert_eq!(Arc::weak_count(&outbox.pool.members), 1);
    }
}
