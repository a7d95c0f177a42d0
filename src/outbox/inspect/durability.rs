//! Reads the facts that decide whether committed events survive a crash of PostgreSQL.

use postgres::{Client, Row};

use super::Inspector;
use crate::config::{Settings, Source};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, Run, filled, from_row, values};
use crate::outbox::table::Queried;

const WHAT: &str = "looking for unlogged tables and asynchronous commits";

/// The tables and settings that decide whether committed events survive a crash.
pub(crate) struct Durability {
    /// The quoted names of the unlogged tables among the outbox, the sources, and the partitions of both.
    pub(crate) unlogged: Vec<String>,
    /// The roles and the database for which `synchronous_commit` is off, each as it is written after `alter`.
    pub(crate) asynchronous_defaults: Vec<String>,
    /// This is false if `synchronous_commit` is off in our own session.
    pub(crate) has_synchronous_commit: bool,
    /// The origin of our own session's `synchronous_commit`, as `pg_settings` names it.
    pub(crate) source: String,
    pub(crate) has_fsync: bool,
    pub(crate) has_full_page_writes: bool,
}

impl Inspector {
    pub(crate) fn durability(&mut self) -> Result<Durability> {
        let settings = self.config.clone();
        self.ask(WHAT, move |client| read(client, &settings))
    }
}

impl Outbox {
    pub(crate) fn durability(&mut self) -> Result<Durability> {
        let settings = self.config.clone();
        self.with_session(|pooled| {
            let settings = settings.clone();
            pooled.session.within_limits(WHAT, move |client| read(client, &settings))
        })
    }
}

fn read(client: &mut Client, settings: &Settings) -> Queried<Durability> {
    let mut tables = vec![settings.database.table.clone()];
    tables.extend(settings.sources.iter().filter_map(Source::table));
    let statement = filled(sql::durability::UNLOGGED, &[("tables", sql::source::TABLES)]);
    let mut unlogged = Vec::new();
    for table in tables {
        let rows = client.rows(&statement, values![schema = &table.schema, name = &table.name])?;
        unlogged.extend(texts(&rows, "name")?);
    }
    // Two sources may read the same table.
    unlogged.sort();
    unlogged.dedup();

    let defaults = client.rows(sql::durability::ASYNCHRONOUS_DEFAULTS, values![])?;
    let asynchronous_defaults = texts(&defaults, "target")?;
    let row = client.row(sql::durability::SERVER, values![])?;
    Ok(from_row!(row => Durability {
        has_synchronous_commit, source, has_fsync, has_full_page_writes; unlogged, asynchronous_defaults
    }))
}

fn texts(rows: &[Row], column: &str) -> Queried<Vec<String>> {
    rows.iter().map(|row| row.try_get(column)).collect()
}
