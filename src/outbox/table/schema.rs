//! Implements `init`, which creates the table and its functions, or adds the parts that an existing table lacks.
//!
//! `init` first runs every check that could reject the table. It then makes the quick changes in one transaction, and
//! the slow changes without blocking writers. Only one `init` works on a table at a time. If it dies, the next `init`
//! continues the work.

use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use postgres::error::SqlState;

use super::advice::{self, Checked, Depth};
use super::ddl::{self, Index};
use super::definition::{Relation, TableDefinition};
use super::function::{self, Function};
use super::index::{self, IndexAction, IndexState};
use super::installed::{self, Body, Installed};
use super::order::{self, Trigger};
use super::statistics::{self, Stopped};
use super::wait::{self, PAUSE, WAIT_MAX};
use super::zones::{self, Age};
use super::{QueryResult, check, elsewhere, ids, partition, protect, replays, sequence};
use crate::config::{Database, Settings, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::{Remedy, ShellCommand};
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::{failure, failure_needing};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::sql::{self, ClientExt, SecretIndex, quoted_table, values};
use crate::shell;

/// The time limit for a whole `init`. It is long because building indexes on a large, busy table is slow.
const INIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The printed SQL begins with this comment.
const ABOUT_FILE: &str = "\
-- This file makes the outbox of outboxd: a table, nine partial indexes, a trigger that keeps the order of each key,
-- the functions that append and cancel events, and a second table for the checkpoints of replays. It can be applied
-- again: it then adds what is missing, and updates the functions.
--
-- In one transaction, the file blocks readers and writers until its end. If the table is large and in use, apply the
-- file outside a transaction, as psql does by default. Writers then wait while an index is built, unless you add the
-- word concurrently, which neither a partitioned table nor a DO block allows. They also wait behind a long reader, such
-- as a dump, because each change of the table has to wait for that reader.
";

const ABOUT_PENDING: &str = "\
-- If this transaction has appended events with a key, this block runs their trigger, so that the table can be altered.
";

const ABOUT_FUNCTIONS: &str = "\
-- This block creates or updates the trigger and the functions. It changes nothing if a function has been edited or
-- belongs to another table, or if events have keys in a set-up that defeats the trigger. If the payload is not text,
-- it makes only the trigger. An append function keeps its owner, its grants, SECURITY DEFINER and its settings.
-- The functions name the table with its schema, so that they work under any search path.
";

/// The result of [`init_with`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Initialised {
    /// The table did not exist, and was created.
    Created,
    /// The table existed. `init` added missing columns, indexes, functions, the trigger, autovacuum parameters or the
    /// replays' table, updated a function, advanced the id sequence, or protected the table.
    Completed,
    /// The table existed, and `init` changed nothing.
    Unchanged,
}

/// Who runs `init`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// An operator has run the command, which brings the functions up to date, or fails.
    Command,
    /// An application calls `init` at each start, perhaps with a role that owns nothing, and beside replicas of another
    /// version. So that call changes only what it may, and warns of the rest.
    Application,
}

/// Returns the SQL that `outboxd init --print` writes, for a migration. It creates the table, or completes an existing
/// one.
///
/// Its last statement creates or updates the functions, and the trigger that keeps the order of each key. That
/// statement fails if it would replace an edited function or that of another table, if events have keys in a set-up
/// that defeats the trigger, or if the table has deadlines without a time zone. If the table exists with a payload that
/// is not text, the statement makes only the trigger, and warns.
pub fn schema_sql(table: &TableName) -> String {
    schema_sql_in_zone(table, None)
}

/// Works like [`schema_sql`], for a table whose timestamps without a zone are in `time_zone`.
pub(crate) fn schema_sql_in_zone(table: &TableName, time_zone: Option<&str>) -> String {
    let schema = ddl::schema_create(table);
    let pending = ddl::named(sql::order_trigger::RUN_PENDING, table);
    let table_and_indexes = create_table(table);
    let functions = function::printed(table, time_zone);
    format!(
        "{ABOUT_FILE}\n{schema}{ABOUT_PENDING}{pending}\n\n{table_and_indexes}\n{ABOUT_FUNCTIONS}{functions}"
    )
}

/// Returns the SQL that creates the table with its indexes and the replays' table, and protects them.
fn create_table(table: &TableName) -> String {
    // The table is closed before it gets its indexes, which show later runs of this SQL that it is no longer new.
    let parts = [
        ddl::of_schema(ddl::COLUMNS, table),
        protect::close_new_outbox(table),
        statistics::stop_sql(table),
        protect::guard(table),
        ddl::of_schema(ddl::VALIDATION, table),
        replays::create(table),
        ddl::indexes_create(table),
    ];
    parts.join("\n") + &ddl::autovacuum(table)
}

/// Returns the SQL that creates the trigger of `init --notify`, and the trigger's function.
pub fn notify_sql(table: &TableName) -> String {
    function::printed_notify(table)
}

/// Creates the outbox table with its indexes, functions and trigger, or adds the parts that an existing table lacks.
///
/// It also updates the functions of an earlier release. It only logs a warning if its role may not do so, or if events
/// have keys in a set-up that defeats the trigger. So after an upgrade of outboxd, run the command `outboxd init`, or
/// apply [`schema_sql`] in a migration.
///
/// Call it outside a migration tool's lock and transaction. An index build can wait for that transaction, and for the
/// replicas that wait for that lock, so no replica would start. Several replicas may call this function at the same
/// time without a lock.
///
/// # Errors
/// Fails if the database cannot be reached or returns an error, if the connection goes through a pooler, or if the
/// existing table is not an outbox. Also fails if the table has deadlines without a time zone and `time_zone` is not
/// set, if the functions' names belong to another outbox, if Drizzle or MikroORM would drop a new table, or if another
/// session blocks `init` for over an hour.
pub fn init_with(settings: &Settings) -> Result<Initialised> {
    Ok(apply(&settings.database, false, Caller::Application)?.outcome)
}

/// Works like [`init_with`], and adds the trigger that notifies relays of commits. Do not use it if writers use
/// two-phase commit, because PostgreSQL cannot prepare a transaction that has run NOTIFY.
///
/// # Errors
/// Fails in the same cases as [`init_with`].
pub fn init_notify_with(settings: &Settings) -> Result<Initialised> {
    Ok(apply(&settings.database, true, Caller::Application)?.outcome)
}

/// An `init` that has ended. Its session is still open, and keeps another `init` waiting until this value is dropped.
pub(crate) struct Applied {
    pub(crate) outcome: Initialised,
    session: DatabaseSession,
    /// What `init` has learnt about the table, unless it has then changed the table.
    known: Option<(TableDefinition, Checked)>,
}

impl Applied {
    /// Returns the findings of all checks of the table, for a relay on `database` with default settings.
    pub(crate) fn findings(self, database: &Database) -> Result<Vec<Finding>> {
        let Self { mut session, known, .. } = self;
        let settings = Settings { database: database.clone(), ..Settings::defaults() };
        session.on_connection(advice::WHAT, move |connection| match known {
            Some((definition, checked)) => advice::full(connection, &definition, checked, &settings)
                .map_err(|error| failure(advice::WHAT, &error)),
            None => advice::findings(connection, &settings, Depth::Full),
        })
    }
}

pub(crate) fn apply(database: &Database, notifies: bool, caller: Caller) -> Result<Applied> {
    let mut session = match SessionOpener::default().open_with_pooler_marker(database) {
        // A pooler may reject the marker. `prepare_session` then finds that the session has no marker, and reports the
        // pooler.
        Err(error) if error.kind() == Kind::Configuration => SessionOpener::default().open(database)?,
        opened => opened?,
    };
    let database = database.clone();
    let (outcome, known) = session.on_connection_for(INIT_MAX, "init", move |connection| {
        let mut init = Init { connection, table: &database.table, notifies, caller };
        init.prepare_session()?;
        let (definition, checked) = init.examine(&database)?;
        let outcome = init.complete(&definition, &checked, &database)?;
        if outcome == Initialised::Created {
            elsewhere::warn_of_second(connection, &database.table);
        }
        Ok((outcome, (outcome == Initialised::Unchanged).then_some((definition, checked))))
    })?;
    Ok(Applied { outcome, session, known })
}

/// Drops the invalid index that an interrupted build has left, if any. Then builds the index, if `action` says so.
fn plain_index(client: &mut Client, table: &TableName, index: Index, action: IndexAction) -> QueryResult<()> {
    if index::states(client, table, &[index])? == [(index, IndexState::Invalid)] {
        client.batch_execute(&ddl::index_drop(table, index))?;
    }
    match action {
        IndexAction::Build => client.batch_execute(&ddl::index_create(table, index)),
        IndexAction::DropIncomplete => Ok(()),
    }
}

/// Builds one index, and returns true if it was built. Returns false if the index is optional and a value is too long
/// for it, or if the first release did not have it and the role may not create it. [`upgrade`] explains why that is no
/// error.
fn build_index(client: &mut Client, relation: &Relation, index: Index) -> QueryResult<bool> {
    let table = &relation.table;
    let perform = if relation.is_partitioned { partition::index } else { plain_index };
    let is_upgrade =
        index.is_for_scheduled() || matches!(index, Index::Secret | Index::Expired | Index::Published);
    match perform(client, table, index, IndexAction::Build) {
        Err(error) if !index.is_required() && error.code() == Some(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
            perform(client, table, index, IndexAction::DropIncomplete)?;
            log::warn!(
                "table {table} holds an event_id that is too long for an index: shorten it, or create a \
                 hash index on event_id"
            );
            Ok(false)
        }
        Err(error) if is_upgrade && error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(false),
        built => built.map(|()| true),
    }
}

/// Runs an optional `statement`, and returns true if it has run. A missing privilege is not an error.
/// Applications call `init` at startup, some with a role that may change nothing, and that call must also succeed on a
/// table that an earlier release created.
fn upgrade(client: &mut Client, statement: &str) -> QueryResult<bool> {
    match client.batch_execute(statement) {
        Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(false),
        done => done.map(|()| true),
    }
}

/// The changes that `init` has to make beside the table: to its functions, and to the replays' table.
#[derive(Default)]
struct FunctionChanges {
    /// An error in any of these statements ends `init`.
    required: Vec<String>,
    /// An application can append without these statements, so it runs them only if its role may.
    upgrades: Vec<String>,
    /// The reason why the trigger and the append functions are left as they are.
    refusal: Option<Error>,
}

/// One run of `init`.
struct Init<'a, 'c> {
    connection: &'a mut Connection<'c>,
    table: &'a TableName,
    notifies: bool,
    caller: Caller,
}

impl Init<'_, '_> {
    /// Reads the table, and fails if it cannot be made an outbox.
    fn examine(&mut self, database: &Database) -> Result<(TableDefinition, Checked)> {
        let table = self.table;
        let definition = TableDefinition::read(self.connection, table)?;
        let relation = self.connection.ask("", |client| Relation::read(client, table));
        let relation = relation.map_err(|error| init_failure(table, &error))?;
        check::refuse(table, relation.finding())?;
        let trigger = self.connection.ask("", |client| Trigger::read(client, table));
        let trigger = trigger.map_err(|error| init_failure(table, &error))?;

        let mut findings = Vec::new();
        if definition.exists() {
            findings = check::try_writes(self.connection, &definition, &relation)?;
            zones::require_known(self.connection, &definition, database, Age::Unlimited)?;
        } else if let Some(error) =
            self.retry_on_lock_timeout(|client| protect::cascading_tool(client, table))?
        {
            return Err(error);
        }
        Ok((definition, Checked { relation, findings, trigger }))
    }

    /// Creates the table, or adds what it lacks.
    fn complete(
        &mut self,
        definition: &TableDefinition,
        Checked { relation, trigger, .. }: &Checked,
        database: &Database,
    ) -> Result<Initialised> {
        let table = self.table;
        let indexes = self.indexes_to_build(definition, relation)?;
        if indexes.contains(&Index::Keys) && definition.column("ordering_key").is_some() {
            self.refuse_long_keys()?;
        }
        let FunctionChanges { required, upgrades, refusal } =
            self.function_changes(definition, relation, trigger, database.time_zone.as_deref())?;
        let changes = [self.table_changes(definition, relation)?, required].concat();

        if !changes.is_empty() {
            // PostgreSQL runs the statements of one `batch_execute` in a single transaction.
            self.retry_on_lock_timeout(|client| client.batch_execute(&changes.join("\n")))?;
        }
        let mut is_upgraded = false;
        for statement in &upgrades {
            is_upgraded |= self.retry_on_lock_timeout(|client| upgrade(client, statement))?;
        }
        if !definition.exists() {
            // Default privileges may have given other roles all privileges on the new table.
            let created = self.retry_on_lock_timeout(|client| Relation::read(client, table))?;
            self.retry_on_lock_timeout(|client| protect::close_to_triggers(client, &created))?;
            return Ok(Initialised::Created);
        }
        let mut is_changed = is_upgraded || !changes.is_empty();
        // An application calls this at each start, which must not undo a grant that the owner has made on purpose.
        if is_changed || self.caller == Caller::Command {
            is_changed |=
                self.retry_on_lock_timeout(|client| protect::close_to_triggers(client, relation))?;
        }

        let pid =
            self.retry_on_lock_timeout(|client| client.row(sql::init::WAIT_LONG, values![])?.try_get("pid"))?;
        let logging = wait::log_blockers(database.clone(), pid);
        self.retry_on_lock_timeout(|client| client.batch_execute(&ddl::of_schema(ddl::VALIDATION, table)))?;
        if !relation.has_autovacuum {
            // Every new partition lacks the autovacuum parameters. Setting them is optional, so that an application
            // whose role may not do so still starts.
            is_changed |=
                self.retry_on_lock_timeout(|client| upgrade(client, &ddl::autovacuum(&relation.table)))?;
        }
        for index in indexes {
            is_changed |= self.retry_on_lock_timeout(|client| build_index(client, relation, index))?;
        }

        // Deleting samples waits for every reader, such as a dump, which an application's start must not do needlessly.
        let mut stopped = Stopped::NothingToDo;
        if self.caller == Caller::Command || !definition.is_complete() {
            stopped =
                self.retry_on_lock_timeout(|client| statistics::stop_sampling(client, &relation.table))?;
        }
        // That log says that nobody is blocked, which no longer holds.
        drop(logging);
        if stopped == Stopped::WithOldSamples {
            stopped =
                self.retry_on_lock_timeout(|client| statistics::delete_samples(client, &relation.table))?;
        }
        is_changed |= stopped == Stopped::Completely;
        if self.caller == Caller::Command {
            // This check comes late, because its remedy needs the advanced sequence, and its query needs the indexes.
            self.refuse_repeated_ids(definition, relation)?;
            // A failed restore defeats the trigger too, and the check above has the right remedy for it.
            if let Some(error) = refusal {
                return Err(error);
            }
        } else {
            self.log_what_is_left(definition, relation, database);
        }
        self.report_samples(stopped)?;
        Ok(if is_changed { Initialised::Completed } else { Initialised::Unchanged })
    }

    /// Warns of samples of the payloads that are left in `pg_stats`, or fails if they may hold a secret.
    fn report_samples(&mut self, stopped: Stopped) -> Result<()> {
        let (kind, cause, how) = match stopped {
            Stopped::NothingToDo | Stopped::Completely => return Ok(()),
            Stopped::WithOldSamples => {
                (Kind::Unavailable(Server::Database), "it is too busy to be locked", "in a quiet moment")
            }
            Stopped::NotPermitted => {
                (Kind::Denied(Server::Database), "this role does not own it or a partition", "as a superuser")
            }
        };
        let what = format!("pg_stats may keep payloads of table {}, because {cause}", self.table);
        let remedy =
            Remedy::step(format!("all else is done, so run this again {how}:"), self.command("init"));

        // The definition is read again, because `init` may just have built the index of secret events.
        let definition = TableDefinition::read(self.connection, self.table)?;
        if definition.capabilities().secret_index == SecretIndex::Used {
            return Err(Error::new(kind, format!("{what}, and some are secret")).with_remedy(remedy));
        }
        Finding::warning("table", what, remedy).log();
        Ok(())
    }

    fn refuse_repeated_ids(&mut self, definition: &TableDefinition, relation: &Relation) -> Result<()> {
        let findings = ids::all_rows(self.connection, definition, relation)
            .map_err(|error| failure("looking for repeated ids", &error))?;
        match findings.iter().find_map(Finding::to_error) {
            Some(error) => Err(error),
            None => Ok(()),
        }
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
            let print = self.command("init --print");
            return Err(Error::new(Kind::Configuration, "init cannot run through a connection pooler")
                .with_remedy(Remedy::step(
                    "connect to the server directly, or apply the output of:",
                    print,
                )));
        }
        self.retry_on_lock_timeout(|client| client.batch_execute(&sql::init::BEGIN.text()))?;

        let name = quoted_table(self.table);
        let started = Instant::now();
        let lock = |client: &mut Client| client.value::<bool>(sql::init::LOCK, values![table = &name]);
        if self.retry_on_lock_timeout(lock)? {
            return Ok(());
        }
        log::info!("init waits for another outboxd init on table {}", self.table);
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
        let wanted = [&Index::REQUIRED[..], &optional].concat();
        for (index, state) in
            self.retry_on_lock_timeout(|client| index::states(client, &relation.table, &wanted))?
        {
            match state {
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
            return Ok(vec![ddl::schema_create(table), create_table(table)]);
        }

        let mut changes = Vec::new();
        if !definition.is_complete() {
            changes.extend([ddl::of_schema(ddl::COLUMNS, table), protect::close_new_outbox(table)]);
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
        trigger: &Trigger,
        time_zone: Option<&str>,
    ) -> Result<FunctionChanges> {
        let table = &relation.table;
        let payload = definition.payload();
        let is_command = self.caller == Caller::Command;
        let functions =
            Vec::from_iter(Function::all(payload).chain(self.notifies.then_some(Function::Notify)));
        let all = self.retry_on_lock_timeout(|client| {
            Installed::read(client, &functions, definition, relation, time_zone)
        })?;
        let lacks_append = all.iter().any(|it| it.function == Function::Append && it.body == Body::Missing);

        let mut changes = FunctionChanges::default();
        // These statements run in one transaction, so that no function loses its lock before the table has the trigger.
        let mut with_trigger = Vec::new();
        for installed in &all {
            self.refuse_other_function(installed, definition)?;
            let function = installed.function;
            let is_stale = matches!(installed.body, Body::Missing | Body::Outdated);
            let is_new = installed.body == Body::Missing;
            let statements = match function {
                Function::Order | Function::Append | Function::AppendBytes => &mut with_trigger,
                _ if is_command || (function == Function::Notify && is_new) => &mut changes.required,
                _ => &mut changes.upgrades,
            };
            if is_stale {
                statements.push(function::replacing(&[function], table, payload, ["", ""]));
            }
            if let Some(zone) = installed.lacking_zone.as_deref().filter(|_| is_command || is_new) {
                statements.push(function.set_zone(table, zone));
            }
            if function == Function::Notify && !installed.has_trigger && installed.body != Body::Foreign {
                statements.push(function::notify_trigger(table));
            }
        }
        if !trigger.is_installed {
            with_trigger.push(function::order_trigger(table));
        }

        if is_command || !with_trigger.is_empty() {
            changes.refusal = self.refuse_obstacle(trigger, definition).err();
        }
        match (self.caller, &changes.refusal) {
            // An application cannot append at all without its function.
            (Caller::Application, _) if lacks_append => changes.required.extend(with_trigger),
            (_, Some(_)) => {}
            (Caller::Command, None) => changes.required.extend(with_trigger),
            (Caller::Application, None) if with_trigger.is_empty() => {}
            (Caller::Application, None) => changes.upgrades.push(with_trigger.join("\n")),
        }
        let statements = if is_command { &mut changes.required } else { &mut changes.upgrades };
        if relation.lacks_guard {
            statements.push(protect::guard(table));
        }
        if relation.lacks_replays {
            statements.push(replays::create(table));
        }
        Ok(changes)
    }

    /// Fails if a function that is not ours has the name of ours. Only the function of another outbox stops an
    /// application too, whose events would go into the wrong table.
    fn refuse_other_function(&self, installed: &Installed, definition: &TableDefinition) -> Result<()> {
        let refuses = match installed.body {
            Body::OfTable(_) => true,
            Body::Foreign => self.caller == Caller::Command,
            _ => false,
        };
        let finding = installed.finding(definition, &self.command("init"));
        match finding.and_then(|finding| finding.fatal_if(refuses).to_error()) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Logs what an application's call has had to leave wrong with the functions and the trigger.
    fn log_what_is_left(&mut self, definition: &TableDefinition, relation: &Relation, database: &Database) {
        let connection = &mut *self.connection;
        let of_functions =
            installed::findings(connection, definition, relation, database.time_zone.as_deref());
        let of_order = order::read_findings(connection, definition);
        // The table is ready, so a failure to read the findings does not fail the call.
        for finding in [of_functions, of_order].into_iter().flat_map(QueryResult::unwrap_or_default) {
            finding.log();
        }
    }

    /// Fails if events have keys in a set-up that defeats the trigger.
    fn refuse_obstacle(&mut self, trigger: &Trigger, definition: &TableDefinition) -> Result<()> {
        let Some(obstacle) = trigger.obstacles.first() else { return Ok(()) };
        if definition.column("ordering_key").is_none() {
            return Ok(());
        }
        let question = order::has_keys_sql(self.table, true);
        let has_keys = self.retry_on_lock_timeout(|client| client.value(&question, values![]))?;
        match obstacle.clone().fatal_if(has_keys).to_error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    fn command(&self, arguments: &'static str) -> ShellCommand {
        let command = shell::outboxd(arguments, self.table);
        if self.notifies { command.words("--notify") } else { command }
    }

    fn name_taken(&self, what: &str) -> Error {
        Error::new(Kind::Configuration, format!("{what} table {}", self.table))
            .with_remedy(Remedy::step("rename that object, then run:", self.command("init")))
    }

    /// Runs `work`. After a lock timeout or a deadlock, waits for the transactions that use the table and tries again,
    /// for up to `WAIT_MAX`.
    fn retry_on_lock_timeout<T>(&mut self, work: impl Fn(&mut Client) -> QueryResult<T>) -> Result<T> {
        let table = self.table;
        let started = Instant::now();
        let failed = |error| init_failure(table, &error);
        loop {
            let client = self.connection.client().map_err(failed)?;
            match work(client) {
                Err(error) if wait::was_blocked(&error) && started.elapsed() < WAIT_MAX => {
                    wait::for_holders(client, self.table, started).map_err(failed)?;
                }
                done => return done.map_err(failed),
            }
        }
    }
}

fn init_failure(table: &TableName, error: &postgres::Error) -> Error {
    let remedy = "run init as the role that owns the table and its functions, or as a role that may create a new \
        table in its schema";
    failure_needing(&format!("init of table {table}"), error, remedy)
}
