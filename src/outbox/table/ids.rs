//! Checks a table whose row ids can repeat or be null. The relay finds a row by its id alone, so it cannot send a row
//! with a duplicate or null id.

use super::definition::{Relation, TableDefinition};
use super::{QueryResult, attempt};
use crate::config::TableName;
use crate::error::Kind;
use crate::error::finding::{Finding, State};
use crate::error::remedy::{Command, Remedy};
use crate::outbox::connect::connection::Connection;
use crate::outbox::sql::{self, quoted_table, values};

/// The steps that separate two rows with one id, after `init` has advanced the sequence.
pub(crate) const RENUMBER: &str = "in one transaction, give new ids (set id = default) to the newer row and then \
    to the later events of its ordering key; then retry the DEAD events";

/// The remedy for an `id` without a default. It is no command, because the catalog does not show where an ORM gets its
/// ids.
pub(super) const ONE_SEQUENCE: &str =
    "give the column id a default from one sequence, and let all writers leave their ids to that default";

/// Returns a warning if no unique index keeps two rows from having the same id.
pub(super) fn finding(definition: &TableDefinition) -> Option<Finding> {
    let id = definition.column("id")?;
    let table = quoted_table(&definition.table);
    let (cause, fix) = match &id.child {
        _ if !id.is_unique => {
            let create = Command::Sql(format!("create unique index concurrently on {table} (id)"));
            ("id alone".into(), Remedy::step(", or fix it with:", create))
        }
        Some(child) => (format!("the ids of child table {child}"), Remedy::default()),
        None => return None,
    };
    let what = format!(
        "table {}: no unique index covers {cause}, so two rows can get the same id; unsent events that \
         share an id become DEAD",
        definition.table
    );
    Some(Finding::warning("columns", what, fix.after("make sure that no id is used twice")))
}

/// Returns an error if ids repeat, and a warning about rows with a null id.
///
/// `pg_restore --clean` drops a table's constraints first. If the dump lacks the guard, the table then cannot be
/// dropped, gets its rows twice, and cannot have its primary key back. So that loss shows repeated ids without a scan.
pub(super) fn all_rows(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    relation: &Relation,
) -> QueryResult<Vec<Finding>> {
    if relation.has_lost_key {
        let what = format!(
            "table {} has lost its primary key, and may hold its rows twice, as after a restore that could not \
             drop the table",
            definition.table
        );
        let remedy = "keep the relays stopped, and restore the dump again as docs/restore.md shows; if there was \
            no restore, give the table a primary key on id";
        return Ok(vec![Finding::error("events", Kind::Configuration, what).with_remedy(remedy)]);
    }
    unfinished_rows(connection, definition, State::Error(Kind::Configuration))
}

/// Returns the findings about the unfinished rows whose id is null or shared with another row. A shared id gets the
/// state `if_shared`, because it is no error for a relay, which can still send the other events.
pub(super) fn unfinished_rows(
    connection: &mut Connection<'_>,
    definition: &TableDefinition,
    if_shared: State,
) -> QueryResult<Vec<Finding>> {
    if !definition.capabilities().loose_ids {
        return Ok(Vec::new());
    }
    let table = &definition.table;
    let question = sql::table::BAD_IDS.with("table", quoted_table(table)).text();
    // An error is ignored here, because another check reports that the role may not read the table.
    let found =
        attempt(connection, &sql::session::BY_INDEX.text(), &question, values![])?.unwrap_or_default();

    let mut findings = Vec::new();
    for row in found {
        let (which, state, remedy) = match row.try_get::<_, Option<i64>>("id")? {
            Some(id) => (format!("that share the id {id}"), if_shared, renumber(Some(table))),
            None => (
                "with a null id".into(),
                State::Warning,
                format!("give each of these rows an id; {ONE_SEQUENCE}").into(),
            ),
        };
        let count: i64 = row.try_get("count")?;
        let what = format!("table {table}: rows {which} are not sent ({count} found)");
        findings.push(Finding { state, ..Finding::warning("events", what, remedy) });
    }
    Ok(findings)
}

/// Returns the remedy for rows that share an id.
pub(crate) fn renumber(table: Option<&TableName>) -> Remedy {
    Remedy::step("to advance the sequence, run:", crate::shell::command("init", table)).then(RENUMBER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::remedies::commands;

    #[test]
    fn the_remedy_for_a_shared_id_suggests_init_for_its_table() {
        assert_eq!(commands(&renumber(TableName::parse("app.ob").as_ref())), ["outboxd init --table app.ob"]);
    }
}
