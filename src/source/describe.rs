//! Reads facts about a source's table and the outbox from PostgreSQL's catalog, such as column types and triggers, and
//! rejects a table that cannot be a source. Each turn reads the facts again, because a migration may have changed
//! either table.

use std::ops::Deref;

use postgres::Client;

use super::fault::{Fault, SourceResult, problem};
use super::table::{SourceTable, tables};
use super::transaction::{self, Access};
use super::zone::Zoneless;
use crate::config::{Source, TableName};
use crate::outbox::connect::failure::outdated;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{Prepared, Statement, Values, from_row, source, values};

/// The SQL part `description` returns a piece of SQL in each of these columns. Each piece replaces the placeholder of
/// the same name in the statements of `sql/source.sql`.
const PLACEHOLDERS: [&str; 5] = ["source_oid", "id_seed", "payload_type", "event_type_type", "event_id_max"];

/// A source's table together with the facts that [`describe`] has read from the catalog, such as the type of the
/// outbox's payload column. Those facts fill placeholders in the statements of `sql/source.sql`, so a table must be
/// described before its rows are listed or moved. Only `has_pending` works without them.
pub(super) struct DescribedTable {
    table: SourceTable,
    pub(super) facts: TableFacts,
}

pub(super) struct TableFacts {
    /// This is true if a batch may be moved in one statement. It is false if the source's table or the outbox has rules
    /// (CREATE RULE), or if no unique index of the outbox would reject a duplicate event id.
    pub(super) allows_one_statement: bool,
    /// This is true if the table has triggers or foreign keys, or has partitions or children, which may have their own.
    pub(super) may_have_triggers: bool,
    /// This is true if the table has had partitions, or tables that inherit from it.
    pub(super) may_have_children: bool,
    pub(super) is_partitioned: bool,
    /// This is false for a role that may only read the table.
    pub(super) may_update: bool,
    /// This is true if the outbox stores payloads as `bytea`, and false if it stores them as text or JSON.
    pub(super) outbox_takes_bytes: bool,
    pub(super) outbox_has_index: bool,
    /// This is true if the database stores text in another encoding than UTF-8, and so converts it.
    pub(super) recodes_text: bool,
    pub(super) zoneless_columns: Zoneless,
    /// The time zone in which the server reads such columns.
    pub(super) session_zone: String,
}

impl Deref for DescribedTable {
    type Target = SourceTable;

    fn deref(&self) -> &SourceTable {
        &self.table
    }
}

pub(super) fn describe(pooled: &mut PooledSession, table: &SourceTable) -> SourceResult<DescribedTable> {
    let mut row = None;
    if table.found.exists {
        let values =
            values![pending = table.expression("pending"), has_ids = table.source.get("event_id").is_some()];
        let values = values.or(&table.names());
        row = transaction::ask(pooled, &table.found.name, Access::Scan, |client, prepared| {
            Ok(look_up(client, prepared, source::DESCRIBE, values)?.pop())
        })?;
    }
    DescribedTable::of(pooled, table, row.as_ref(), &[])
}

impl DescribedTable {
    /// Reads a table's `row` of the SQL part `description`. The columns `extra` fill further placeholders.
    pub(super) fn of(
        pooled: &mut PooledSession,
        table: &SourceTable,
        row: Option<&postgres::Row>,
        extra: &[&'static str],
    ) -> SourceResult<Self> {
        let Some(row) = row else {
            let what = if table.found.exists {
                "a source cannot be a view, a foreign table or the relay's own outbox"
            } else {
                "the table does not exist"
            };
            return Err(Fault::Table(problem(
                what,
                "check `table` in the [[source]]; the name is case-sensitive",
            )));
        };

        let zoneless_columns = Zoneless {
            timestamps: row.try_get("timestamp_columns")?,
            dates: row.try_get("date_columns")?,
            texts: row.try_get("text_columns")?,
        };
        let facts = from_row!(row => TableFacts {
            allows_one_statement, may_have_triggers, may_have_children, is_partitioned, may_update,
            outbox_takes_bytes, outbox_has_index, recodes_text, session_zone; zoneless_columns
        });
        // A delete cascades through a trigger, either of the table or of one of its children.
        if table.source.deletes() && facts.may_have_triggers {
            let owned = table.clone();
            transaction::ask(pooled, &table.found.name, Access::Scan, move |client, prepared| {
                refuse_cascade(client, prepared, &owned)
            })?;
        }

        let mut table = table.clone();
        for &name in PLACEHOLDERS.iter().chain(extra) {
            table.fill_in(name, row.try_get(name)?);
        }
        table.fill_in("may_have_triggers", facts.may_have_triggers.to_string());
        table.fill_in("outbox_takes_bytes", facts.outbox_takes_bytes.to_string());
        Ok(Self { table, facts })
    }
}

/// Runs a query on the catalog that each turn or survey repeats, and that is therefore prepared.
pub(super) fn look_up(
    client: &mut Client,
    prepared: &mut Prepared,
    query: Statement,
    values: Values<'_>,
) -> SourceResult<Vec<postgres::Row>> {
    let rows = prepared.rows(client, &query.text(), values);
    rows.map_err(|error| match outdated("describing a source", &error, prepared) {
        Some(outdated) => Fault::Session(outdated),
        None => error.into(),
    })
}

/// Fails if deleting a row of this table can delete rows of any source, which would then never be sent.
fn refuse_cascade(client: &mut Client, prepared: &mut Prepared, table: &SourceTable) -> SourceResult<()> {
    let reached = look_up(client, prepared, source::CASCADE, table.names())?;
    if reached.is_empty() {
        return Ok(());
    }

    let mut sources = Vec::new();
    for name in table.config.sources.iter().filter_map(Source::table_name) {
        sources.extend(tables(client, &name)?.into_iter().map(|found| found.name));
    }
    for row in reached {
        let name = TableName { schema: row.try_get("schema")?, name: row.try_get("name")? };
        if sources.contains(&name) {
            let key: &str = row.try_get("foreign_key")?;
            return Err(Fault::Table(problem(
                format!("foreign key {key} would delete pending rows of {name} before they are sent"),
                "make `done` mark rows instead of deleting them, or change the foreign key to \
                 ON DELETE SET NULL",
            )));
        }
    }
    Ok(())
}
