//! Finds the tables of a source, and fills the operator's SQL into the statements for each of them.

use std::sync::Arc;

use postgres::fallible_iterator::FallibleIterator;
use postgres::{Client, SimpleQueryRow};

use super::TableFinding;
use super::fault::SourceResult;
use super::held::PendingRow;
use super::transaction::{self, Access};
use crate::config::{Settings, Source, TableName};
use crate::error::finding::{Finding, State};
use crate::error::{Error, Result, item};
use crate::outbox::connect::failure::{failure, outdated};
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{
    ClientExt, Filling, Fillings, Prepared, Statement, Statements, Step, Values, quoted_table, source,
    values, with_constant,
};
use crate::outbox::table::QueryResult;
use crate::text::quote_literal;

/// One query asks about this many tables. If that query fails, each of its tables is examined separately.
pub(super) const TABLES_PER_QUERY: usize = 50;

const WHAT: &str = "looking for a source";

/// One table of a source.
#[derive(Clone)]
pub(super) struct SourceTable {
    pub(super) source: Arc<Source>,
    pub(super) found: FoundTable,
    pub(super) config: Arc<Settings>,
    statements: Arc<Statements>,
    /// The SQL text for each placeholder that belongs to this table.
    placeholders: Fillings,
}

/// A table that matches a source's `table`.
#[derive(Clone)]
pub(crate) struct FoundTable {
    pub(crate) name: TableName,
    /// This is false if a schema matches, but does not have the table.
    pub(crate) exists: bool,
    /// This is 0 if the table does not exist.
    pub(super) oid: u32,
    pub(super) has_row_security: bool,
}

/// Returns the tables that match a name, which may have `*` in its schema.
pub(crate) fn tables(client: &mut Client, name: &TableName) -> QueryResult<Vec<FoundTable>> {
    tables_with(client, &mut Prepared::default(), name)
}

fn tables_with(
    client: &mut Client,
    prepared: &mut Prepared,
    name: &TableName,
) -> QueryResult<Vec<FoundTable>> {
    let found = |row: &postgres::Row| {
        Ok(FoundTable {
            name: TableName { schema: row.try_get("schema")?, name: name.name.clone() },
            exists: row.try_get("is_there")?,
            oid: row.try_get("oid")?,
            has_row_security: row.try_get("has_row_security")?,
        })
    };
    let values = values![schema = &name.schema, name = &name.name];
    let (text, parameters) = values.bind(&source::TABLES.text());
    prepared.query(client, &text, parameters, true)?.map(|row| found(&row)).collect()
}

/// Returns for each table whether it certainly has no pending row. Under row security that is never certain.
/// The statement `has_pending` is not prepared, because a plan that was made for an empty table would go on
/// scanning it once it has grown.
pub(super) fn are_idle(pooled: &mut PooledSession, tables: &[&SourceTable]) -> Result<Vec<bool>> {
    let mut idle = Vec::new();
    for tables in tables.chunks(TABLES_PER_QUERY) {
        let Some(last) = tables.last() else { continue };
        let mut questions: Vec<_> = tables.iter().map(|table| table.sql(source::HAS_PENDING)).collect();
        // The commit releases the locks of the last table.
        for question in questions.iter_mut().rev().skip(1) {
            *question = source::RELEASING_LOCKS.with("statement", question.as_str()).text();
        }
        let questions = questions.into_iter().map(Step::Text).collect();
        match transaction::ask_at_once(pooled, &last.found.name, questions) {
            Ok(answers) => idle.extend(answers.iter().map(|row| matches!(row.try_get(0), Ok(Some("f"))))),
            Err(fault) => {
                fault.outage()?;
                idle.extend(tables.iter().map(|_| false));
            }
        }
    }
    let answers = tables.iter().zip(idle);
    Ok(answers.map(|(table, is_idle)| is_idle && !table.found.has_row_security).collect())
}

pub(super) fn outage_of(table: &TableName, error: Error) -> TableFinding {
    // The server's message may name the schema.
    let schema = table.schema.as_deref().unwrap_or_default();
    let unquoted = error.what().replace('"', "");
    let cause = unquoted.replace(&format!("{schema}."), "").replace(&format!("schema {schema}"), "");
    let finding = Finding::of(item::SOURCE, &error.after(&format!("source {table}")));
    TableFinding { finding, table: table.clone(), cause }
}

impl SourceTable {
    /// Returns the tables of a source. A matching schema that lacks the table is left out, because it may belong to a
    /// tenant that is still being set up. But if `had` says that the table existed earlier, it is returned as missing.
    /// If no table is found at all, the result is one missing table.
    pub(super) fn all(
        pooled: &mut PooledSession,
        config: &Arc<Settings>,
        source: &Source,
        had: impl Fn(&TableName) -> bool,
    ) -> Result<Vec<Self>> {
        let Some(name) = source.table_name() else { return Ok(Vec::new()) };
        let wanted = name.clone();
        let source = Arc::new(source.clone());
        let mut all = pooled.session.on_connection(WHAT, move |connection| {
            let found =
                connection.ask_prepared_fact(|client, prepared| tables_with(client, prepared, &wanted));
            found.map_err(|error| {
                outdated(WHAT, &error, connection.prepared).unwrap_or_else(|| failure(WHAT, &error))
            })
        })?;

        all.retain(|found| found.exists || had(&found.name));
        if all.is_empty() {
            all.push(FoundTable { name, exists: false, oid: 0, has_row_security: false });
        }
        Ok(all.into_iter().map(|found| Self::new(found, &source, config, &pooled.statements)).collect())
    }

    fn new(
        found: FoundTable,
        source: &Arc<Source>,
        config: &Arc<Settings>,
        statements: &Arc<Statements>,
    ) -> Self {
        let mut table = Self {
            source: source.clone(),
            found,
            config: config.clone(),
            statements: statements.clone(),
            placeholders: Fillings::default(),
        };
        for key in Source::keys().filter(|key| *key != "table") {
            table.fill_in(key, table.expression(key));
        }
        table.fill_in("source", quoted_table(&table.found.name));
        table.fill_in("has_event_ids", table.source.get("event_id").is_some().to_string());
        table.fill_in("batch_bytes", table.config.batch_bytes.to_string());
        table
    }

    /// Returns the operator's SQL for a key of the `[[source]]`, or that key's default.
    pub(super) fn expression(&self, key: &str) -> String {
        let schema = self.found.name.schema.as_deref().unwrap_or_default();
        match self.source.get(key) {
            // The SQL may end in a `--` comment. The added line break keeps that comment from swallowing the rest of
            // the statement.
            Some(sql) => sql.replace("{schema}", &quote_literal(schema)) + "\n",
            None if key == "order_by" => "age(xmin) desc".into(),
            None => "null".into(),
        }
    }

    /// Makes the placeholder `name` stand for `sql` in all statements of this table.
    pub(super) fn fill_in(&mut self, name: &'static str, sql: String) {
        self.placeholders.add(name, sql);
    }

    /// Returns true if the survey has found no column that looks like the time at which a row was written.
    pub(super) fn lacks_written_at(&self) -> bool {
        matches!(self.placeholders.get("written_at"), Some(Filling::Text(column)) if column == "null")
    }

    /// Returns the names of this table and of the outbox, as parameters for queries on the catalog.
    pub(super) fn names(&self) -> Values<'static> {
        let source = quoted_table(&self.found.name);
        let outbox = quoted_table(&self.config.database.table);
        values![].or(&values![source, outbox])
    }

    /// Returns the statement's text for this table and the outbox.
    pub(super) fn sql(&self, statement: Statement) -> String {
        statement.text_with(&[&self.placeholders, &self.statements.facts])
    }

    /// Returns the statement that applies `done` to given rows.
    pub(super) fn done(&self) -> Statement {
        if self.source.deletes() { source::DELETE } else { source::UPDATE }
    }

    pub(super) fn outage(&self, error: Error) -> TableFinding {
        outage_of(&self.found.name, error)
    }

    pub(super) fn warning(&self, error: Error) -> TableFinding {
        let mut found = self.outage(error);
        found.finding.state = State::Warning;
        found
    }

    /// Runs a statement that only reads, as a question about this table.
    pub(super) fn ask(
        &self,
        pooled: &mut PooledSession,
        access: Access,
        statement: String,
        values: Values<'static>,
    ) -> SourceResult<Vec<postgres::Row>> {
        transaction::ask(pooled, &self.found.name, access, move |client, _| {
            Ok(client.rows(&statement, values)?)
        })
    }

    /// Works like [`Self::ask`], for a statement that returns exactly one row.
    pub(super) fn ask_for_row(
        &self,
        pooled: &mut PooledSession,
        statement: String,
        values: Values<'static>,
    ) -> SourceResult<postgres::Row> {
        transaction::ask(pooled, &self.found.name, Access::Scan, move |client, _| {
            Ok(client.row(&statement, values)?)
        })
    }

    /// Runs a statement without parameters after `settings`, in one round trip. Its settings, locks and notifications
    /// are then undone, so any other question about this table may follow in the same transaction.
    pub(super) fn ask_with(
        &self,
        pooled: &mut PooledSession,
        settings: &[Statement],
        statement: &str,
    ) -> SourceResult<Vec<SimpleQueryRow>> {
        let mut statements: Vec<_> = settings.iter().map(Statement::text).collect();
        statements.push(statement.into());
        let question = source::RELEASING_LOCKS.with("statement", statements.join(";\n")).text();
        transaction::ask_at_once(pooled, &self.found.name, vec![Step::Text(question)])
    }

    /// Works like [`Self::ask_with`], for a statement whose only parameter is the versions of `rows`. Returns the
    /// first row of the result.
    pub(super) fn ask_about_rows(
        &self,
        pooled: &mut PooledSession,
        statement: &str,
        rows: &[PendingRow],
    ) -> SourceResult<Option<SimpleQueryRow>> {
        // The server has made each version of numbers, so none has a character that an array would have to escape.
        let versions: Vec<_> = rows.iter().map(|row| format!("\"{}\"", row.version)).collect();
        let array = format!("{}::text[]", quote_literal(&format!("{{{}}}", versions.join(","))));
        Ok(self.ask_with(pooled, &[source::BY_CTID], &with_constant(statement, &array))?.pop())
    }

    /// Runs `work` in a transaction of its own. `work` runs on the session's thread, and so gets a copy of this table.
    pub(super) fn transact<T: Send + 'static>(
        &self,
        pooled: &mut PooledSession,
        access: Access,
        work: impl FnOnce(&mut Client, &Self) -> SourceResult<T> + Send + 'static,
    ) -> SourceResult<T> {
        let table = self.clone();
        transaction::run(pooled, access, move |client, _| work(client, &table))
    }
}
