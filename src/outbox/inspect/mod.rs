//! The queries with which `outboxd check` inspects the database. Relays also run those in `peers.rs` and
//! `durability.rs`. This module commits no change, and leaves it to the caller to judge the results.
//!
//! Unlike an `Outbox`, an `Inspector` also works if the table is missing or incomplete.

mod durability;
mod peers;
mod rows;
mod server;
mod table;

use std::sync::Arc;

use crate::config::Database;
use crate::config::Settings;
use crate::config::url::database::tls::Protection;
use crate::error::Result;

use super::Outbox;
use super::connect::connection::{Connection, Question};
use super::connect::failure::failure;
use super::connect::opener::SessionOpener;
use super::connect::session::DatabaseSession;
use super::pool::PooledSession;
use super::sql::Capabilities;
use super::table::definition::TableDefinition;
use super::table::zones::{self, Age};

pub(crate) use durability::{Durability, durability};
pub(crate) use peers::{
    Announcement, Conditions, Likeness, Meeting, Peer, Peers, RelayFacts, SeenRelay, StandBy, meet_peers,
    peers, rehearse_claim, stay_visible,
};
pub(crate) use server::ServerFacts;
pub(crate) use table::{EventKind, Grants, Onlooker, Plan, Sees};

/// Inspects a PostgreSQL server and its outbox table. Its questions share transactions. If its session is lost, the
/// next question opens a new one.
pub(crate) struct Inspector {
    database: Database,
    config: Settings,
    opening: SessionOpener,
    session: Option<DatabaseSession>,
    /// Takes the session over, for the checks that need a complete table.
    outbox: Outbox,
    /// The table's columns, once `payload_type` has found them complete.
    definition: Option<Arc<TableDefinition>>,
    /// The ids of the rows that the method `unreadable` could not read.
    unreadable: Vec<i64>,
}

impl Inspector {
    /// Creates an inspector. It opens its session when the first query needs one.
    pub(crate) fn with(settings: &Settings) -> Self {
        let mut outbox = Outbox::with(settings);
        outbox.pool.is_sharing = true;
        Self {
            outbox,
            database: settings.database.clone(),
            config: settings.clone(),
            opening: SessionOpener::default(),
            session: None,
            definition: None,
            unreadable: Vec::new(),
        }
    }

    fn session(&mut self) -> Result<&mut DatabaseSession> {
        let session = match self.session.take() {
            Some(session) => session,
            // The session gets no time zone, because an unknown zone would make every query fail. The method `zone`
            // tests the configured zone separately.
            None => self.opening.open(&Database { time_zone: None, ..self.database.clone() })?,
        };
        let session = self.session.insert(session);
        session.is_sharing = true;
        Ok(session)
    }

    /// Returns an outbox whose questions share transactions, and gives up the inspector's own session. The outbox
    /// continues on that session, unless it needs one with a time zone, or has to refuse the table for lack of one.
    pub(crate) fn outbox(&mut self) -> &mut Outbox {
        let age = Age::of(self.config.max_age);
        match (self.session.take(), &self.definition) {
            (Some(session), Some(definition))
                if self.database.time_zone.is_none() && !zones::decide_events(definition, age) =>
            {
                let definition = Arc::clone(definition);
                let pooled =
                    PooledSession::of_checked(session, definition, &self.database, Some(&self.config));
                self.outbox.pool.idle.push(pooled);
            }
            (session, _) => close(session),
        }
        &mut self.outbox
    }

    /// Returns the properties of the table that statements depend on, or defaults if the table has not been read.
    fn capabilities(&self) -> Capabilities {
        self.definition.as_deref().map(TableDefinition::capabilities).unwrap_or_default()
    }

    /// Returns the protection of the connection to the server, or to the pooler if there is one.
    pub(crate) fn protection(&mut self) -> Result<Protection> {
        Ok(self.session()?.protection)
    }

    /// Runs a question, as [`Connection::ask`] does with no setup. `what` names the operation in errors.
    pub(crate) fn ask<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl Question<T> + Send + 'static,
    ) -> Result<T> {
        self.on_session(what, move |connection| {
            connection.ask("", work).map_err(|error| failure(what, &error))
        })
    }

    fn on_session<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(&mut Connection<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let session = self.session()?;
        let result = session.on_connection(what, work);
        // Ending the failed transaction shows whether the session has survived the error.
        if result.is_err() && session.call(what, |client| Ok(client.is_closed())).unwrap_or(true) {
            self.session = None;
        }
        result
    }
}

impl Drop for Inspector {
    fn drop(&mut self) {
        close(self.session.take());
        self.outbox.pool.stop_sharing();
    }
}

fn close(session: Option<DatabaseSession>) {
    if let Some(mut session) = session {
        // A session that is lost has no transaction left to end.
        let _ = session.stop_sharing();
    }
}
