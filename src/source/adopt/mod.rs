//! Reads an application's own outbox table, and proposes a `[[source]]` for it. This module changes nothing in the
//! database.
//!
//! The *poller* is the application's own code that has sent the table's rows so far. Each key of the proposal is a
//! *line*. A line is either *filled* with SQL, or *open*. An open line is printed with an empty value, which the relay
//! refuses, and with candidates, from which the user chooses. So a doubt about a key never becomes that key's default.

mod column;
mod content;
mod due;
mod epoch;
mod guess;
mod headers;
mod line;
mod lock;
mod order;
mod progress;
mod roles;
mod rows;
mod status;
#[cfg(test)]
mod tests;

use postgres::Row;

use crate::config::{Database, TableName};
use crate::error::{Error, Kind, Result};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::connect::session::DatabaseSession;
use crate::outbox::sql::{self, ClientExt, from_row, quoted_table, values};
use crate::outbox::table::QueryResult;
use crate::outbox::table::definition::TableDefinition;
use crate::source;
use column::{Seen, SourceColumn};
use guess::Guess;
use roles::Roles;
use rows::Counts;

pub(crate) use line::{Line, SourceKey};

const WHAT: &str = "reading the catalog";

/// The relay's own outbox gets this name if a table of the application already has the configured one.
const OTHER_NAME: &str = "outboxd_events";

/// The name of a new outbox takes at most this many bytes from its source's, so that the server does not truncate it.
const STEM_MAX: usize = 40;

/// At most this many slots and publications are named.
const READERS_MAX: i64 = 20;

pub(crate) struct Proposal {
    pub(crate) guess: Guess,
    /// The name for the relay's own outbox.
    pub(crate) outbox: TableName,
    /// If that outbox exists, another relay may be using it. This is then a name that no table has.
    pub(crate) unused_outbox: Option<TableName>,
    /// This is true if the table already has the columns of an outbox, so that `init` could complete it.
    pub(crate) is_outbox: bool,
    /// The table's row counts. This is an error if the role lacks a privilege, or if counting took too long.
    pub(crate) counts: Result<Counts>,
}

/// Proposes a source for the table. If the name matches several tables, all are assumed to have the first
/// table's columns.
pub(crate) fn propose(database: &Database, name: &TableName) -> Result<Proposal> {
    let mut session = SessionOpener::default().open(database)?;
    // The questions to the catalog share a transaction, which ends when the rows are read.
    session.is_sharing = true;
    let pattern = name.clone();
    let found = session.ask(WHAT, move |client| source::tables(client, &pattern))?;
    let tables: Vec<_> = found.into_iter().filter(|table| table.exists).map(|table| table.name).collect();
    let table = tables.first().map(quoted_table);
    let mut columns: Vec<_> = session
        .ask(WHAT, |client| client.rows(sql::adopt::COLUMNS, values![table])?.iter().map(column).collect())?;
    let first = match tables.first() {
        Some(first) if !columns.is_empty() => first,
        _ => return Err(not_found(&mut session, name)?),
    };

    let is_taken = name.name == database.table.name || is_foreign(&mut session, &database.table)?;
    let own_name = if is_taken { OTHER_NAME } else { &database.table.name };
    let outbox = TableName { schema: database.table.schema.clone(), name: own_name.into() };
    let outbox_exists =
        outbox_definition(&mut session, &outbox)?.is_some_and(|definition| definition.exists());
    let unused_outbox = if outbox_exists { Some(unused_name(&mut session, name, &outbox)?) } else { None };
    let is_outbox = tables.len() == 1 && !is_foreign(&mut session, first)?;

    let coverage = rows::sample(session, &tables, &mut columns);
    // A session is not usable after an error, and reading the sample may have failed.
    let counts = rows::count(SessionOpener::default().open(database)?, &tables, &mut columns);
    let has_tenants = name.schema.as_ref().is_some_and(|schema| schema.contains('*'));
    let mut guess = guess::guess(&Roles::of(&columns), &coverage, has_tenants);
    if guess.has_no_mark {
        guess.warn_of_log_readers(&log_readers(database, &tables));
    }
    Ok(Proposal { guess, outbox, unused_outbox, is_outbox, counts })
}

/// Returns a name for a new outbox beside `outbox`. The name has the source's schema, because the modules of one
/// application often give their tables the same name.
fn unused_name(session: &mut DatabaseSession, source: &TableName, outbox: &TableName) -> Result<TableName> {
    let schema = source.schema.as_deref().unwrap_or_default().replace('*', "");
    let mut stem = match schema.trim_matches('_') {
        "" => source.name.clone(),
        schema => format!("{schema}_{}", source.name),
    };
    while stem.len() > STEM_MAX {
        stem.pop();
    }

    let mut name = TableName { schema: outbox.schema.clone(), name: format!("{stem}_events") };
    session.ask(WHAT, move |client| {
        let mut number = 1;
        while source::tables(client, &name)?.iter().any(|table| table.exists) {
            number += 1;
            name.name = format!("{stem}_events_{number}");
        }
        Ok(name)
    })
}

/// Describes the slots and publications through which another program may have sent the tables' rows.
fn log_readers(database: &Database, tables: &[TableName]) -> Vec<String> {
    let tables: Vec<_> = tables.iter().map(quoted_table).collect();
    let read = SessionOpener::default().open(database).and_then(|mut session| {
        session.change(WHAT, move |client| {
            let rows = client.rows(sql::adopt::LOG_READERS, values![tables, names_max = READERS_MAX])?;
            rows.iter().map(|row| row.try_get("reader")).collect()
        })
    });
    // A role that may not read these views still gets its proposal.
    read.unwrap_or_else(|error| vec![format!("a slot or publication, which is not known ({})", error.what())])
}

fn column(row: &Row) -> QueryResult<SourceColumn> {
    Ok(from_row!(row => SourceColumn {
        name, kind, is_not_null, is_unique, unique_with, is_serial, starts_set, has_clock_default,
        default_value, declared_values, cached_sequence, has_blocks; seen: Seen::default()
    }))
}

fn not_found(session: &mut DatabaseSession, table: &TableName) -> Result<Error> {
    let name = table.name.clone();
    let remedy = session.change(WHAT, |client| {
        let Some(row) = client.rows(sql::adopt::SIMILAR, values![name])?.pop() else {
            return Ok("check the table's name, and that DATABASE_URL names the right database".into());
        };
        Ok(format!("did you mean {}?", from_row!(row => TableName { schema, name })))
    })?;
    Ok(Error::new(Kind::Configuration, format!("there is no table {table}")).with_remedy(remedy))
}

/// Returns whether the table exists and does not have the columns of an outbox.
fn is_foreign(session: &mut DatabaseSession, table: &TableName) -> Result<bool> {
    Ok(outbox_definition(session, table)?.is_none())
}

/// Returns the table's definition, or `None` if its columns are not those of an outbox.
fn outbox_definition(session: &mut DatabaseSession, table: &TableName) -> Result<Option<TableDefinition>> {
    let table = table.clone();
    match session.on_connection(WHAT, move |connection| TableDefinition::read(connection, &table)) {
        Err(error) if error.kind() != Kind::Configuration => Err(error),
        definition => Ok(definition.ok()),
    }
}
