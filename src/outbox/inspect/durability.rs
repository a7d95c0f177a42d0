//! Reads the facts that decide whether committed events survive a crash of PostgreSQL.

use postgres::Client;

use super::Inspector;
use crate::config::{Settings, Source, TableName};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, ClientExt, from_row, values};
use crate::outbox::table::QueryResult;

const WHAT: &str = "looking for unlogged tables and asynchronous commits";

/// The tables and settings that decide whether committed events survive a crash.
pub(crate) struct Durability {
    /// The quoted names of the unlogged tables among the outbox, the sources, and the partitions of both.
    pub(crate) unlogged: Vec<String>,
    /// The writers' roles and the database for which `synchronous_commit` is off, each as it is written after `alter`.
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

pub(crate) fn durability(outbox: &mut Outbox) -> Result<Durability> {
    let settings = outbox.config.clone();
    outbox.ask(WHAT, move |client| read(client, &settings))
}

fn read(client: &mut Client, settings: &Settings) -> QueryResult<Durability> {
    let statement = sql::durability::FACTS.with("tables", sql::source::TABLES).text();
    let mut read = |table: &TableName| -> QueryResult<Durability> {
        let row = client.row(&statement, values![schema = &table.schema, name = &table.name])?;
        Ok(from_row!(row => Durability {
            unlogged, asynchronous_defaults, has_synchronous_commit, source, has_fsync, has_full_page_writes
        }))
    };

    let mut all = read(&settings.database.table)?;
    for table in settings.sources.iter().filter_map(Source::table_name) {
        let of_source = read(&table)?;
        all.unlogged.extend(of_source.unlogged);
        all.asynchronous_defaults.extend(of_source.asynchronous_defaults);
    }
    // Two sources may read the same table, and one role may write to several tables.
    for names in [&mut all.unlogged, &mut all.asynchronous_defaults] {
        names.sort();
        names.dedup();
    }
    Ok(all)
}
