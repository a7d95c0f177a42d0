//! The outbox's sessions: reused while they are young, opened ahead for a backlog, and lent to a thread for work
//! that its caller cannot wait for.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError, unbounded};

use crate::config::Database;
use crate::config::Settings;
use crate::error::{Error, Kind, Result};

use super::claim::queries::Hints;
use super::connect::failure::{failure, met_moved_row};
use super::connect::session::{DatabaseSession, Opening};
use super::inspect::Peer;
use super::sql::Statements;
use super::{Outbox, table};

/// How long a session is reused. A smart shutdown waits for all sessions to end. And only a new session notices that the
/// server has become read-only, or that its name leads elsewhere.
const SESSION_LIFE: Duration = Duration::from_secs(30);

/// Spares are opened up to this number of sessions: one for each open claim.
const SESSIONS_MAX: usize = 4;

/// How often work is repeated because a row changed partition. Each time another transaction has made progress.
const REPEATS_MAX: usize = 64;

/// How often [`Outbox::interruptible`] asks whether to go on waiting.
const GIVE_UP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Pool {
    pub(crate) idle: Vec<PooledSession>,
    opening: Opening,
    /// Sessions that are being opened in the background.
    preopening: Option<Receiver<Result<PooledSession>>>,
    preopen_failed: Option<Instant>,
    /// Counts the sessions wherever they are: each holds a weak reference.
    members: Arc<()>,
    /// What sessions show to other relays, and what the last one saw of them.
    pub(super) facts: Vec<String>,
    pub(super) peers: Option<Vec<Peer>>,
}

/// A session on a table that was looked at, with the statements that fit it.
pub(crate) struct PooledSession {
    pub(crate) session: DatabaseSession,
    pub(crate) statements: Arc<Statements>,
    opened: Instant,
    pub(super) has_met_peers: bool,
    /// The other relays, until the pool takes them.
    pub(super) peers: Option<Vec<Peer>>,
    /// A transaction that is opened for the next claim, and one that this claim has taken over: see `claim/ahead.rs`.
    pub(super) ahead: Option<Receiver<Hints>>,
    pub(super) begun: Option<Hints>,
    _member: Weak<()>,
}

/// Work on a thread that has borrowed the sessions at rest. If this is dropped, they close when the work ends.
pub(crate) type Task<T> = Receiver<(Outbox, Result<T>)>;

impl Outbox {
    /// Starts `work`, and does not wait for it.
    pub(crate) fn start<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T> + Send + 'static,
    ) -> Task<T> {
        let pool = std::mem::take(&mut self.pool);
        let (reply, task) = unbounded();
        let mut lent = Self { database: self.database.clone(), config: self.config.clone(), pool, ..*self };
        // Without a thread `reply` is dropped, which `finished` reports.
        let _ = thread::Builder::new().name("outboxd-task".into()).spawn(move || {
            let result = work(&mut lent);
            let _ = reply.send((lent, result));
        });
        task
    }

    /// The task's result, if it is known by `until`. The sessions come back with it.
    pub(crate) fn finished<T>(&mut self, task: &Task<T>, until: Instant) -> Option<Result<T>> {
        match task.recv_deadline(until) {
            Ok((lent, result)) => {
                *self = lent;
                Some(result)
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(_) => Some(Err(Error::new(Kind::Internal, "a database thread did not start, or panicked"))),
        }
    }

    /// Does `work`, and waits for it unless `gives_up`. Work that is given up may still commit.
    pub(crate) fn interruptible<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T> + Send + 'static,
        mut gives_up: impl FnMut() -> bool,
    ) -> Option<Result<T>> {
        let task = self.start(work);
        loop {
            let result = self.finished(&task, Instant::now() + GIVE_UP_CHECK_INTERVAL);
            if result.is_some() || gives_up() {
                return result;
            }
        }
    }

    /// A second outbox with one of the sessions at rest, if that leaves another.
    pub(crate) fn split_off(&mut self) -> Option<Self> {
        if !self.pool.has_session() || self.pool.idle.len() < 2 {
            return None;
        }
        let idle = vec![self.pool.idle.remove(0)];
        let (members, facts) = (Arc::clone(&self.pool.members), self.pool.facts.clone());
        Some(Self { pool: Pool { idle, members, facts, ..Pool::default() }, ..Self::with(&self.config) })
    }

    pub(crate) fn rejoin(&mut self, other: Self) {
        self.pool.idle.splice(..0, other.pool.idle);
    }

    /// Does `work` on a session, which then goes back to rest.
    pub(crate) fn with_session<T>(&mut self, work: impl Fn(&mut PooledSession) -> Result<T>) -> Result<T> {
        let (pooled, done) = self.take_session(work)?;
        self.pool.idle.push(pooled);
        Ok(done)
    }

    /// Does `work` on a session, and hands the session over. An error drops it, and with it any open transaction.
    ///
    /// A resting session may have been closed meanwhile. `work` is then done again on a new one, so it must be repeatable.
    pub(crate) fn take_session<T>(
        &mut self,
        work: impl Fn(&mut PooledSession) -> Result<T>,
    ) -> Result<(PooledSession, T)> {
        self.pool.await_preopened()?;
        if let Some(mut pooled) = self.pool.idle.pop() {
            match self.run_on(&mut pooled, &work) {
                Ok(done) => return Ok((pooled, done)),
                Err(error) if !error.is_transient() => return Err(error),
                // The others are as old, and not worth a try.
                Err(_) => self.pool.idle.clear(),
            }
        }
        let mut pooled = PooledSession::open(&self.database, Some(&self.config), &mut self.pool.opening)?;
        pooled._member = Arc::downgrade(&self.pool.members);
        self.run_on(&mut pooled, &work).map(|done| (pooled, done))
    }

    fn run_on<T>(
        &mut self,
        pooled: &mut PooledSession,
        work: impl Fn(&mut PooledSession) -> Result<T>,
    ) -> Result<T> {
        // Dropping the receiver rolls back.
        pooled.ahead = None;
        pooled.meet_peers(&self.database, &self.pool.facts)?;
        self.pool.peers = pooled.peers.take().or(self.pool.peers.take());
        pooled.run(work)
    }

    /// Opens sessions in the background for a backlog, so that no claim waits for their half a dozen round trips.
    pub(super) fn preopen_sessions(&mut self) {
        let pool = &mut self.pool;
        let is_too_soon = pool.preopen_failed.is_some_and(|at| at.elapsed() < SESSION_LIFE);
        if pool.has_session() || pool.preopening.is_some() || is_too_soon {
            return;
        }
        let (opened, preopening) = unbounded();
        for _ in 0..SESSIONS_MAX.saturating_sub(Arc::weak_count(&pool.members)) {
            let (database, claim, opened) = (self.database.clone(), self.config.clone(), opened.clone());
            let (member, facts) = (Arc::downgrade(&pool.members), pool.facts.clone());
            let open = move || {
                let mut pooled = PooledSession::open(&database, Some(&claim), &mut Opening::default())?;
                pooled.meet_peers(&database, &facts).map(|()| PooledSession { _member: member, ..pooled })
            };
            // Without a thread there is no spare, and a claim opens its session itself.
            let _ = thread::Builder::new().name("outboxd-db".into()).spawn(move || drop(opened.send(open())));
        }
        pool.preopening = Some(preopening);
    }
}

impl Pool {
    pub(super) fn has_session(&mut self) -> bool {
        while let Some(received) = self.preopening.as_ref().map(Receiver::try_recv) {
            match received {
                Ok(preopened) => drop(self.add(preopened)),
                Err(TryRecvError::Disconnected) => self.preopening = None,
                Err(TryRecvError::Empty) => break,
            }
        }
        self.idle.retain(|pooled| pooled.opened.elapsed() < SESSION_LIFE);
        !self.idle.is_empty()
    }

    /// If no session rests, waits for the spares that are being opened, which have their own deadlines. Fails if all do.
    fn await_preopened(&mut self) -> Result<()> {
        let mut last = Ok(());
        while !self.has_session() {
            let Some(Ok(preopened)) = self.preopening.as_ref().map(Receiver::recv) else { return last };
            last = self.add(preopened);
        }
        Ok(())
    }

    fn add(&mut self, preopened: Result<PooledSession>) -> Result<()> {
        // At the bottom: sessions that were used last come first, and their threads have their memory already.
        preopened
            .map(|pooled| self.idle.insert(0, pooled))
            .inspect_err(|_| self.preopen_failed = Some(Instant::now()))
    }
}

impl PooledSession {
    /// Does `work`, and again if it met a row that changed partition.
    fn run<T>(&mut self, work: impl Fn(&mut Self) -> Result<T>) -> Result<T> {
        let what = "rolling back";
        let rollback = move |client: &mut postgres::Client| {
            client.batch_execute("rollback").map_err(|error| failure(what, &error))
        };
        for _ in 0..REPEATS_MAX {
            match work(self) {
                Err(error) if met_moved_row(&error) => self.session.call(what, rollback).or(Err(error))?,
                done => return done,
            }
        }
        work(self)
    }

    /// Without a claim's configuration it is not for claiming.
    pub(crate) fn open(database: &Database, claim: Option<&Settings>, opening: &mut Opening) -> Result<Self> {
        let mut session = opening.open(database)?;
        let table = database.table.clone();
        let begin = session.begin();
        let shape = session
            .call("looking at the table", move |client| table::check::complete(client, &begin, &table))?;
        let on_dead = claim.map(|it| it.on_dead).unwrap_or_default();
        let deletes = claim.is_some_and(Settings::deletes_confirmed);
        let statements = Arc::new(Statements::new(database, on_dead, shape.fit()).deleting(deletes));
        Ok(Self {
            session,
            statements,
            opened: Instant::now(),
            has_met_peers: false,
            peers: None,
            ahead: None,
            begun: None,
            _member: Weak::new(),
        })
    }
}
