//! A session that listens for commits on the table's channel, and a NOTIFY from a second session to test it.

use std::time::Duration;

use postgres::Client;
use postgres::fallible_iterator::FallibleIterator;

use crate::config::{Database, Secret, TableName};
use crate::error::{Error, Kind, Result, Server};

use super::connect::failure::failure;
use super::connect::session::{DatabaseSession, SessionOpener};
use super::sql::{self, Run, filled, quoted, quoted_table, values};
use super::table::function::Function;
use super::table::{Queried, missing};
use crate::config::url::database::DatabaseAddress;

/// How much longer than its own limit a wait may take.
const SLACK: Duration = Duration::from_secs(5);

/// The most notifications that one wait returns; the next wait returns the rest. Anyone can send them, with up to 8,000
/// bytes each.
const MESSAGES_MAX: usize = 256;

/// Listens for commits on one session. Each test opens a second one.
pub struct Listener {
    /// Where it listens.
    database: Database,
    /// Where events are written, and tests are sent from.
    writers: Database,
    /// Whether the two differ.
    has_own_url: bool,
    session: Option<DatabaseSession>,
    channel: String,
    opening: SessionOpener,
    testing: SessionOpener,
}

impl Listener {
    /// A listener without a session. It listens at `listen_url` if there is one, else where the outbox is.
    /// A `listen_url` without a password uses the database's password command.
    pub fn new(database: &Database, listen_url: Option<&Secret>) -> Self {
        let url = match listen_url.map(|url| url.clone().or_named("listen_url")) {
            Some(url) if DatabaseAddress::has_password(url.expose()) => url,
            Some(url) => url.or_command_of(&database.url),
            None => database.url.clone(),
        };
        Self {
            database: Database { url, ..database.clone() },
            writers: database.clone(),
            has_own_url: listen_url.is_some(),
            session: None,
            channel: String::new(),
            opening: SessionOpener::default(),
            testing: SessionOpener::default(),
        }
    }

    /// The table whose commits it hears of.
    pub fn table(&self) -> &TableName {
        &self.writers.table
    }

    /// The channel; empty before the first `open`.
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// Listens on a new session. Returns whether the table has the trigger that notifies.
    ///
    /// # Errors
    /// The database cannot be reached, or refuses: a standby does. There is no such table.
    pub fn open(&mut self) -> Result<bool> {
        self.session = None;
        let mut session = self.opening.open(&self.database)?;
        let table = self.database.table.clone();
        let (channel, is_told) =
            session.within_limits("beginning to listen", move |client| begin(client, &table))?;
        self.channel = channel.ok_or_else(|| missing(&self.database.table))?;
        self.session = Some(session);
        Ok(is_told)
    }

    /// Whether it listens where the outbox is, and not at a `listen_url` of its own.
    pub fn is_at_outbox(&self) -> bool {
        !self.has_own_url
    }

    /// Waits up to `limit` for notifications, and returns 256 at most.
    ///
    /// # Errors
    /// The session is lost, and so are the notifications sent meanwhile.
    pub fn wait(&mut self, limit: Duration) -> Result<Vec<String>> {
        let what = "listening";
        let mut session = self.session.take().ok_or_else(|| unavailable(what, "there is no session"))?;
        let heard = session.call_for(limit + SLACK, what, move |client| hear(client, limit, what))?;
        self.session = Some(session);
        Ok(heard)
    }

    /// Sends a message from a session of its own, which ends then.
    ///
    /// # Errors
    /// The database cannot be reached, or refuses.
    #[doc(alias = "notify")]
    pub fn tell(&mut self, message: &str) -> Result<()> {
        let mut session = self.testing.open(&self.writers)?;
        let (table, message) = (quoted_table(&self.writers.table), message.to_owned());
        session.within_limits("testing the listener", move |client| {
            client.rows(sql::listen::NOTIFY, values![table, message]).map(drop)
        })
    }

    /// Stops listening. Sends UNLISTEN first, because a pooler hands the session on to others.
    pub fn close(&mut self) {
        if let Some(mut session) = self.session.take() {
            let what = "ending to listen";
            let ended = session.call_for(SLACK, what, move |client| {
                client.batch_execute(sql::listen::END).map_err(|error| failure(what, &error))
            });
            if let Err(error) = ended {
                log::debug!("{error}");
            }
        }
    }
}

/// Sends LISTEN. Returns the channel if the table exists, and whether it has the trigger.
fn begin(client: &mut Client, table: &TableName) -> Queried<(Option<String>, bool)> {
    let values = values![table = quoted_table(table), function = Function::Notify.signature(table)];
    let row = client.row(sql::listen::CHANNEL, values)?;
    let channel: Option<String> = row.try_get("channel")?;
    if let Some(channel) = &channel {
        client.batch_execute(&filled(sql::listen::BEGIN, &[("channel", &quoted(channel))]))?;
    }
    Ok((channel, row.try_get("has_trigger")?))
}

fn hear(client: &mut Client, limit: Duration, what: &str) -> Result<Vec<String>> {
    let failed = |error: postgres::Error| failure(what, &error);
    let first = client.notifications().timeout_iter(limit).next().map_err(failed)?;
    // Those that have arrived with it.
    let more: Vec<_> = client.notifications().iter().take(MESSAGES_MAX - 1).collect().map_err(failed)?;
    if client.is_closed() {
        return Err(unavailable(what, "the server closed the session"));
    }
    Ok(first.iter().chain(&more).map(|it| it.payload().to_owned()).collect())
}

fn unavailable(what: &str, why: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Database), format!("{what} failed: {why}"))
}
