//! `init`: creates the table and its functions, or adds what an existing table lacks.
//!
//! It first asks everything that could make it refuse. Then it makes the quick changes in one transaction, and the slow
//! ones without blocking writers. Only one `init` works on a table at a time. If it dies, the next one goes on from there.

use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use postgres::error::SqlState;

use super::function::{Function, FunctionState};
use super::index::{self, IndexState};
use super::shape::{Home, PayloadType, Shape};
use super::wait::{self, PATIENCE, PAUSE};
use super::{Queried, check, ddl, partition, sequence};
use crate::config::{Database, Settings, TableName};
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::connect::failure::failure_needing;
use crate::outbox::connect::session::SessionOpener;
use crate::outbox::sql::{self, Run, quoted_table, values};
use crate::shell;

/// The longest that an init may take in all: building indexes on a large table in use takes its time.
const INIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// What `init` did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Initialised {
    /// The table is new.
    Created,
    /// It was there, and got the columns, the indexes or the function that it lacked, or its sequence was advanced.
    Completed,
    /// Nothing was missing.
    Unchanged,
}

/// The SQL that `init` would apply to a database without the table.
pub fn schema_sql(table: &TableName) -> String {
    let payload = PayloadType::TEXT;
    let functions = ddl::in_schema(table, |table| {
        Function::all(payload).map(|it| it.create(table, payload)).collect::<Vec<_>>().join("\n")
    });
    [ddl::schema_create(table), ddl::create(table), functions].join("\n")
}

/// The SQL that creates the trigger of `init --notify`.
pub fn notify_sql(table: &TableName) -> String {
    Function::Notify.create(table, PayloadType::TEXT)
}

/// Creates the table, or completes it.
///
/// # Errors
/// The database cannot be reached or refuses; the table is not an outbox; another session keeps
/// it waiting for longer than an hour. The log says which.
pub fn init(database: &Database) -> Result<Initialised> {
    apply(database, false)
}

/// Runs [`init`] on the database and table that `settings` name.
///
/// # Errors
/// As [`init`].
pub fn init_with(settings: &Settings) -> Result<Initialised> {
    init(&settings.database)
}

/// Like [`init`], and adds the trigger that notifies relays of commits. Not for writers that use two-phase
/// commit: PostgreSQL refuses that after a NOTIFY.
///
/// # Errors
/// As [`init`]; a function of the trigger's name is something else.
pub fn init_notify(database: &Database) -> Result<Initialised> {
    apply(database, true)
}

/// Runs [`init_notify`] on the database and table that `settings` name.
///
/// # Errors
/// As [`init_notify`].
pub fn init_notify_with(settings: &Settings) -> Result<Initialised> {
    init_notify(&settings.database)
}

fn apply(database: &Database, notifies: bool) -> Result<Initialised> {
    let mut session = match SessionOpener::default().open_with_pooler_marker(database) {
        // A pooler may refuse the mark. A session without it is known as a pooler's, too.
        Err(error) if error.kind() == Kind::Configuration => SessionOpener::default().open(database)?,
        opened => opened?,
    };
    let (begin, database) = (session.begin(), database.clone());
    session.call_for(INIT_MAX, "init", move |client| {
        Init { client, table: &database.table, notifies }.run(&database, &begin)
    })
}

/// Drops the remains of an earlier build, and builds the index unless it `gives_up`.
fn plain_index(client: &mut Client, table: &TableName, suffix: &str, gives_up: bool) -> Queried<()> {
    if index::state(client, table, suffix)? == IndexState::Invalid {
        client.batch_execute(&ddl::index_drop(table, suffix))?;
    }
    if gives_up { Ok(()) } else { client.batch_execute(&ddl::index_create(table, suffix)) }
}

/// Returns false if an optional index cannot hold the table's values, or the role may not add it: see [`upgrade`].
fn build_index(client: &mut Client, home: &Home, suffix: &str) -> Queried<bool> {
    let (table, build) = (&home.table, if home.is_partitioned { partition::index } else { plain_index });
    let is_optional = !index::partial().contains(&suffix);
    match build(client, table, suffix, false) {
        Err(error) if is_optional && error.code() == Some(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
            build(client, table, suffix, true)?;
            log::warn!(
                "table {table} holds an event_id that is too long for an index: shorten it, or create a hash index on event_id"
            );
            Ok(false)
        }
        Err(error)
            if index::DUE.contains(&suffix) && error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) =>
        {
            Ok(false)
        }
        built => built.map(|()| true),
    }
}

/// Returns whether it changed anything. Applications call `init` at their start, also with roles that may change nothing.
/// That must go on working on the table of an earlier release.
fn upgrade(client: &mut Client, statements: &[String]) -> Queried<bool> {
    match client.batch_execute(&statements.join("\n")) {
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(false),
        done => done.map(|()| !statements.is_empty()),
    }
}

/// One run of `init`.
struct Init<'a> {
    client: &'a mut Client,
    table: &'a TableName,
    notifies: bool,
}

impl Init<'_> {
    fn run(&mut self, database: &Database, begin: &str) -> Result<Initialised> {
        let table = self.table;
        self.prepare_session()?;
        let shape = Shape::read(self.client, begin, table)?;
        let home = self.patiently(|client| Home::read(client, table))?;
        check::refuse(table, home.flaw())?;
        if shape.exists() {
            check::try_writes(self.client, begin, &shape)?;
        }
        let indexes = self.indexes_to_build(&shape, &home)?;
        if indexes.contains(&"keys") && shape.column("ordering_key").is_some() {
            self.refuse_long_keys()?;
        }
        let (functions, upgrades) = self.function_changes(&shape, &home)?;
        let changes = [self.table_changes(&shape, &home)?, functions].concat();

        // The statements of one batch are one transaction.
        self.patiently(|client| client.batch_execute(&changes.join("\n")))?;
        let is_upgraded = self.patiently(|client| upgrade(client, &upgrades))?;
        if !shape.exists() {
            return Ok(Initialised::Created);
        }
        let pid = self.patiently(|client| client.row(sql::init::WAIT_LONG, values![])?.try_get("pid"))?;
        let _logging = wait::log_blockers(database.clone(), pid);
        self.patiently(|client| client.batch_execute(&ddl::named(ddl::VALIDATION, table)))?;
        let mut is_changed = is_upgraded || !changes.is_empty();
        if !home.has_autovacuum {
            // Each new partition lacks them, which must not fail an application's start.
            is_changed |= self.patiently(|client| upgrade(client, &[ddl::autovacuum(&home.table)]))?;
        }
        for suffix in indexes {
            is_changed |= self.patiently(|client| build_index(client, &home, suffix))?;
        }
        Ok(if is_changed { Initialised::Completed } else { Initialised::Unchanged })
    }

    fn refuse_long_keys(&mut self) -> Result<()> {
        let question = ddl::named(sql::table::INDEX_LONG_KEY, self.table);
        let row: Option<i64> = self.patiently(|client| client.value(&question, values![]))?;
        let Some(row) = row else { return Ok(()) };
        let what = format!("table {}: the ordering_key of row {row} is too long for an index", self.table);
        Err(Error::new(Kind::Configuration, what)
            .with_remedy("shorten such keys to 1024 bytes, then run init again"))
    }

    /// Sets the session's limits, and waits for other inits.
    fn prepare_session(&mut self) -> Result<()> {
        // A transaction pooler would hand the lock and the limits on to other clients, and no pooler tells its mode.
        if !self.patiently(|client| client.value::<bool>(sql::session::DIRECT, values![]))? {
            let print = self.command(" --print");
            return Err(Error::new(Kind::Configuration, "init reaches the database through a pooler")
                .with_remedy(format!("connect to the server directly, or apply the output of: {print}")));
        }
        self.patiently(|client| client.batch_execute(sql::init::BEGIN))?;
        let (name, started) = (quoted_table(self.table), Instant::now());
        let lock = |client: &mut Client| client.value::<bool>(sql::init::LOCK, values![table = &name]);
        if !self.patiently(lock)? {
            log::info!("init waits for another outboxd init on table {}", self.table);
        }
        while !self.patiently(lock)? {
            if started.elapsed() > PATIENCE {
                let what = format!("another outboxd init has worked on {} for over an hour", self.table);
                return Err(Error::new(Kind::Unavailable(Server::Database), what));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn indexes_to_build(&mut self, shape: &Shape, home: &Home) -> Result<Vec<&'static str>> {
        let mut suffixes = Vec::new();
        let optional = self.patiently(|client| index::optional(client, shape))?;
        for &suffix in index::partial().iter().chain(&optional) {
            match self.patiently(|client| index::state(client, &home.table, suffix))? {
                IndexState::Missing | IndexState::Invalid => suffixes.push(suffix),
                IndexState::Foreign if !optional.contains(&suffix) => {
                    let index = ddl::quoted_index(self.table, suffix);
                    return Err(self.name_taken(&format!("{index} exists and is not an index of")));
                }
                IndexState::Usable | IndexState::Different | IndexState::Foreign => {}
            }
        }
        Ok(suffixes)
    }

    fn table_changes(&mut self, shape: &Shape, home: &Home) -> Result<Vec<String>> {
        let (table, mut changes) = (&home.table, Vec::new());
        if !shape.exists() {
            changes.extend((!home.has_schema).then(|| ddl::schema_create(table)));
            changes.push(ddl::create(table));
            return Ok(changes);
        }
        changes.extend((!shape.is_complete()).then(|| ddl::named(ddl::COLUMNS, table)));
        let Some(sequence) = self.patiently(|client| sequence::read(client, table))? else {
            return Ok(changes);
        };
        if let Some(advance) = sequence.advance {
            changes.push(advance);
        } else if let Some(suggestion) = sequence.finding(self.table) {
            log::warn!("{suggestion}");
        } else if !sequence.is_readable {
            log::warn!(
                "sequence {} was not looked at, as the role may not read it: if the table was moved, run init as its owner",
                sequence.name
            );
        }
        Ok(changes)
    }

    /// The statements that are needed, and those that only add to what an earlier release made.
    fn function_changes(&mut self, shape: &Shape, home: &Home) -> Result<(Vec<String>, Vec<String>)> {
        let (table, payload) = (&home.table, shape.payload());
        let (mut changes, mut upgrades) = (Vec::new(), Vec::new());
        for function in Function::all(payload).chain(self.notifies.then_some(Function::Notify)) {
            let (name, create) = (function.name(table), function.create(table, payload));
            match self.patiently(|client| function.state(client, table, payload))? {
                FunctionState::Current => {}
                FunctionState::Earlier => upgrades.push(create),
                FunctionState::Missing | FunctionState::Outdated => changes.push(create),
                FunctionState::Foreign => {
                    let job = if function == Function::Notify { "notify relays of" } else { "append to" };
                    return Err(self.name_taken(&format!("function {name} exists and does not {job}")));
                }
            }
        }
        Ok((changes, upgrades))
    }

    fn command(&self, flag: &str) -> String {
        shell::outboxd(&["init", flag, if self.notifies { " --notify" } else { "" }].concat(), self.table)
    }

    fn name_taken(&self, what: &str) -> Error {
        Error::new(Kind::Configuration, format!("{what} table {}", self.table))
            .with_remedy(format!("rename it, then run: {}", self.command("")))
    }

    /// Does `work`, and again if it could not get its locks.
    fn patiently<T>(&mut self, work: impl Fn(&mut Client) -> Queried<T>) -> Result<T> {
        let (what, started) = (format!("init of table {}", self.table), Instant::now());
        let remedy = "run it as the role that owns the table, or may create it in its schema";
        let failed = |error| failure_needing(&what, &error, remedy);
        let blocked = [Some(&SqlState::LOCK_NOT_AVAILABLE), Some(&SqlState::T_R_DEADLOCK_DETECTED)];
        loop {
            match work(self.client) {
                Err(error) if blocked.contains(&error.code()) && started.elapsed() < PATIENCE => {
                    wait::for_holders(self.client, self.table, started).map_err(failed)?;
                }
                done => return done.map_err(failed),
            }
        }
    }
}
