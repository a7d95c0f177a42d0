//! Collects the findings about a table that has all columns, each with its remedy. This file only reads.

use postgres::Client;

use super::ddl::Index;
use super::definition::{Relation, TableDefinition};
use super::zones::{self, Age};
use super::{check, ids, index, installed, partition, protect, row_security};
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::{Finding, State};
use crate::outbox::Outbox;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;

const WHAT: &str = "looking at the table";

/// Returns the findings of the quick checks. If one of them is an error, the relay can send no event.
/// The columns are not read again, because the session has read them when it was opened.
pub(crate) fn quick_findings(outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let settings = outbox.config.clone();
    outbox.with_session(|pooled| {
        let definition = pooled.definition.clone();
        let settings = settings.clone();
        pooled.session.on_connection(WHAT, move |connection| {
            findings_of(connection, &definition, &settings, Depth::Quick)
        })
    })
}

/// Reads the table's columns again, and returns the findings of the checks at this depth.
pub(crate) fn reread_findings(outbox: &mut Outbox, depth: Depth) -> Result<Vec<Finding>> {
    let settings = outbox.config.clone();
    outbox.with_session(|pooled| {
        let settings = settings.clone();
        pooled.session.on_connection(WHAT, move |connection| findings(connection, &settings, depth))
    })
}

/// Chooses how thoroughly the table is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Runs only the cheap checks, for the commands `run`, `once` and `status`.
    Quick,
    /// Runs all checks, for the commands `init` and `check`.
    Full,
}

pub(crate) fn findings(
    connection: &mut Connection<'_>,
    config: &Settings,
    depth: Depth,
) -> Result<Vec<Finding>> {
    let definition = TableDefinition::read(connection, &config.database.table)?;
    findings_of(connection, &definition, config, depth)
}

fn findings_of(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    config: &Settings,
    depth: Depth,
) -> Result<Vec<Finding>> {
    let table = &config.database.table;
    let tries_values = depth == Depth::Full || !definition.unlisted().is_empty();
    let look = |client: &mut Client| {
        let mut findings = Vec::new();
        findings.extend(row_security::hidden_from_relay(client, config)?);
        if config.database.time_zone.is_none() {
            findings.extend(zones::finding(client, definition, Age::of(config.max_age))?);
        }
        if tries_values {
            for finding in check::findings(client, definition, config.max_failures)? {
                // A quick check reports these findings only as warnings. The table has passed the check that every new
                // session runs, so the relay can still send some events.
                let state = if depth == Depth::Quick { State::Warning } else { finding.state };
                findings.push(Finding { text: format!("table {table}: {}", finding.text), state, ..finding });
            }
        }

        let mut indexes = Index::REQUIRED.to_vec();
        if depth == Depth::Full {
            let relation = Relation::read(client, table)?;
            let time_zone = config.database.time_zone.as_deref();
            findings.extend(installed::findings(client, definition, &relation, time_zone)?);
            findings.extend(check::status_default(client, definition)?);
            findings.extend(protect::findings(client, table, &relation)?);
            if relation.is_partitioned {
                findings.extend(partition::findings(client, table)?);
            } else {
                findings.extend(ids::finding(definition));
            }
            findings.extend(index::unguarded(client, definition)?);
            findings.extend(ids::all_rows(client, definition, &relation)?);
            indexes.extend(index::optional(client, definition)?);
        } else {
            findings.extend(ids::unfinished_rows(client, definition, State::Warning)?);
        }
        findings.extend(index::findings(client, table, &indexes)?);
        Ok(findings)
    };
    let found = if tries_values { connection.change("", look) } else { connection.ask("", look) };
    found.map_err(|error| failure(WHAT, &error))
}
