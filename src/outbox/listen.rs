//! Listens on a database session for the notifications that the table's trigger sends at each commit. A second session
//! can send a NOTIFY to test that notifications arrive.

use std::time::Duration;

use postgres::Client;
use postgres::fallible_iterator::FallibleIterator;

use crate::config::{Database, Secret, TableName};
use crate::error::{Error, Kind, Result, Server};

use super::connect::failure::failure;
use super::connect::opener::SessionOpener;
use super::connect::session::DatabaseSession;
use super::sql::{self, ClientExt, quote_identifier, quoted_table, values};
use super::table::function::Function;
use super::table::{QueryResult, missing};
use crate::config::url::database::DatabaseAddress;

/// A call on the session may exceed its own time limit by this much before it is abandoned.
const SLACK: Duration = Duration::from_secs(5);

/// One wait returns at most this many notifications, and the next wait returns the rest. Any role can send
/// notifications of up to 8,000 bytes each, and the limit keeps such a flood out of memory.
const MESSAGES_MAX: usize = 256;

/// Listens on one database session for notifications that events were committed. [`Listener::notify`] opens a second
/// session to send a test notification.
pub(crate) struct Listener {
    /// The database on which the listener runs LISTEN.
    database: Database,
    /// The database into which events are written. Test notifications are sent through it.
    writers: Database,
    /// This is true if `listen_url` is set, so `database` and `writers` may differ.
    has_own_url: bool,
    session: Option<DatabaseSession>,
    /// This is true if a notification has reached the session while it was idle. A transaction pooler forwards no
    /// notification to an idle client.
    has_received: bool,
    channel: String,
    opening: SessionOpener,
    testing: SessionOpener,
}

impl Listener {
    /// Creates a listener, without opening a session yet. It will connect to `listen_url` if that is given, and
    /// otherwise to the outbox's database. A `listen_url` without a password uses the database's password command.
    pub(crate) fn new(database: &Database, listen_url: Option<&Secret>) -> Self {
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
            has_received: false,
            channel: String::new(),
            opening: SessionOpener::default(),
            testing: SessionOpener::default(),
        }
    }

    /// Returns the name of the table whose commits the listener is notified of.
    pub(crate) fn table(&self) -> &TableName {
        &self.writers.table
    }

    /// Returns the name of the notification channel. It is empty until [`Listener::open`] has succeeded.
    pub(crate) fn channel(&self) -> &str {
        &self.channel
    }

    /// Opens a new session and runs LISTEN on it. Returns true if the table has the trigger that sends notifications.
    ///
    /// # Errors
    /// Fails if the database cannot be reached, if the table does not exist, or if the server rejects LISTEN, as a
    /// standby does.
    pub(crate) fn open(&mut self) -> Result<bool> {
        self.session = None;
        let mut session = self.opening.open(&self.database)?;
        let table = self.database.table.clone();
        let Listening { channel, has_trigger } =
            session.change("starting to listen for notifications", move |client| begin(client, &table))?;
        self.channel = channel.ok_or_else(|| missing(&self.database.table))?;
        self.session = Some(session);
        // Even a transaction pooler forwards the notifications that arrive during a statement. The listener discards
        // them here, so that `close` still runs UNLISTEN behind such a pooler.
        self.wait(Duration::ZERO)?;
        self.has_received = false;
        Ok(has_trigger)
    }

    /// Returns true if the listener connects to the outbox's own database URL, and false if it uses a `listen_url`.
    pub(crate) fn is_at_outbox(&self) -> bool {
        !self.has_own_url
    }

    /// Waits up to `limit` for notifications, and returns the payloads of at most 256 of them.
    ///
    /// # Errors
    /// Fails if the session is not open or is lost. Notifications that are sent before the next [`Listener::open`] are
    /// missed.
    pub(crate) fn wait(&mut self, limit: Duration) -> Result<Vec<String>> {
        let what = "listening";
        let Some(mut session) = self.session.take() else {
            return Err(unavailable(what, "the listener is not connected to the database"));
        };
        let payloads = session.call_for(limit + SLACK, what, move |client| receive(client, limit, what))?;
        self.session = Some(session);
        self.has_received |= !payloads.is_empty();
        Ok(payloads)
    }

    /// Sends `message` as a notification on the table's channel, from a separate session that is closed afterwards.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn notify(&mut self, message: &str) -> Result<()> {
        let mut session = self.testing.open(&self.writers)?;
        let table = quoted_table(&self.writers.table);
        let message = message.to_owned();
        session.change("sending a test notification", move |client| {
            client.rows(sql::listen::NOTIFY, values![table, message]).map(drop)
        })
    }

    /// Stops listening and closes the session.
    ///
    /// A session that has received nothing may be behind a transaction pooler, which would hand the listening
    /// connection to other clients. So that session runs UNLISTEN first. Any other session skips UNLISTEN, because the
    /// server would answer only after all pending notifications, and the client library would keep them all in memory.
    pub(crate) fn close(&mut self) {
        let is_silent = !self.has_received && self.wait(Duration::ZERO).is_ok_and(|found| found.is_empty());
        if let Some(mut session) = self.session.take().filter(|_| is_silent) {
            let what = "running UNLISTEN";
            let ended = session.call_for(SLACK, what, move |client| {
                client.batch_execute(&sql::listen::END.text()).map_err(|error| failure(what, &error))
            });
            if let Err(error) = ended {
                log::debug!("{error}");
            }
        }
    }
}

struct Listening {
    /// The name of the table's channel, or `None` if the table does not exist.
    channel: Option<String>,
    /// This is true if the table has the notify trigger.
    has_trigger: bool,
}

/// Runs LISTEN on the table's channel.
fn begin(client: &mut Client, table: &TableName) -> QueryResult<Listening> {
    let values = values![table = quoted_table(table), function = Function::Notify.signature(table)];
    let row = client.row(sql::listen::CHANNEL, values)?;
    let channel: Option<String> = row.try_get("channel")?;
    if let Some(channel) = &channel {
        client.batch_execute(&sql::listen::BEGIN.with("channel", quote_identifier(channel)).text())?;
    }
    Ok(Listening { channel, has_trigger: row.try_get("has_trigger")? })
}

fn receive(client: &mut Client, limit: Duration, what: &str) -> Result<Vec<String>> {
    let failed = |error: postgres::Error| failure(what, &error);
    let first = client.notifications().timeout_iter(limit).next().map_err(failed)?;
    // Also take the notifications that arrived together with the first, without waiting for more.
    let more: Vec<_> = client.notifications().iter().take(MESSAGES_MAX - 1).collect().map_err(failed)?;
    if client.is_closed() {
        return Err(unavailable(what, "the server closed the session"));
    }
    Ok(first.iter().chain(&more).map(|notification| notification.payload().to_owned()).collect())
}

fn unavailable(what: &str, why: &str) -> Error {
    Error::new(Kind::Unavailable(Server::Database), format!("{what} failed: {why}"))
}
