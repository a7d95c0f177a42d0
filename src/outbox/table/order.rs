//! Finds out whether the table's trigger keeps the order of each key, and says what defeats it. This file only reads.

use postgres::Client;

use super::definition::TableDefinition;
use super::function::Function;
use super::{QueryResult, attempt, ddl, init_command};
use crate::config::TableName;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::error::item;
use crate::error::remedy::{Command, Remedy};
use crate::outbox::Outbox;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

/// The state of the trigger that orders a key's events at the commit.
#[derive(Default)]
pub(super) struct Trigger {
    pub(super) is_installed: bool,
    /// A warning for each set-up that defeats the trigger, and that only the user may change.
    pub(super) obstacles: Vec<Finding>,
    /// This is true if the append function locks its key, which keeps the order of appends without the trigger.
    append_locks: bool,
}

impl Trigger {
    pub(super) fn read(client: &mut Client, table: &TableName) -> QueryResult<Self> {
        let bare = TableName { schema: None, ..table.clone() };
        let values = values![
            table = quoted_table(table),
            orderer = Function::Order.signature(&bare),
            append = Function::Append.signature(&bare)
        ];
        let mut trigger = Self::default();
        for row in client.rows(sql::order_trigger::STATE, values)? {
            trigger.is_installed = row.try_get("is_installed")?;
            trigger.append_locks = row.try_get("append_locks")?;
            let Some(cause) = row.try_get::<_, Option<&str>>("cause")? else { continue };
            let words: String = row.try_get("remedy")?;
            let remedy = match row.try_get("statement")? {
                Some(statement) => Remedy::step(words, Command::Sql(statement)),
                None => words.into(),
            };
            let text = format!("table {table} cannot keep the order of an ordering key, because {cause}");
            trigger.obstacles.push(Finding::warning(item::ORDER, text, remedy));
        }
        Ok(trigger)
    }
}

/// Returns the statement that asks whether recent events have ordering keys. Without `reads_newest`, it reads only
/// unfinished events.
pub(super) fn has_keys_sql(table: &TableName, reads_newest: bool) -> String {
    ddl::named(sql::order_trigger::KEYS_ARE_USED.with("reads_newest", reads_newest), table)
}

/// Returns a finding for each reason why a key can lose its order. They are errors if events have keys.
pub(super) fn findings(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    trigger: Trigger,
) -> QueryResult<Vec<Finding>> {
    let table = &definition.table;
    let lacks_trigger = |effect: &str| {
        let text =
            format!("table {table} lacks the trigger that keeps the order of an ordering key, {effect}");
        Finding::warning(item::ORDER, text, Remedy::step("as the table's owner, run:", init_command(table)))
    };
    let mut findings = trigger.obstacles;
    if !trigger.is_installed && !trigger.append_locks {
        findings.push(lacks_trigger("so the events of one key can be published in the wrong order"));
    }

    if !findings.is_empty() {
        let question = has_keys_sql(table, definition.capabilities().has_id_index);
        // A role that may not read the table sees no keys.
        let rows =
            attempt(connection, &sql::session::BY_INDEX.text(), &question, values![])?.unwrap_or_default();
        let has_keys = rows.first().map_or(Ok(false), |row| row.try_get(0))?;
        findings = findings.into_iter().map(|finding| finding.fatal_if(has_keys)).collect();
    }
    if !trigger.is_installed && trigger.append_locks {
        findings.push(lacks_trigger("so only appends keep that order, by waiting for each other"));
    }
    Ok(findings)
}

/// Works like [`findings`], and reads the trigger's state first.
pub(super) fn read_findings(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
) -> QueryResult<Vec<Finding>> {
    let trigger = connection.ask_fact(|client| Trigger::read(client, &definition.table))?;
    findings(connection, definition, trigger)
}

/// Returns the errors among the [`findings`], for `outboxd alerts`.
pub(crate) fn errors(outbox: &mut Outbox) -> Result<Vec<Finding>> {
    const WHAT: &str = "looking at the table's trigger";
    let mut found = outbox.with_session(|pooled| {
        let definition = pooled.definition.clone();
        pooled.session.on_connection(WHAT, move |connection| {
            read_findings(connection, &definition).map_err(|error| failure(WHAT, &error))
        })
    })?;
    found.retain(Finding::is_error);
    Ok(found)
}
