//! Collects the findings about a table that has all columns, each with its remedy. This file only reads.

use super::ddl::Index;
use super::definition::{Relation, TableDefinition};
use super::order::Trigger;
use super::zones::{self, Age};
use super::{QueryResult, check, ids, index, installed, order, partition, protect, replays, row_security};
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::{Finding, State};
use crate::outbox::Outbox;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;

pub(crate) const WHAT: &str = "looking at the table";

/// Returns the findings of the quick checks. If one of them is an error, the relay can send no event.
/// The columns are not read again, because the session has read them at its last check.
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

/// Reads the table's columns again, and returns the findings of the quick checks.
pub(crate) fn reread_findings(outbox: &mut Outbox) -> Result<Vec<Finding>> {
    let settings = outbox.config.clone();
    outbox.with_session(|pooled| {
        let settings = settings.clone();
        pooled.session.on_connection(WHAT, move |connection| findings(connection, &settings, Depth::Quick))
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

/// Works like [`findings`], for a table whose columns are known.
pub(crate) fn findings_of(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    config: &Settings,
    depth: Depth,
) -> Result<Vec<Finding>> {
    let found = match depth {
        Depth::Quick => quick(connection, definition, config),
        Depth::Full => check_all(connection, definition, config)
            .and_then(|checked| full(connection, definition, checked, config)),
    };
    found.map_err(|error| failure(WHAT, &error))
}

/// What both `init` and the full checks need to know about the table.
pub(super) struct Checked {
    pub(super) relation: Relation,
    pub(super) findings: Vec<Finding>,
    pub(super) trigger: Trigger,
}

fn check_all(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    config: &Settings,
) -> QueryResult<Checked> {
    let relation = connection.ask("", |client| Relation::read(client, &definition.table))?;
    let findings = check::findings(connection, definition, &relation, config.max_failures)?;
    let trigger = connection.ask("", |client| Trigger::read(client, &definition.table))?;
    Ok(Checked { relation, findings, trigger })
}

fn quick(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    config: &Settings,
) -> QueryResult<Vec<Finding>> {
    let mut of_writes = Vec::new();
    if !definition.unlisted().is_empty() {
        let relation = connection.ask("", |client| Relation::read(client, &definition.table))?;
        of_writes = check::findings(connection, definition, &relation, config.max_failures)?;
    }
    // The table has passed the check that every new session runs, so the relay can still send some events.
    for finding in &mut of_writes {
        finding.state = State::Warning;
    }

    let mut findings = at_any_depth(connection, definition, of_writes, config)?;
    let of_indexes =
        connection.ask("", |client| index::findings(client, &definition.table, &Index::REQUIRED))?;
    findings.extend(ids::unfinished_rows(connection, definition, State::Warning)?);
    findings.extend(of_indexes);
    Ok(findings)
}

/// Returns the findings of all checks, for a table whose schema check has run.
pub(super) fn full(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    Checked { relation, findings: of_writes, trigger }: Checked,
    config: &Settings,
) -> QueryResult<Vec<Finding>> {
    let table = &definition.table;
    let mut findings = at_any_depth(connection, definition, of_writes, config)?;
    let time_zone = config.database.time_zone.as_deref();
    findings.extend(installed::findings(connection, definition, &relation, time_zone)?);
    findings.extend(order::findings(connection, definition, trigger)?);
    findings.extend(check::status_default(connection, definition)?);
    findings.extend(connection.ask("", |client| protect::findings(client, table, &relation))?);
    if relation.lacks_replays {
        findings.push(replays::missing(table));
    }
    if relation.is_partitioned {
        findings.extend(partition::findings(connection, table)?);
    } else {
        findings.extend(ids::finding(definition));
    }
    findings.extend(connection.ask("", |client| index::unguarded(client, definition))?);
    findings.extend(ids::all_rows(connection, definition, &relation)?);

    let optional = connection.ask("", |client| index::optional(client, definition))?;
    let indexes = [&Index::REQUIRED[..], &optional].concat();
    findings.extend(connection.ask("", |client| index::findings(client, table, &indexes))?);
    Ok(findings)
}

/// Returns the findings about row security and time zones, followed by those of the schema check.
fn at_any_depth(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    of_writes: Vec<Finding>,
    config: &Settings,
) -> QueryResult<Vec<Finding>> {
    let mut findings =
        Vec::from_iter(connection.ask("", |client| row_security::hidden_from_relay(client, config))?);
    if config.database.time_zone.is_none() {
        let age = Age::of(config.max_age);
        findings.extend(connection.ask("", |client| zones::finding(client, definition, age))?);
    }
    for finding in of_writes {
        findings.push(Finding { text: format!("table {}: {}", definition.table, finding.text), ..finding });
    }
    Ok(findings)
}
