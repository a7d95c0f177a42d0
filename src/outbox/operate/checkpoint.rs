//! Stores a replay's checkpoint in the database, and holds the advisory lock that allows only one replay to a queue.
//! This file never writes the outbox's rows.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use postgres::error::SqlState;

use super::published::Span;
use super::query::Query;
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::sql::{self, ClientExt, Statement, Values, bigint, quoted_replays, quoted_table, values};
use crate::outbox::table::replays;

const WHAT: &str = "accessing the replay's checkpoint";
const LOCKING: &str = "holding the replay's lock";

/// The lock is renewed at this interval. A replay must therefore never block for longer than this.
pub(crate) const RENEWAL: Duration = Duration::from_secs(1);

/// The saved progress of a replay, from which an interrupted replay continues.
#[derive(Default)]
pub(crate) struct Checkpoint {
    /// The part of the table that remains to be replayed.
    pub(crate) span: Span,
    pub(crate) refused: u64,
    pub(crate) held_back: u64,
    pub(crate) held_keys: BTreeSet<String>,
}

/// Reads and writes one replay's row in the checkpoint table. The store writes only while it holds the lock on the
/// queue. A dry run does not take that lock, and so writes nothing.
pub(crate) struct CheckpointStore {
    pub(crate) outbox: Outbox,
    key: Values<'static>,
    /// The session that holds the advisory lock. Its open transaction holds no snapshot and locks no row.
    lock: Option<DatabaseSession>,
    renewed: Instant,
}

impl CheckpointStore {
    /// Creates the store. The questions on its outbox share transactions, because each page of a replay asks several.
    pub(crate) fn new(mut outbox: Outbox, vhost: String, queue: String, selection: String) -> Self {
        outbox.pool.is_sharing = true;
        let key = values![vhost, queue, selection];
        Self { outbox, key, lock: None, renewed: Instant::now() }
    }

    /// Takes the lock on the queue. Returns false if another replay holds the lock.
    pub(crate) fn lock(&mut self) -> Result<bool> {
        let database = &self.outbox.config.database;
        let mut session = SessionOpener::default().open(database)?;
        let begin = session.begin_sql();
        let idle_ms = database.claim_max_idle.as_millis().to_string();
        let parameters = values![table = quoted_table(&database.table), idle_ms].or(&self.key);
        let is_ours = session.call(LOCKING, move |client| {
            match client.batch_execute(&begin).and_then(|()| client.rows(sql::replay::LOCK, parameters)) {
                Ok(_) => Ok(true),
                Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Ok(false),
                Err(error) => Err(failure(LOCKING, &error)),
            }
        })?;
        self.lock = is_ours.then_some(session);
        Ok(is_ours)
    }

    /// Renews the lock if its last renewal was at least `age` ago, and fails if the lock is lost. The server ends the
    /// lock's session once it has been idle for `claim_max_idle`.
    pub(crate) fn keep_lock(&mut self, age: Duration) -> Result<()> {
        let Some(lock) = &mut self.lock else { return Ok(()) };
        if self.renewed.elapsed() < age {
            return Ok(());
        }
        self.renewed = Instant::now();
        lock.call(LOCKING, |client| {
            client.batch_execute(&sql::session::NOW.text()).map_err(|error| failure(LOCKING, &error))
        })
    }

    /// Reads the replay's checkpoint, if there is one. Fails if the checkpoint table is missing, or if the role
    /// lacks privileges on it.
    pub(crate) fn load(&mut self) -> Result<Option<Checkpoint>> {
        let table = quoted_replays(self.outbox.table());
        let denied = Error::new(Kind::Denied(Server::Database), format!("{WHAT} is not permitted"))
            .with_remedy(format!("the role needs the privileges select, insert, update, delete on {table}"));
        let names = values![table, outbox = quoted_table(self.outbox.table())];
        match Query::new(WHAT, sql::replay::TABLE, names).row(&mut self.outbox)?.get("is_usable")? {
            Some(true) => {}
            Some(false) => return Err(denied),
            None => {
                let missing = replays::missing(self.outbox.table());
                return Err(Error::new(Kind::Configuration, missing.text).with_remedy(missing.steps));
            }
        }

        let found = Query::new(WHAT, sql::replay::READ, self.key.clone()).rows(&mut self.outbox)?;
        let Some(row) = found.first() else { return Ok(None) };
        Ok(Some(Checkpoint {
            span: Span { began: row.get("began")?, after: row.get("after_id")?, last: row.get("last_id")? },
            refused: row.count("refused")?,
            held_back: row.count("held_back")?,
            held_keys: row.get::<Vec<String>>("held_keys")?.into_iter().collect(),
        }))
    }

    pub(crate) fn save(&mut self, checkpoint: &Checkpoint) -> Result<()> {
        let parameters = values![
            began = checkpoint.span.began,
            after_id = checkpoint.span.after,
            last_id = checkpoint.span.last,
            refused = bigint(checkpoint.refused),
            held_back = bigint(checkpoint.held_back),
            held_keys = checkpoint.held_keys.iter().cloned().collect::<Vec<_>>(),
        ];
        self.write(sql::replay::SAVE, parameters)
    }

    pub(crate) fn delete(&mut self) -> Result<()> {
        self.write(sql::replay::FINISH, values![])
    }

    /// Deletes the checkpoints of all replays to the queue, and releases the lock.
    pub(crate) fn forget_queue(&mut self) -> Result<()> {
        self.write(sql::replay::FORGET, values![])?;
        self.lock = None;
        Ok(())
    }

    fn write(&mut self, statement: Statement, parameters: Values<'static>) -> Result<()> {
        if self.lock.is_some() {
            // The lock is checked before every write. If it was lost, the checkpoint may now belong to another replay.
            self.keep_lock(Duration::ZERO)?;
            Query::new(WHAT, statement, parameters.or(&self.key)).changing().rows(&mut self.outbox)?;
        }
        Ok(())
    }
}

impl Drop for CheckpointStore {
    fn drop(&mut self) {
        self.outbox.pool.stop_sharing();
    }
}
