//! The questions that `check` asks the database, and one that relays ask too. Commits no change, decides nothing.
//!
//! Unlike the outbox itself it does not need the table to be there, or complete.

mod peers;
mod rows;
mod server;
mod table;

use postgres::Client;

use crate::config::Settings;
use crate::config::{Claim, Database};
use crate::error::Result;

use super::connect::session::{DatabaseSession, SessionOpener, within_limits};
use super::sql::Fit;
use super::table::Queried;

pub(super) use peers::Peer;
pub use server::ServerFacts;
pub use table::{Grants, Kind, Onlooker, Plan, Sees};

/// Inspects a server and its outbox. After a failed question, the next one gets a new session.
pub struct Inspector {
    database: Database,
    config: Settings,
    opening: SessionOpener,
    session: Option<DatabaseSession>,
    /// Set by `payload_type`.
    fit: Fit,
    /// The rows that `unreadable` found.
    unreadable: Vec<i64>,
}

impl Inspector {
    /// Opens no session yet.
    pub fn new(database: &Database, claim: &Claim) -> Self {
        Self::with(&claim.over(Settings { database: database.clone(), ..Settings::defaults() }))
    }

    pub(crate) fn with(settings: &Settings) -> Self {
        Self {
            database: settings.database.clone(),
            config: settings.clone(),
            opening: SessionOpener::default(),
            session: None,
            fit: Fit::default(),
            unreadable: Vec::new(),
        }
    }

    fn session(&mut self) -> Result<&mut DatabaseSession> {
        let session = match self.session.take() {
            Some(session) => session,
            // An unknown zone would fail every question. `zone` tests it separately.
            None => self.opening.open(&Database { time_zone: None, ..self.database.clone() })?,
        };
        Ok(self.session.insert(session))
    }

    /// Asks something in a transaction of its own, within limits.
    fn ask<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(&mut Client) -> Queried<T> + Send + 'static,
    ) -> Result<T> {
        self.on_session(what, move |client, begin| within_limits(client, begin, what, work))
    }

    fn on_session<T: Send + 'static>(
        &mut self,
        what: &'static str,
        work: impl FnOnce(&mut Client, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let session = self.session()?;
        let begin = session.begin();
        let asked = session.call(what, move |client| work(client, &begin));
        if asked.is_err() {
            // It may be in the middle of a transaction.
            self.session = None;
        }
        asked
    }
}
