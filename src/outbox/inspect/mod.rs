//! The queries with which `outboxd check` inspects the database. Relays also run those in `peers.rs` and
//! `durability.rs`. This module commits no change, and leaves it to the caller to judge the results.
//!
//! Unlike an `Outbox`, an `Inspector` also works if the table is missing or incomplete.

mod durability;
mod peers;
mod rows;
mod server;
mod table;

use postgres::Client;

use crate::config::Database;
use crate::config::Settings;
use crate::config::url::database::tls::Protection;
use crate::error::Result;

use super::connect::connection::Connection;
use super::connect::failure::failure;
use super::connect::opener::SessionOpener;
use super::connect::session::DatabaseSession;
use super::sql::Capabilities;
use super::table::QueryResult;

pub(crate) use durability::{Durability, durability};
pub(crate) use peers::{
    Announcement, Conditions, Likeness, Meeting, Peer, Peers, RelayFacts, StandBy, meet_peers, peers,
    rehearse_claim, stay_visible,
};
pub(crate) use server::ServerFacts;
pub(crate) use table::{EventKind, Grants, Onlooker, Plan, Sees};

/// Inspects a PostgreSQL server and its outbox table. After a query fails, the next query opens a new session.
pub(crate) struct Inspector {
    database: Database,
    config: Settings,
    opening: SessionOpener,
    session: Option<DatabaseSession>,
    /// The properties of the table that statements depend on. They are defaults until `payload_type` has read the
    /// table.
    capabilities: Capabilities,
    /// The ids of the rows that the method `unreadable` could not read.
    unreadable: Vec<i64>,
}

impl Inspector {
    /// Creates an inspector. It opens its session when the first query needs one.
    pub(crate) fn with(settings: &Settings) -> Self {
        Self {
            database: settings.database.clone(),
            config: settings.clone(),
            opening: SessionOpener::default(),
            session: None,
            capabilities: Capabilities::default(),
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
        Ok(self.session.insert(session))
    }

    /// Returns the protection of the connection to the server, or to the pooler if there is one.
    pub(crate) fn protection(&mut self) -> Result<Protection> {
        Ok(self.session()?.protection)
    }

    /// Runs `work` in a transaction of its own, with the session's time limits. `what` names the operation in errors.
    pub(crate) fn in_transaction<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(&mut Client) -> QueryResult<T> + Send + 'static,
    ) -> Result<T> {
        self.on_session(what, move |connection| {
            connection.change("", work).map_err(|error| failure(what, &error))
        })
    }

    fn on_session<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(&mut Connection<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let result = self.session()?.on_connection(what, work);
        if result.is_err() {
            // The session may be in the middle of a transaction, so it is not used again.
            self.session = None;
        }
        result
    }
}
