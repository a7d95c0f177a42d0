//! Inspects the PostgreSQL server: its version, clock and time zone, whether it accepts writes, and whether it is
//! behind a pooler.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use postgres::Client;

use crate::config::Database;
use crate::error::{Kind, Result};
use crate::outbox::connect::failure::failure;
use crate::outbox::table::QueryResult;

use super::Inspector;
use super::peers::{self, Peers};
use crate::outbox::connect::failure::standby_missing;
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::target::Commits;
use crate::outbox::operate::{LOOKING_FOR_SNAPSHOTS, OldSnapshot, read_holders};
use crate::outbox::read_only;
use crate::outbox::sql::{self, ClientExt, from_row, limits_begin, quoted_table, values};

/// Facts about the server and our session.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ServerFacts {
    /// The server's version, such as `15.18`.
    pub(crate) version: String,
    /// The major version, such as 15.
    pub(crate) major: i32,
    /// The session's role.
    pub(crate) role: String,
    /// This is true if the server is a standby.
    pub(crate) is_standby: bool,
    /// The shortest round trip to the server that was measured.
    pub(crate) round_trip: Duration,
    /// The number of seconds by which the server's clock is ahead of the local clock, or negative if it is behind. The
    /// value is accurate to half of a round trip.
    pub(crate) clock_ahead_s: f64,
}

impl Inspector {
    /// Reads the server's version, role and clock.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn server(&mut self) -> Result<ServerFacts> {
        let at_login = self.session()?.round_trip;
        let facts = self.ask("reading the server's version and clock", server_facts)?;
        Ok(ServerFacts { round_trip: facts.round_trip.min(at_login), ..facts })
    }

    /// Tests whether the session may write. Nothing is written.
    ///
    /// # Errors
    /// Fails if the server cannot be reached or the session is read-only. The error gives the reason.
    pub(crate) fn try_writing(&mut self) -> Result<()> {
        let Err(error) = self.session()?.ensure_not_read_only() else { return Ok(()) };
        match self.ask(read_only::WHAT, read_only::remedy) {
            Ok(Some(remedy)) => Err(error.with_remedy(remedy)),
            // The session is read-only even if its role may not read where that is set.
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Fails if a commit would wait for a synchronous standby that is gone or does not answer. Commits nothing itself.
    pub(crate) fn ensure_standbys(&mut self) -> Result<()> {
        if self.session()?.commits == Commits::Local {
            return Ok(());
        }
        let (names, needed, connected): (String, i64, i64) =
            self.ask("looking for synchronous standbys", |client| {
                let row = client.row(sql::inspect::STANDBYS, values![])?;
                Ok((row.try_get("names")?, row.try_get("needed")?, row.try_get("connected")?))
            })?;
        if connected < needed {
            return Err(standby_missing(&format!(
                "synchronous_standby_names is '{names}', and {connected} of {needed} required standbys \
                 are connected"
            )));
        }
        self.session()?.ensure_writable()
    }

    /// Returns the name of the time zone in which timestamps without a zone are read, and its current offset from UTC,
    /// such as `+09:00` for Tokyo.
    ///
    /// # Errors
    /// Fails if the server cannot be reached, or does not know the configured time zone.
    pub(crate) fn zone(&mut self) -> Result<(String, String)> {
        let what = "setting the time zone";
        let read = |client: &mut Client| {
            let row = client.row(sql::session::ZONE, values![])?;
            Ok((row.try_get("name")?, row.try_get("utc_offset")?))
        };
        let Some(zone) = &self.database.time_zone else { return self.ask(what, read) };
        // Our errors omit the values that the server quotes, so the zone is made part of the operation's name.
        let named = format!("{what} {zone}");
        let begin = limits_begin(&self.database);
        self.on_session(what, move |connection| {
            connection.change_after(&begin, read).map_err(|error| failure(&named, &error))
        })
    }

    /// Starts to test whether sessions reach the server without a pooler, and returns the function that waits for the
    /// answer. The test needs a login of its own, so it runs beside the next questions.
    ///
    /// # Errors
    /// Fails if the database cannot be reached.
    pub(crate) fn start_pooler_test(&mut self) -> Result<impl FnOnce() -> Result<bool> + use<>> {
        self.session()?;
        let database = Database { time_zone: None, ..self.database.clone() };
        let test = move || is_direct(&database);
        let thread = thread::Builder::new().name("outboxd-db".into()).spawn(test.clone());
        Ok(move || thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(test))
    }

    /// Returns the sessions of the relays on this table, compared with `facts`.
    pub(crate) fn peers(&mut self, facts: Vec<String>) -> Result<Peers> {
        let table = quoted_table(&self.database.table);
        let look = move |client: &mut Client| peers::look(client, &table, facts);
        let found = self.outbox().with_session(|pooled| {
            let look = look.clone();
            pooled.session.on_connection(peers::WHAT, move |connection| {
                connection.ask_fact(look).map_err(|error| failure(peers::WHAT, &error))
            })
        });
        match found {
            // An outbox opens no session if the time zone is unknown, but this question needs no zone.
            Err(error) if error.kind() == Kind::Configuration => self.ask(peers::WHAT, look),
            found => found,
        }
    }

    /// Returns the transactions and replication slots that keep vacuum from removing dead rows. The arguments are those
    /// of [`Outbox::old_snapshots`](crate::outbox::Outbox::old_snapshots).
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn snapshot_holders(&mut self, age: Duration, transactions: u64) -> Result<Vec<OldSnapshot>> {
        self.on_session(LOOKING_FOR_SNAPSHOTS, move |connection| read_holders(connection, age, transactions))
    }
}

fn server_facts(client: &mut Client) -> QueryResult<ServerFacts> {
    let started = Instant::now();
    let ours = SystemTime::now();
    let row = client.row(sql::inspect::SERVER, values![])?;
    let round_trip = started.elapsed();

    let ours = ours.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + round_trip / 2;
    let clock_ahead_s = row.try_get::<_, f64>("now")? - ours.as_secs_f64();
    let major = row.try_get::<_, i32>("version_number")? / 10_000;
    Ok(from_row!(row => ServerFacts { version, role, is_standby; major, round_trip, clock_ahead_s }))
}

fn is_direct(database: &Database) -> Result<bool> {
    let mut session = match SessionOpener::default().open_with_pooler_marker(database) {
        Ok(session) => session,
        // A plain session has been opened, so this one failed because of the pooler marker. Only a pooler rejects that
        // marker.
        Err(error) if error.kind() == Kind::Configuration => return Ok(false),
        Err(error) => return Err(error),
    };
    let what = "checking for a connection pooler";
    session.call(what, |client| {
        client.value(sql::session::DIRECT, values![]).map_err(|error| failure(what, &error))
    })
}
