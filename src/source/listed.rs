//! Lists a source's tables for a survey, and asks the catalog about many of them at once. Planning a query on the
//! catalog takes longer than running it, so a query for each of many tenants would be slow even with a near server.

use std::collections::HashMap;

use postgres::Row;

use super::describe::{DescribedTable, look_up};
use super::fault::{Fault, SourceResult};
use super::table::{SourceTable, TABLES_PER_QUERY, are_idle};
use super::transaction::{self, Access};
use crate::config::Source;
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::pool::{PooledSession, TakenSession};
use crate::outbox::sql::{Statement, Values, quoted_table, survey, values};

/// A table of a source, as it was when the survey began.
pub(super) struct ListedTable {
    pub(super) table: SourceTable,
    /// This is true if the table certainly had no pending row.
    pub(super) is_idle: bool,
    /// The description also has the placeholders `written_at` and `times`.
    described: SourceResult<DescribedTable>,
}

impl ListedTable {
    pub(super) fn described(&self) -> SourceResult<&DescribedTable> {
        self.described.as_ref().map_err(Fault::clone)
    }
}

/// Says which of the tables without pending rows are listed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IdleTables {
    /// Only the source's first table is listed, which reveals a mistake in `done` even if no row is pending.
    First,
    All,
}

/// Lists the tables of a source, and calls `work` with them and with a session.
pub(super) fn with_tables<T>(
    outbox: &mut Outbox,
    source: &Source,
    idle_tables: IdleTables,
    work: impl FnOnce(&mut PooledSession, &[ListedTable]) -> Result<T>,
) -> Result<T> {
    outbox.together(|outbox| {
        let config = outbox.config.clone();
        let TakenSession { mut pooled, result: tables } =
            outbox.pool.take_session(|pooled| SourceTable::all(pooled, &config, source, |_| false))?;
        let listed = list(&mut pooled, tables, idle_tables)?;
        let done = work(&mut pooled, &listed)?;
        outbox.pool.idle.push(pooled);
        Ok(done)
    })
}

fn list(
    pooled: &mut PooledSession,
    tables: Vec<SourceTable>,
    idle_tables: IdleTables,
) -> Result<Vec<ListedTable>> {
    let idle = are_idle(pooled, &tables.iter().collect::<Vec<_>>())?;
    let mut wanted = Vec::new();
    for (table, is_idle) in tables.into_iter().zip(idle) {
        if !is_idle || idle_tables == IdleTables::All || wanted.is_empty() {
            wanted.push((table, is_idle));
        }
    }

    let tables = wanted.iter().map(|(table, _)| table);
    let mut descriptions = Answers::ask(pooled, tables, survey::DESCRIBE_EACH, |first, tables| {
        let sources: Vec<_> = tables.iter().map(|table| quoted_table(&table.found.name)).collect();
        let values = values![
            sources,
            pendings = expressions(tables, "pending"),
            orders = expressions(tables, "order_by"),
            has_ids = first.source.get("event_id").is_some(),
        ];
        values.or(&first.names())
    })?;

    let mut listed = Vec::new();
    for (table, is_idle) in wanted {
        let row = descriptions.take(&table);
        let described =
            row.and_then(|row| DescribedTable::of(pooled, &table, row.as_ref(), &["written_at", "times"]));
        if let Err(Fault::Session(error)) = described {
            return Err(error);
        }
        listed.push(ListedTable { table, is_idle, described });
    }
    Ok(listed)
}

/// Returns each table's SQL for a key of the `[[source]]`, which may differ by `{schema}`.
pub(super) fn expressions(tables: &[&SourceTable], key: &str) -> Vec<String> {
    tables.iter().map(|table| table.expression(key)).collect()
}

/// The rows that a query on the catalog has returned for many tables, by the tables' oids.
pub(super) struct Answers(HashMap<u32, SourceResult<Row>>);

impl Answers {
    /// Runs `statement` for groups of the existing `tables`. If it fails for a group, it is run for each of those
    /// tables alone, so that one table's fault spoils no other.
    ///
    /// The statement gets the tables' oids as `$oids`, and returns at most one row for each, with the oid as
    /// `table_oid`. It must keep no lock. `values_of` is given a group's first table, and the whole group.
    ///
    /// # Errors
    /// The session is unusable.
    pub(super) fn ask<'a>(
        pooled: &mut PooledSession,
        tables: impl Iterator<Item = &'a SourceTable>,
        statement: Statement,
        values_of: impl Fn(&SourceTable, &[&SourceTable]) -> Values<'static>,
    ) -> Result<Self> {
        let tables: Vec<_> = tables.filter(|table| table.found.exists).collect();
        let mut groups: Vec<_> = tables.chunks(TABLES_PER_QUERY).collect();
        let mut answers = HashMap::new();
        while let Some(group @ [first, others @ ..]) = groups.pop() {
            let oids: Vec<_> = group.iter().map(|table| table.found.oid).collect();
            let values = values_of(first, group).with("oids", oids);
            let statement = statement.clone();
            let rows =
                transaction::ask(pooled, &first.found.name, Access::Catalog, move |client, prepared| {
                    look_up(client, prepared, statement, values)
                });
            let asked = rows.and_then(|rows| {
                for row in rows {
                    answers.insert(row.try_get("table_oid")?, Ok(row));
                }
                Ok(())
            });
            match asked {
                Ok(()) => {}
                Err(Fault::Session(error)) => return Err(error),
                Err(fault) if others.is_empty() => drop(answers.insert(first.found.oid, Err(fault))),
                Err(_) => groups.extend(group.chunks(1)),
            }
        }
        Ok(Self(answers))
    }

    /// Removes and returns the row of a table, or the fault for which it has none.
    pub(super) fn take(&mut self, table: &SourceTable) -> SourceResult<Option<Row>> {
        self.0.remove(&table.found.oid).transpose()
    }
}
