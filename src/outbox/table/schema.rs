//! Implements `init`, which creates the table and its functions, or adds the parts that an existing table lacks.
//!
//! `init` first runs every check that could reject the table. It then makes the quick changes in one transaction, and
//! the slow changes without blocking writers. Only one `init` works on a table at a time. If it dies, the next `init`
//! continues the work.

use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use postgres::error::SqlState;

use super::ddl::{self, Index};
use super::definition::{PayloadType, Relation, TableDefinition};
use super::function::{self, Function, FunctionState};
use super::index::{self, IndexAction, IndexState};
use super::wait::{self, PAUSE, WAIT_MAX};
use super::{QueryResult, check, elsewhere, partition, sequence};
use crate::config::{Database, Settings, TableName};
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::connect::failure::failure_needing;
use crate::outbox::connect::session::SessionOpener;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};
use crate::shell;

/// The time limit for a whole `init`. It is long because building indexes on a large, busy table is slow.
const INIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The printed SQL begins with this comment.
const ABOUT_FILE: &str = "\
-- This file makes the outbox of outboxd: a table, six partial indexes, and three functions with which applications
-- append events. It can be applied again: it then adds what the table lacks, and replaces the functions.
--
-- In one transaction, the file blocks readers and writers until its end. If the table is large and in use, apply the
-- file outside a transaction, as psql does by default. Writers then wait while an index is built, unless you add the
-- word concurrently, which a partitioned table does not allow. They also wait behind a long reader, such as a dump,
-- because each change of the table has to wait for that reader.
";

const ABOUT_FUNCTIONS: &str = "\
-- This block creates the functions, unless those of another table have the same names or the payload is not text.
-- The functions name the table with its schema, so that they work under any search path.
";

/// The result of [`init_with`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Initialised {
    /// The table did not exist, and was created.
    Created,
    /// The table existed. `init` added missing columns, indexes, functions or autovacuum parameters, or advanced the id
    /// sequence.
    Completed,
    /// The table existed, and `init` changed nothing.
    Unchanged,
}

/// Returns the SQL that [`init_with`] would run in a database that does not have the table yet.
///
/// Its last statement creates the functions. That statement fails if it would replace the functions of another table.
/// If the table exists with a payload that is not text, the statement only warns.
pub fn schema_sql(table: &TableName) -> String {
    let payload = PayloadType::TEXT;
    let functions = ddl::in_schema(table, |table| {
        Function::all(payload).map(|function| function.create(table, payload)).collect::<Vec<_>>().join("\n")
    });
    let schema = ddl::schema_create(table);
    let table_and_indexes = ddl::create(table);
    let functions = function::unless_taken(table, &functions);
    format!("{ABOUT_FILE}\n{schema}{table_and_indexes}\n{ABOUT_FUNCTIONS}{functions}")
}

/// Returns the SQL that creates the trigger of `init --notify`, and the trigger's function.
pub fn notify_sql(table: &TableName) -> String {
    Function::Notify.create(table, PayloadType::TEXT)
}

/// This released form of [`init_with`] stays for existing programs.
#[doc(hidden)]
pub fn init(database: &Database) -> Result<Initialised> {
    apply(database, false)
}

/// Creates the outbox table with its indexes and functions, or adds the parts that an existing table lacks.
///
/// Call it outside a migration tool's lock and transaction. An index build can wait for that transaction, and for the
/// replicas that wait for that lock, so no replica would start. Several replicas may call this function at the same
/// time without a lock.
///
/// # Errors
/// Fails if the database cannot be reached or returns an error, if the connection goes through a pooler, or if the
/// existing table is not an outbox. Also fails if another session blocks `init` for over an hour.
pub fn init_with(settings: &Settings) -> Result<Initialised> {
    init(&settings.database)
}

/// This released form of [`init_notify_with`] stays for existing programs.
#[doc(hidden)]
pub fn init_notify(database: &Database) -> Result<Initialised> {
    apply(database, true)
}

/// Works like [`init_with`], and adds the trigger that notifies relays of commits. Do not use it if writers use
/// two-phase commit, because PostgreSQL cannot prepare a transaction that has run NOTIFY.
///
/// # Errors
/// Fails in the same cases as [`init_with`], and if an unrelated function already has the name of the trigger's
/// function.
pub fn init_notify_with(settings: &Settings) -> Result<Initialised> {
    init_notify(&settings.database)
}

fn apply(database: &Database, notifies: bool) -> Result<Initialised> {
    let mut session = match SessionOpener::default().open_with_pooler_marker(database) {
        // A pooler may reject the marker. `prepare_session` then finds that the session has no marker, and reports the
        // pooler.
        Err(error) if error.kind() == Kind::Configuration => SessionOpener::default().open(database)?,
        opened => opened?,
    };
    let begin = session.begin_sql();
    let database = database.clone();
    session.call_for(INIT_MAX, "init", move |client| {
        let done = Init { client, table: &database.table, notifies }.run(&database, &begin)?;
        if done == Initialised::Created {
            elsewhere::warn_of_second(client, &begin, &database.table);
        }
        Ok(done)
    })
}

/// Drops the invalid index that an interrupted build has left, if any. Then builds the index, if `action` says so.
fn plain_index(client: &mut Client, table: &TableName, index: Index, action: IndexAction) -> QueryResult<()> {
    if index::state(client, table, index)? == IndexState::Invalid {
        client.batch_execute(&ddl::index_drop(table, index))?;
    }
    match action {
        IndexAction::Build => client.batch_execute(&ddl::index_create(table, index)),
        IndexAction::DropIncomplete => Ok(()),
    }
}

/// Builds one index, and returns true if it was built. Returns false if the index is optional and a value is too long
/// for it, or if it is for scheduled events and the role may not create it. [`upgrade`] explains why that is no error.
fn build_index(client: &mut Client, relation: &Relation, index: Index) -> QueryResult<bool> {
    let table = &relation.table;
    let perform = if relation.is_partitioned { partition::index } else { plain_index };
    match perform(client, table, index, IndexAction::Build) {
        Err(error) if !index.is_required() && error.code() == Some(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
            perform(client, table, index, IndexAction::DropIncomplete)?;
            log::warn!(
                "table {table} holds an event_id that is too long for an index: shorten it, or create a \
                 hash index on event_id"
            );
            Ok(false)
        }
        Err(error) if index.is_for_scheduled() && error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            Ok(false)
        }
        built => built.map(|()| true),
    }
}

/// Runs optional `statements`, and returns true if it changed anything. A missing privilege is not an error.
/// Applications call `init` at startup, some with a role that may change nothing, and that call must also succeed on a
/// table that an earlier release created.
fn upgrade(client: &mut Client, statements: &[String]) -> QueryResult<bool> {
    match client.batch_execute(&statements.join("\n")) {
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(false),
        done => done.map(|()| !statements.is_empty()),
    }
}

/// The changes that `init` has to make to the table's functions.
#[derive(Default)]
struct FunctionChanges {
    /// The statements that create or replace the required functions. An error in any statement ends `init`.
    required: Vec<String>,
    /// The optional statements, which add the functions that plain appends do not need.
    upgrades: Vec<String>,
    /// The names of the existing functions that `required` replaces.
    replaced: Vec<String>,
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
        let definition = TableDefinition::read(self.client, begin, table)?;
        let relation = self.retry_on_lock_timeout(|client| Relation::read(client, table))?;
        check::refuse(table, relation.finding())?;
        if definition.exists() {
            check::try_writes(self.client, begin, &definition)?;
        }
        let indexes = self.indexes_to_build(&definition, &relation)?;
        if indexes.contains(&Index::Keys) && definition.column("ordering_key").is_some() {
            self.refuse_long_keys()?;
        }
        let FunctionChanges { required, upgrades, replaced } =
            self.function_changes(&definition, &relation)?;
        let changes = [self.table_changes(&definition, &relation)?, required].concat();

        // PostgreSQL runs the statements of one `batch_execute` in a single transaction.
        self.retry_on_lock_timeout(|client| client.batch_execute(&changes.join("\n")))?;
        for name in replaced {
            log::warn!(
                "init has replaced function {name}; if you had edited that function, repeat your edit"
            );
        }
        let is_upgraded = self.retry_on_lock_timeout(|client| upgrade(client, &upgrades))?;
        if !definition.exists() {
            return Ok(Initialised::Created);
        }

        let pid =
            self.retry_on_lock_timeout(|client| client.row(sql::init::WAIT_LONG, values![])?.try_get("pid"))?;
        let _logging = wait::log_blockers(database.clone(), pid);
        self.retry_on_lock_timeout(|client| client.batch_execute(&ddl::named(ddl::VALIDATION, table)))?;
        let mut is_changed = is_upgraded || !changes.is_empty();
        if !relation.has_autovacuum {
            // Every new partition lacks the autovacuum parameters. Setting them is optional, so that an application
            // whose role may not do so still starts.
            is_changed |=
                self.retry_on_lock_timeout(|client| upgrade(client, &[ddl::autovacuum(&relation.table)]))?;
        }
        for index in indexes {
            is_changed |= self.retry_on_lock_timeout(|client| build_index(client, &relation, index))?;
        }
        Ok(if is_changed { Initialised::Completed } else { Initialised::Unchanged })
    }

    fn refuse_long_keys(&mut self) -> Result<()> {
        let question = ddl::named(sql::table::INDEX_LONG_KEY, self.table);
        let row: Option<i64> = self.retry_on_lock_timeout(|client| client.value(&question, values![]))?;
        let Some(row) = row else { return Ok(()) };
        let what = format!("table {}: the ordering_key of row {row} is too long for an index", self.table);
        Err(Error::new(Kind::Configuration, what)
            .with_remedy("shorten every ordering_key to at most 1024 bytes, then run init again"))
    }

    /// Sets the session's time limits, and waits until no other `init` is working on the table.
    fn prepare_session(&mut self) -> Result<()> {
        // A transaction pooler would pass the session's lock and time limits on to other clients. No pooler reveals its
        // mode, so `init` rejects all poolers.
        if !self.retry_on_lock_timeout(|client| client.value::<bool>(sql::session::DIRECT, values![]))? {
            let print = self.command(" --print");
            return Err(Error::new(Kind::Configuration, "init cannot run through a connection pooler")
                .with_remedy(format!("connect to the server directly, or apply the output of: {print}")));
        }
        self.retry_on_lock_timeout(|client| client.batch_execute(sql::init::BEGIN))?;

        let name = quoted_table(self.table);
        let started = Instant::now();
        let lock = |client: &mut Client| client.value::<bool>(sql::init::LOCK, values![table = &name]);
        if !self.retry_on_lock_timeout(lock)? {
            log::info!("init waits for another outboxd init on table {}", self.table);
        }
        while !self.retry_on_lock_timeout(lock)? {
            if started.elapsed() > WAIT_MAX {
                let what =
                    format!("another outboxd init has been running on table {} for over an hour", self.table);
                return Err(Error::new(Kind::Unavailable(Server::Database), what));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn indexes_to_build(&mut self, definition: &TableDefinition, relation: &Relation) -> Result<Vec<Index>> {
        let mut to_build = Vec::new();
        let optional = self.retry_on_lock_timeout(|client| index::optional(client, definition))?;
        for index in Index::REQUIRED.into_iter().chain(optional) {
            match self.retry_on_lock_timeout(|client| index::state(client, &relation.table, index))? {
                IndexState::Missing | IndexState::Invalid => to_build.push(index),
                IndexState::Foreign if index.is_required() => {
                    let name = ddl::quoted_index(self.table, index);
                    return Err(self.name_taken(&format!("{name} exists and is not an index of")));
                }
                IndexState::Usable | IndexState::Different | IndexState::Foreign => {}
            }
        }
        Ok(to_build)
    }

    fn table_changes(&mut self, definition: &TableDefinition, relation: &Relation) -> Result<Vec<String>> {
        let table = &relation.table;
        if !definition.exists() {
            return Ok(vec![ddl::schema_create(table), ddl::create(table)]);
        }

        let mut changes = Vec::new();
        if !definition.is_complete() {
            changes.push(ddl::named(ddl::COLUMNS, table));
        }
        let Some(sequence) = self.retry_on_lock_timeout(|client| sequence::read(client, table))? else {
            return Ok(changes);
        };
        if let Some(advance) = sequence.advance {
            changes.push(advance);
        } else if let Some(suggestion) = sequence.finding(self.table) {
            log::warn!("{suggestion}");
        } else if !sequence.is_readable {
            log::warn!(
                "sequence {} was not checked, because the role may not read it: if the table was copied or \
                 restored, run init as the table's owner",
                sequence.name
            );
        }
        Ok(changes)
    }

    fn function_changes(
        &mut self,
        definition: &TableDefinition,
        relation: &Relation,
    ) -> Result<FunctionChanges> {
        let table = &relation.table;
        let payload = definition.payload();
        let mut changes = FunctionChanges::default();
        for function in Function::all(payload).chain(self.notifies.then_some(Function::Notify)) {
            let name = function.name(table);
            let create = function.create(table, payload);
            match self.retry_on_lock_timeout(|client| function.state(client, table, payload))? {
                FunctionState::Current => {}
                FunctionState::Earlier => changes.upgrades.push(create),
                FunctionState::Missing => changes.required.push(create),
                FunctionState::Outdated => {
                    changes.required.push(create);
                    changes.replaced.push(name);
                }
                FunctionState::OfNamesake => {
                    let what = format!("function {name} exists and does not append to table {}", self.table);
                    return Err(
                        Error::new(Kind::Configuration, what).with_remedy(function::CHOOSE_OTHER_NAME)
                    );
                }
                FunctionState::Foreign => {
                    let job = if function == Function::Notify { "notify relays of" } else { "append to" };
                    return Err(self.name_taken(&format!("function {name} exists and does not {job}")));
                }
            }
        }
        Ok(changes)
    }

    fn command(&self, flag: &str) -> String {
        let notify = if self.notifies { " --notify" } else { "" };
        shell::outboxd(&["init", flag, notify].concat(), self.table)
    }

    fn name_taken(&self, what: &str) -> Error {
        Error::new(Kind::Configuration, format!("{what} table {}", self.table))
            .with_remedy(format!("rename that object, then run: {}", self.command("")))
    }

    /// Runs `work`. After a lock timeout or a deadlock, waits for the transactions that use the table and tries again,
    /// for up to `WAIT_MAX`.
    fn retry_on_lock_timeout<T>(&mut self, work: impl Fn(&mut Client) -> QueryResult<T>) -> Result<T> {
        let what = format!("init of table {}", self.table);
        let started = Instant::now();
        let remedy =
            "run init as the role that owns the table, or as a role that may create tables in its schema";
        let failed = |error| failure_needing(&what, &error, remedy);
        let blocked = [Some(&SqlState::LOCK_NOT_AVAILABLE), Some(&SqlState::T_R_DEADLOCK_DETECTED)];
        loop {
            match work(self.client) {
                Err(error) if blocked.contains(&error.code()) && started.elapsed() < WAIT_MAX => {
                    wait::for_holders(self.client, self.table, started).map_err(failed)?;
                }
                done => return done.map_err(failed),
            }
        }
    }
}
