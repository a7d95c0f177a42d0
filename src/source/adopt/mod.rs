//! Reads an application's own outbox table, to propose a source for it. Changes nothing.

mod guess;

use std::collections::BTreeMap;

use postgres::Row;

use crate::config::{Database, TableName};
use crate::error::{Error, Kind, Result};
use crate::outbox::connect::session::{DatabaseSession, SessionOpener};
use crate::outbox::sql::{self, Run, filled, from_row, quoted_table, values};
use crate::outbox::table::Queried;
use crate::outbox::table::shape::Shape;
use crate::source;
use guess::{Guess, SourceColumn};

const WHAT: &str = "reading the catalog";

/// The relay's own outbox, where the application has taken the configured name.
const OTHER_NAME: &str = "outboxd_events";

pub(crate) struct Proposal {
    pub(crate) guess: Guess,
    /// The name for the relay's own outbox.
    pub(crate) outbox: TableName,
    /// Whether the table has the columns of an outbox that `init` completes.
    pub(crate) is_outbox: bool,
    /// A count can fail for a missing privilege, or take too long. The guess does not depend on it.
    pub(crate) counts: Result<Counts>,
}

/// Summed over all tables of the name.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) tables: usize,
    pub(crate) pending: i64,
    pub(crate) by_state: BTreeMap<String, i64>,
}

/// If the name stands for several tables, the first one's columns are taken for all.
pub(crate) fn propose(database: &Database, name: &TableName) -> Result<Proposal> {
    let (mut session, asked) = (SessionOpener::default().open(database)?, name.clone());
    let found = session.within_limits(WHAT, move |client| source::tables(client, &asked))?;
    let tables = Vec::from_iter(found.into_iter().filter(|it| it.exists).map(|it| it.name));
    let table = tables.first().map(quoted_table);
    let columns: Vec<_> = session.within_limits(WHAT, |client| {
        client.rows(sql::adopt::COLUMNS, values![table])?.iter().map(column).collect()
    })?;
    let Some(first) = tables.first().filter(|_| !columns.is_empty()) else {
        return Err(not_found(&mut session, name)?);
    };
    let is_taken = name.name == database.table.name || is_foreign(&mut session, &database.table)?;
    let own_name = if is_taken { OTHER_NAME } else { &database.table.name };
    let guess = guess::guess(&columns, name.schema.as_ref().is_some_and(|it| it.contains('*')));
    Ok(Proposal {
        outbox: TableName { schema: database.table.schema.clone(), name: own_name.into() },
        is_outbox: tables.len() == 1 && !is_foreign(&mut session, first)?,
        counts: count(&mut session, &tables, &guess),
        guess,
    })
}

fn column(row: &Row) -> Queried<SourceColumn> {
    Ok(from_row!(row => SourceColumn { name, kind, is_not_null, is_unique, is_serial, starts_set }))
}

fn not_found(session: &mut DatabaseSession, table: &TableName) -> Result<Error> {
    let name = table.name.clone();
    let remedy = session.within_limits(WHAT, |client| {
        let Some(row) = client.rows(sql::adopt::SIMILAR, values![name])?.pop() else {
            return Ok("check its name, and the database in DATABASE_URL".into());
        };
        Ok(format!("did you mean {}?", from_row!(row => TableName { schema, name })))
    })?;
    Ok(Error::new(Kind::Configuration, format!("there is no table {table}")).with_remedy(remedy))
}

/// Whether the table exists and has other columns than an outbox of ours.
fn is_foreign(session: &mut DatabaseSession, table: &TableName) -> Result<bool> {
    let (begin, table) = (session.begin(), table.clone());
    match session.call(WHAT, move |client| Shape::read(client, &begin, &table)) {
        Err(error) if error.kind() != Kind::Configuration => Err(error),
        shape => Ok(shape.is_err()),
    }
}

fn count(session: &mut DatabaseSession, tables: &[TableName], guess: &Guess) -> Result<Counts> {
    tables.iter().try_fold(Counts::default(), |mut counts, table| {
        let (name, pending) = (quoted_table(table), guess.get("pending").unwrap_or("true"));
        let words = [("table", &*name), ("pending", pending), ("states", &guess.states)];
        let question = filled(sql::adopt::COUNTS, &words);
        session.within_limits(&format!("counting the rows of {table}"), move |client| {
            client.batch_execute(sql::adopt::ALL_ROWS)?;
            let rows = client.rows(&question, values![])?;
            counts.tables += 1;
            counts.pending += rows.first().map_or(Ok(0_i64), |it| it.try_get("pending"))?;
            for row in rows {
                *counts.by_state.entry(row.try_get("state")?).or_default() +=
                    row.try_get::<_, i64>("count")?;
            }
            Ok(counts)
        })
    })
}
