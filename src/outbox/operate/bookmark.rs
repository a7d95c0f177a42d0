//! What a replay keeps in the database: its bookmark, and the lock on its queue. The outbox's rows are never written.

use std::collections::BTreeSet;

use postgres::error::SqlState;
use postgres::types::Type;

use super::published::Span;
use super::query::{Bindings, Query, bigint};
use crate::config::TableName;
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::session::{DatabaseSession, Opening};
use crate::outbox::sql::{filled, quoted_replays, quoted_table, sql};
use crate::shell;

const WHAT: &str = "keeping the replay's bookmark";
const LOCKING: &str = "holding the replay's lock";

/// Which replay a bookmark belongs to.
pub(crate) struct ReplayName {
    pub(crate) vhost: String,
    pub(crate) queue: String,
    pub(crate) selection: String,
}

/// How far a replay has come.
pub(crate) struct Bookmark {
    /// What is left to do.
    pub(crate) span: Span,
    pub(crate) refused: u64,
    pub(crate) held_back: u64,
    pub(crate) held_keys: BTreeSet<String>,
}

/// Keeps other replays away from a queue until it is dropped. Its open transaction holds no snapshot and no row.
pub(crate) struct QueueLock(DatabaseSession);

impl Bookmark {
    pub(crate) fn new(span: Span) -> Self {
        Self { span, refused: 0, held_back: 0, held_keys: BTreeSet::new() }
    }

    pub(crate) fn schema_sql(table: &TableName) -> String {
        filled(sql!("schema/0011_replays"), &[("replays", &quoted_replays(table))])
    }
}

impl ReplayName {
    fn parameters(&self) -> Bindings {
        let parts = [&self.vhost, &self.queue, &self.selection];
        parts.into_iter().fold(Bindings::default(), |all, part| all.with(part.clone(), Type::TEXT))
    }
}

impl QueueLock {
    /// Fails if the lock is lost. The server takes it away after `claim_max_idle` without this call.
    pub(crate) fn renew(&mut self) -> Result<()> {
        self.0.call(LOCKING, |client| {
            client.batch_execute(sql!("query/now")).map_err(|it| failure(LOCKING, &it))
        })
    }
}

impl Outbox {
    /// None if another replay holds the lock.
    pub(crate) fn lock_queue(&self, name: &ReplayName) -> Result<Option<QueueLock>> {
        let mut session = Opening::default().open(&self.database)?;
        let begin = session.begin();
        let parameters = Bindings::default()
            .with(quoted_table(self.table()), Type::TEXT)
            .with(name.vhost.clone(), Type::TEXT)
            .with(name.queue.clone(), Type::TEXT)
            .with(self.database.claim_max_idle.as_millis().to_string(), Type::TEXT);
        let is_ours = session.call(LOCKING, move |client| {
            let begun = client.batch_execute(&begin);
            match begun.and_then(|()| client.query_typed(sql!("query/replay_lock"), &parameters.borrowed())) {
                Ok(_) => Ok(true),
                Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Ok(false),
                Err(error) => Err(failure(LOCKING, &error)),
            }
        })?;
        Ok(is_ours.then_some(QueueLock(session)))
    }

    /// Whether the bookmarks' table exists. Fails if the role may not use it.
    fn has_bookmarks(&mut self) -> Result<bool> {
        let table = quoted_replays(self.table());
        let parameters = Bindings::default().with(table.clone(), Type::TEXT);
        match Query::new(WHAT, sql!("query/replay_table"), parameters).row(self)?.get("is_usable")? {
            Some(false) => {
                Err(Error::new(Kind::Denied(Server::Database), format!("{WHAT} is not permitted"))
                    .with_remedy(format!(
                        "the role needs this: grant select, insert, update, delete on {table}"
                    )))
            }
            is_usable => Ok(is_usable.is_some()),
        }
    }

    /// Creates the bookmarks' table if it is missing.
    pub(crate) fn prepare_bookmarks(&mut self) -> Result<()> {
        if !self.has_bookmarks()? {
            let create = Query::new(
                "creating the table for bookmarks",
                sql!("schema/0011_replays"),
                Bindings::default(),
            );
            create.writing().after(sql!("query/replay_table_lock")).rows(self).map_err(
                |error| match error.kind() {
                    Kind::Denied(_) => {
                        let print = shell::outboxd("replay --print-schema", self.table());
                        error.with_remedy(format!("have the outbox's owner run: {print} | psql"))
                    }
                    _ => error,
                },
            )?;
        }
        Ok(())
    }

    pub(crate) fn bookmark(&mut self, name: &ReplayName) -> Result<Option<Bookmark>> {
        if !self.has_bookmarks()? {
            return Ok(None);
        }
        let Some(row) = Query::new(WHAT, sql!("query/replay_read"), name.parameters()).rows(self)?.pop()
        else {
            return Ok(None);
        };
        Ok(Some(Bookmark {
            span: Span { began: row.get("began")?, after: row.get("after_id")?, last: row.get("last_id")? },
            refused: row.count("refused")?,
            held_back: row.count("held_back")?,
            held_keys: row.get::<Vec<String>>("held_keys")?.into_iter().collect(),
        }))
    }

    pub(crate) fn save_bookmark(&mut self, name: &ReplayName, bookmark: &Bookmark) -> Result<()> {
        let parameters = (name.parameters())
            .with(bookmark.span.began, Type::FLOAT8)
            .with(bookmark.span.after, Type::INT8)
            .with(bookmark.span.last, Type::INT8)
            .with(bigint(bookmark.refused), Type::INT8)
            .with(bigint(bookmark.held_back), Type::INT8)
            .with(Vec::from_iter(bookmark.held_keys.iter().cloned()), Type::TEXT_ARRAY);
        Query::new(WHAT, sql!("query/replay_save"), parameters).writing().rows(self).map(drop)
    }

    /// Deletes the bookmarks of all replays to this one's queue.
    pub(crate) fn forget_queue(&mut self, name: &ReplayName) -> Result<()> {
        if self.has_bookmarks()? {
            let parameters =
                Bindings::default().with(name.vhost.clone(), Type::TEXT).with(name.queue.clone(), Type::TEXT);
            Query::new(WHAT, sql!("query/replay_forget"), parameters).writing().rows(self)?;
        }
        Ok(())
    }

    pub(crate) fn delete_bookmark(&mut self, name: &ReplayName) -> Result<()> {
        Query::new(WHAT, sql!("query/replay_finish"), name.parameters()).writing().rows(self).map(drop)
    }
}
