//! Finds the privileges that the relay's role lacks for moving a source's rows. This file reads only the catalog.

use std::collections::HashMap;

use postgres::{Client, Row};

use super::fault::{Fault, SourceResult, problem};
use super::group::{TableFinding, grouped};
use super::listed::{Answers, ListedTable};
use super::table::{FoundTable, SourceTable, outage_of, tables};
use crate::config::{Settings, Source, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::{Command, Remedy};
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, Values, quoted_table, survey, values};
use crate::outbox::table::QueryResult;

const WHAT: &str = "looking at the privileges on a source";

/// The privileges that the role lacks for each table of a source.
pub(super) struct Grants(Answers);

impl Grants {
    pub(super) fn ask(pooled: &mut PooledSession, tables: &[ListedTable]) -> Result<Self> {
        let tables = tables.iter().map(|listed| &listed.table);
        let answers = Answers::ask(pooled, tables, survey::GRANTS, |first, tables| {
            parameters(&first.source, tables.iter().map(|table| &table.found), &first.config.database.table)
        });
        answers.map(Self)
    }

    /// Fails with the GRANT statements that the role needs to move the table's rows, if it lacks any.
    pub(super) fn ensure_held(&mut self, table: &SourceTable) -> SourceResult<()> {
        match self.0.take(table)? {
            Some(row) => Err(Fault::Table(lacking(&row)?)),
            None => Ok(()),
        }
    }
}

/// Returns the parameters of the statement `grants`, except for the oids.
fn parameters<'a>(
    source: &Source,
    tables: impl Iterator<Item = &'a FoundTable>,
    outbox: &TableName,
) -> Values<'static> {
    let (sources, schemas): (Vec<_>, Vec<_>) =
        tables.map(|table| (quoted_table(&table.name), table.name.schema.clone())).unzip();
    values![
        sources,
        schemas,
        outbox = quoted_table(outbox),
        deletes = source.deletes(),
        has_ids = source.get("event_id").is_some(),
    ]
}

fn lacking(row: &Row) -> QueryResult<Error> {
    let grants: Vec<String> = row.try_get("grants")?;
    let remedy = Remedy::from_iter(grants.into_iter().map(Command::Sql));
    Ok(problem("the role lacks privileges", remedy).of_kind(Kind::Denied(Server::Database)))
}

/// Returns a finding for each table of all sources whose rows the role may not move into `outbox`. Unlike a survey,
/// this works for a role that may not read the outbox.
pub(crate) fn missing_grants(settings: &Settings, outbox: &TableName) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for source in &settings.sources {
        let Some(name) = source.table_name() else { continue };
        let mut session = SessionOpener::default().open(&settings.database)?;
        let (source, outbox) = (source.clone(), outbox.clone());
        findings.extend(session.ask(WHAT, move |client| of_source(client, &source, &name, &outbox))?);
    }
    Ok(grouped(&findings))
}

fn of_source(
    client: &mut Client,
    source: &Source,
    name: &TableName,
    outbox: &TableName,
) -> QueryResult<Vec<TableFinding>> {
    let mut found = tables(client, name)?;
    found.retain(|table| table.exists);
    let oids: Vec<_> = found.iter().map(|table| table.oid).collect();
    let values = parameters(source, found.iter(), outbox).with("oids", oids);

    let mut errors = HashMap::new();
    for row in client.rows(survey::GRANTS, values)? {
        errors.insert(row.try_get::<_, u32>("table_oid")?, lacking(&row)?);
    }
    Ok(found.iter().filter_map(|table| Some(outage_of(&table.name, errors.remove(&table.oid)?))).collect())
}
