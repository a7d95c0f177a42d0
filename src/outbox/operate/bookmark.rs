//! What a replay keeps in the database: its bookmark, and the lock on its queue. The outbox's rows are never written.

use std::collections::BTreeSet;

use postgres::error::SqlState;

use super::published::Span;
use super::query::Query;
use crate::config::TableName;
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::Outbox;
use crate::outbox::connect::failure::failure;
use crate::outbox::connect::session::{DatabaseSession, Opening};
use crate::outbox::sql::{self, Run, Values, bigint, filled, quoted_replays, quoted_table, schema, values};
use crate::shell;

const WHAT: &str = "keeping the replay's checkpoint";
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
        filled(schema!("0011_replays"), &[("replays", &quoted_replays(table))])
    }
}

impl ReplayName {
    fn parameters(&self) -> Values<'static> {
        values![].or(&values![
            vhost = self.vhost.clone(),
            queue = self.queue.clone(),
            selection = self.selection.clone()
        ])
    }
}

impl QueueLock {
    /// Fails if the lock is lost. The server takes it away after `claim_max_idle` without this call.
    pub(crate) fn renew(&mut self) -> Result<()> {
        self.0.call(LOCKING, |client| {
            client.batch_execute(sql::session::NOW).map_err(|it| failure(LOCKING, &it))
        })
    }
}

impl Outbox {
    /// None if another replay holds the lock.
    pub(crate) fn lock_queue(&self, name: &ReplayName) -> Result<Option<QueueLock>> {
        let mut session = Opening::default().open(&self.database)?;
        let begin = session.begin();
        let idle_ms = self.database.claim_max_idle.as_millis().to_string();
        let parameters = values![table = quoted_table(self.table()), idle_ms].or(&name.parameters());
        let is_ours = session.call(LOCKING, move |client| {
            let begun = client.batch_execute(&begin);
            match begun.and_then(|()| client.rows(sql::replay::LOCK, parameters)) {
                Ok(_) => Ok(true),
                Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Ok(false),
                Err(error) => Err(failure(LOCKING, &error)),
            }
        })?;
        Ok(is_ours.then_some(QueueLock(session)))
    }

    /// Whether the checkpoint table exists. Fails if the role may not use it.
    fn has_bookmarks(&mut self) -> Result<bool> {
        let table = quoted_replays(self.table());
        let parameters = values![table = table.clone()];
        match Query::new(WHAT, sql::replay::TABLE, parameters).row(self)?.get("is_usable")? {
            Some(false) => {
                Err(Error::new(Kind::Denied(Server::Database), format!("{WHAT} is not permitted"))
                    .with_remedy(format!(
                        "the role needs this: grant select, insert, update, delete on {table}"
                    )))
            }
            is_usable => Ok(is_usable.is_some()),
        }
    }

    /// Creates the checkpoint table if it is missing.
    pub(crate) fn prepare_bookmarks(&mut self) -> Result<()> {
        if !self.has_bookmarks()? {
            let create = Query::new("creating the checkpoint table", schema!("0011_replays"), values![]);
            create.writing().after(sql::replay::TABLE_LOCK).rows(self).map_err(|error| {
                match error.kind() {
                    Kind::Denied(_) => {
                        let print = shell::outboxd("replay --print-schema", self.table());
                        error.with_remedy(format!("have the outbox's owner run: {print} | psql"))
                    }
                    _ => error,
                }
            })?;
        }
        Ok(())
    }

    pub(crate) fn bookmark(&mut self, name: &ReplayName) -> Result<Option<Bookmark>> {
        if !self.has_bookmarks()? {
            return Ok(None);
        }
        let Some(row) = Query::new(WHAT, sql::replay::READ, name.parameters()).rows(self)?.pop() else {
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
        let parameters = values![
            began = bookmark.span.began,
            after_id = bookmark.span.after,
            last_id = bookmark.span.last,
            refused = bigint(bookmark.refused),
            held_back = bigint(bookmark.held_back),
            held_keys = Vec::from_iter(bookmark.held_keys.iter().cloned())
        ]
        .or(&name.parameters());
        Query::new(WHAT, sql::replay::SAVE, parameters).writing().rows(self).map(drop)
    }

    /// Deletes the bookmarks of all replays to this one's queue.
    pub(crate) fn forget_queue(&mut self, name: &ReplayName) -> Result<()> {
        if self.has_bookmarks()? {
            Query::new(WHAT, sql::replay::FORGET, name.parameters()).writing().rows(self)?;
        }
        Ok(())
    }

    pub(crate) fn delete_bookmark(&mut self, name: &ReplayName) -> Result<()> {
        Query::new(WHAT, sql::replay::FINISH, name.parameters()).writing().rows(self).map(drop)
    }
}
