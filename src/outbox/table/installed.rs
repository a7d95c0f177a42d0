//! Compares the SQL functions in the database with those that `init` creates, and says what is wrong with them. This
//! file only reads.

use postgres::{Client, Row};

use super::definition::{Relation, TableDefinition};
use super::function::{FINGERPRINTS, Function};
use super::{QueryResult, init_command, zones};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::item;
use crate::error::remedy::{Command, Remedy, ShellCommand};
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};

/// How the body of a function in the database relates to the one that `init` would create.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Body {
    Current,
    Missing,
    /// outboxd wrote the body, but in an earlier release, or before the table's name or payload type was changed.
    Outdated,
    /// Somebody has changed a body of outboxd's.
    Edited,
    /// The function belongs to the table with this name, as when both `outbox` and `event_outbox` exist.
    OfTable(String),
    /// The function is the application's own, and only has the same name and arguments.
    Foreign,
}

/// One of outboxd's functions, as the database has it.
pub(super) struct Installed {
    pub(super) function: Function,
    pub(super) body: Body,
    /// This is true if the function locks the key of each event that it inserts, as that of outboxd 0.2 does.
    locks_keys: bool,
    /// This is the configured zone if the function has to write times in it, and does not.
    pub(super) lacking_zone: Option<String>,
    pub(super) has_trigger: bool,
    /// The statement that gives the function to the table's owner, if it has to run as that role and does not.
    give_to_owner: Option<String>,
    name: String,
    /// The signature of an application's function that a call of this one could reach instead.
    overload: Option<String>,
}

impl Installed {
    /// Reads all `functions`, and returns them in the same order.
    pub(super) fn read(
        client: &mut Client,
        functions: &[Function],
        definition: &TableDefinition,
        relation: &Relation,
        time_zone: Option<&str>,
    ) -> QueryResult<Vec<Self>> {
        let table = &relation.table;
        let signatures = Vec::from_iter(functions.iter().map(|function| function.signature(table)));
        let values = values![signatures, table = quoted_table(table)];
        let rows = client.rows(sql::functions::STATES, values)?;
        let read = |(&function, row)| Self::of(function, row, definition, table, time_zone);
        functions.iter().zip(&rows).map(read).collect()
    }

    fn of(
        function: Function,
        row: &Row,
        definition: &TableDefinition,
        table: &TableName,
        time_zone: Option<&str>,
    ) -> QueryResult<Self> {
        let name = function.name(table);
        let needed_zone = time_zone.filter(|_| function.writes_times() && zones::concern_appends(definition));
        let Some(source) = row.try_get("body")? else {
            return Ok(Self {
                function,
                body: Body::Missing,
                locks_keys: false,
                lacking_zone: needed_zone.map(Into::into),
                has_trigger: false,
                give_to_owner: None,
                name,
                overload: None,
            });
        };

        let body = if function.has_body(source, table, definition.payload()) {
            Body::Current
        } else if let Some(other) = row.try_get("other_table")? {
            Body::OfTable(other)
        } else if FINGERPRINTS.contains(&row.try_get("fingerprint")?) {
            Body::Outdated
        } else if row.try_get("resembles_ours")? {
            Body::Edited
        } else {
            Body::Foreign
        };
        let locks_key: bool = row.try_get("locks_key")?;
        let own_zone: Option<&str> = row.try_get("time_zone")?;
        let is_own = |zone: &&str| own_zone.is_some_and(|own| own.eq_ignore_ascii_case(zone));
        Ok(Self {
            function,
            body,
            locks_keys: function.inserts() && locks_key,
            lacking_zone: needed_zone.filter(|zone| !is_own(zone)).map(Into::into),
            has_trigger: row.try_get("has_trigger")?,
            // `order.rs` reports the owner of the trigger's function.
            give_to_owner: if function == Function::Cancel { row.try_get("give_to_owner")? } else { None },
            name,
            overload: row.try_get("overload")?,
        })
    }

    /// Returns a warning if the function is not as `init` would leave it. `init` is the command line to suggest.
    pub(super) fn finding(&self, definition: &TableDefinition, init: &ShellCommand) -> Option<Finding> {
        const LOCKS: &str = "locks each event's ordering key, so the application's transactions can deadlock";
        let table = &definition.table;
        let run_init = |words| Remedy::step(words, init.clone());
        let as_owner = run_init("as the table's owner, run:");
        let (what, remedy) = match (&self.body, &self.lacking_zone) {
            // `order.rs` reports the missing trigger.
            (Body::Missing, _) if self.function == Function::Order => return None,
            (Body::Missing, _) => ("is missing, so an application that calls it fails".into(), as_owner),
            (Body::OfTable(other), _) => (
                format!("belongs to table {other:?}, so table {table} cannot have it"),
                "check --table, or give this table another name or schema".into(),
            ),
            (Body::Foreign, _) => (
                format!("is not outboxd's function for table {table}"),
                run_init("rename that function, then run:"),
            ),
            (Body::Edited, None) if self.locks_keys => (
                format!("{LOCKS}; init does not replace it, because it has been edited"),
                run_init("save your edit and the function's grants, drop the function, and run:")
                    .then("then repeat both"),
            ),
            (Body::Outdated, _) if self.locks_keys => {
                (format!("is from an earlier outboxd, and {LOCKS}"), as_owner)
            }
            (Body::Outdated, _) => {
                ("is from an earlier outboxd, or for another table name or payload type".into(), as_owner)
            }
            (Body::Current | Body::Edited, Some(zone)) => (
                format!("does not write its times in the zone {zone}, in which the relay reads them"),
                run_init("as the table's owner and with the same time_zone, run:"),
            ),
            (Body::Edited, None) => (
                "has been edited, so init does not update it".into(),
                run_init("to undo the edit, drop the function, and run:"),
            ),
            (Body::Current, None) => (
                "does not run as the table's owner, so it may fail".into(),
                Remedy::step("as a superuser, run:", Command::Sql(self.give_to_owner.clone()?)),
            ),
        };
        Some(Finding::warning(item::APPEND, format!("function {} {what}", self.name), remedy))
    }
}

/// Returns a finding for each function that is not as `init` would leave it. The finding is an error if the function
/// changes the times of this table's events.
pub(super) fn findings(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    relation: &Relation,
    time_zone: Option<&str>,
) -> QueryResult<Vec<Finding>> {
    let init = init_command(&definition.table);
    let functions = Vec::from_iter(Function::all(definition.payload()));
    let all =
        connection.ask("", |client| Installed::read(client, &functions, definition, relation, time_zone))?;
    let mut findings = Vec::new();
    for installed in &all {
        let Some(finding) = installed.finding(definition, &init) else { continue };
        let appends_here = matches!(installed.body, Body::Current | Body::Outdated | Body::Edited);
        findings.push(finding.fatal_if(appends_here && installed.lacking_zone.is_some()));
    }
    findings.extend(overload(&all));
    Ok(findings)
}

/// Returns a warning if the application has a function of its own with the same name as the append function.
fn overload(all: &[Installed]) -> Option<Finding> {
    let theirs = all.iter().find(|installed| installed.function == Function::Append)?.overload.as_ref()?;
    let what = format!(
        "function {theirs} has the same name as outboxd's append function, so a call may be ambiguous \
         or reach the wrong one"
    );
    Some(Finding::warning(item::APPEND, what, "rename the application's function, and update its callers"))
}
