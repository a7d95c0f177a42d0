//! Finds the privileges that the relay's role lacks for moving a source's rows. This file reads only the catalog.

use postgres::Client;

use super::fault::problem;
use super::group::grouped;
use super::table::{outage_of, tables};
use crate::config::{Settings, Source, TableName};
use crate::error::finding::Finding;
use crate::error::remedy::{Command, Remedy};
use crate::error::{Error, Kind, Result, Server};
use crate::outbox::connect::opener::SessionOpener;
use crate::outbox::sql::{ClientExt, quoted_table, survey, values, with_parts};
use crate::outbox::table::QueryResult;

const WHAT: &str = "looking at the privileges on a source";

/// Returns an error with the GRANT statements that the role needs to move rows from `table` into `outbox`, if it lacks
/// any.
pub(super) fn missing(
    client: &mut Client,
    source: &Source,
    table: &TableName,
    outbox: &TableName,
) -> QueryResult<Option<Error>> {
    let values = values![
        source = quoted_table(table),
        outbox = quoted_table(outbox),
        schema = &table.schema,
        deletes = source.deletes(),
        has_ids = source.get("event_id").is_some(),
    ];
    let grants: Option<Vec<String>> = client.value(&with_parts(survey::GRANTS), values)?;
    let Some(grants) = grants else { return Ok(None) };
    let remedy = Remedy::from_iter(grants.into_iter().map(Command::Sql));
    Ok(Some(problem("the role lacks privileges", remedy).of_kind(Kind::Denied(Server::Database))))
}

/// Returns the findings of [`missing`] for all sources. Unlike a survey, this works for a role that may not read the
/// outbox.
pub(crate) fn missing_grants(settings: &Settings, outbox: &TableName) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for source in &settings.sources {
        let Some(name) = source.table_name() else { continue };
        let mut session = SessionOpener::default().open(&settings.database)?;
        let found = session.change(WHAT, move |client| tables(client, &name))?;
        for table in found.into_iter().filter(|table| table.exists) {
            let source = source.clone();
            let outbox = outbox.clone();
            let finding = session.change(WHAT, move |client| {
                let error = missing(client, &source, &table.name, &outbox)?;
                Ok(error.map(|error| outage_of(&table.name, error)))
            })?;
            findings.extend(finding);
        }
    }
    Ok(grouped(&findings))
}
