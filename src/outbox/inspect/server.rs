//! Questions about the server: version, clock, time zone, writability, and poolers.

use std::time::{Duration, Instant, SystemTime};

use postgres::Client;

use crate::config::Database;
use crate::error::{Kind, Result};
use crate::outbox::table::Queried;

use super::Inspector;
use super::peers::{self, Peer};
use crate::outbox::connect::failure::standby_missing;
use crate::outbox::connect::session::SessionOpener;
use crate::outbox::connect::target::Commits;
use crate::outbox::operate::{OldSnapshot, SnapshotHolder, read_holders};
use crate::outbox::sql::{self, Run, from_row, limits_begin, quoted_table, values};

/// How often the clock is read. The fastest answer is the most exact.
const CLOCK_LOOKS: usize = 3;

/// Facts about the server and our session.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerFacts {
    /// Such as `15.18`.
    pub version: String,
    /// The major version, such as 15.
    pub major: i32,
    /// The session's role.
    pub role: String,
    /// Whether it is a standby.
    pub is_standby: bool,
    /// The shortest time between a question and its answer.
    pub round_trip: Duration,
    /// By how many seconds its clock is ahead of ours; negative when it is behind. As exact as half the round trip.
    pub clock_ahead_s: f64,
}

impl Inspector {
    /// Reads the server's version, role and clock.
    ///
    /// # Errors
    /// It cannot be reached, or refuses.
    pub fn server(&mut self) -> Result<ServerFacts> {
        self.ask("asking the database about itself", |client| {
            let row = client.row(sql::inspect::SERVER, values![])?;
            let (round_trip, clock_ahead_s) = clock(client)?;
            let major = row.try_get::<_, i32>("version_number")? / 10_000;
            Ok(from_row!(row => ServerFacts { version, role, is_standby; major, round_trip, clock_ahead_s }))
        })
    }

    /// Begins a transaction that might write, and ends it.
    ///
    /// # Errors
    /// Why it takes no writes.
    pub fn try_writing(&mut self) -> Result<()> {
        self.ask("beginning to write", |client| client.batch_execute(sql::session::READ_WRITE))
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
                "synchronous_standby_names is '{names}', with {connected} of {needed} connected"
            )));
        }
        self.session()?.ensure_commits_finish()
    }

    /// The zone in which times without one are read, and how far it is from UTC now, such as `+09:00` for Tokyo.
    ///
    /// # Errors
    /// The server does not know the zone that is configured.
    pub fn zone(&mut self) -> Result<(String, String)> {
        let begin = limits_begin(&self.database);
        let what = "setting the time zone";
        // Errors hide the values that the server quotes, so name the zone here.
        let named = self.database.time_zone.as_ref().map_or(what.into(), |zone| format!("{what} {zone}"));
        self.on_session(what, move |client, _| {
            super::within_limits(client, &begin, &named, |client| {
                let row = client.row(sql::session::ZONE, values![])?;
                Ok((row.try_get("name")?, row.try_get("utc_offset")?))
            })
        })
    }

    /// Whether sessions reach the server without a pooler. Opens a second session to find out.
    ///
    /// # Errors
    /// It cannot be reached, or refuses.
    pub fn is_direct(&mut self) -> Result<bool> {
        self.session()?;
        let database = Database { time_zone: None, ..self.database.clone() };
        let mut session = match SessionOpener::default().open_with_pooler_marker(&database) {
            Ok(session) => session,
            // A plain session works, so it is the mark that was refused. Only poolers do that.
            Err(error) if error.kind() == Kind::Configuration => return Ok(false),
            Err(error) => return Err(error),
        };
        session.within_limits("asking whether the session is the server's own", |client| {
            client.value(sql::session::DIRECT, values![])
        })
    }

    /// Returns the statements that grant the role the system catalogs and functions which `denial` names. The server may
    /// have translated its message, so every word counts as a possible name. Finds none if the lookup is denied too.
    pub(crate) fn catalog_grants(&mut self, denial: &str) -> Vec<String> {
        let words = denial.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: Vec<String> = words.filter(|it| !it.is_empty()).map(String::from).collect();
        let mut grants = Vec::new();
        for statement in [sql::inspect::CATALOG_GRANTS, sql::inspect::FUNCTION_GRANTS] {
            let names = names.clone();
            let found: Result<Vec<String>> = self.ask("looking for missing grants", move |client| {
                client.rows(statement, values![names])?.iter().map(|row| row.try_get("statement")).collect()
            });
            grants.extend(found.unwrap_or_default());
        }
        grants
    }

    /// The sessions of relays on this table, compared with these facts.
    pub(crate) fn peers(&mut self, facts: Vec<String>) -> Result<Vec<Peer>> {
        let table = quoted_table(&self.database.table);
        self.ask("looking for other relays", move |client| Ok(peers::show(client, &table, &facts, None)?.0))
    }

    /// What has kept vacuum from removing dead rows, as [`Outbox::old_snapshots`](crate::outbox::Outbox::old_snapshots).
    ///
    /// # Errors
    /// The database cannot be reached, or refuses.
    pub fn old_snapshots(&mut self, age: Duration, transactions: u64) -> Result<Vec<OldSnapshot>> {
        self.snapshot_holders(age, transactions).map(SnapshotHolder::own)
    }

    /// The same, with the sessions that are only a possible cause.
    pub(crate) fn snapshot_holders(
        &mut self,
        age: Duration,
        transactions: u64,
    ) -> Result<Vec<SnapshotHolder>> {
        self.ask("looking for old snapshots", move |client| read_holders(client, age, transactions))
    }
}

/// The round trip, and by how many seconds the server's clock is ahead.
fn clock(client: &mut Client) -> Queried<(Duration, f64)> {
    let mut best = (Duration::MAX, 0.0);
    for _ in 0..CLOCK_LOOKS {
        let (asked, ours) = (Instant::now(), SystemTime::now());
        let theirs: f64 = client.value(sql::session::NOW, values![])?;
        let took = asked.elapsed();
        let ours = ours.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + took / 2;
        if took < best.0 {
            best = (took, theirs - ours.as_secs_f64());
        }
    }
    Ok(best)
}
