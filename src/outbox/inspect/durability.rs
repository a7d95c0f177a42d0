//! Reads the facts that decide whether committed events survive a crash of PostgreSQL.

use std::collections::BTreeSet;

use postgres::Client;

use super::Inspector;
use crate::config::{Settings, Source};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{self, ClientExt, from_row, render, values};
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
        self.in_transaction(WHAT, move |client| read(client, &settings))
    }
}

pub(crate) fn durability(outbox: &mut Outbox) -> Result<Durability> {
    let settings = outbox.config.clone();
    outbox.ask(WHAT, move |client| read(client, &settings))
}

fn read(client: &mut Client, settings: &Settings) -> QueryResult<Durability> {
    let mut tables = vec![settings.database.table.clone()];
    tables.extend(settings.sources.iter().filter_map(Source::table_name));
    let mut for_all_tables = |statement, column| -> QueryResult<Vec<String>> {
        let statement = render(statement, &[("tables", sql::source::TABLES)]);
        // Two sources may read the same table, and one role may write to several tables.
        let mut found = BTreeSet::new();
        for table in &tables {
            for row in client.rows(&statement, values![schema = &table.schema, name = &table.name])? {
                found.insert(row.try_get(column)?);
            }
        }
        Ok(found.into_iter().collect())
    };

    let unlogged = for_all_tables(sql::durability::UNLOGGED, "name")?;
    let asynchronous_defaults = for_all_tables(sql::durability::ASYNCHRONOUS_DEFAULTS, "target")?;
    let row = client.row(sql::durability::SERVER, values![])?;
    Ok(from_row!(row => Durability {
        has_synchronous_commit, source, has_fsync, has_full_page_writes; unlogged, asynchronous_defaults
    }))
}
