//! A table whose ids can repeat or be null. The relay finds rows by their id alone, so it cannot send such rows.

use postgres::Client;

use super::Queried;
use super::check::attempt;
use super::shape::Shape;
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::outbox::sql::{self, filled, quoted_table, values};

/// What to do about unfinished rows with one id.
pub(crate) const RENUMBER: &str = "run outboxd init, which advances the sequence; give the newer row a new id \
    (set id = default), then retry those that are DEAD";

/// What lets two rows have one id.
pub(super) fn flaw(shape: &Shape) -> Option<Finding> {
    let (id, table) = (shape.column("id")?, quoted_table(&shape.table));
    let (cause, fix) = match &id.child {
        _ if !id.is_unique => ("id alone".into(), format!("unique index concurrently on {table} (id)")),
        Some(child) => (format!("the ids of child table {child}"), format!("{child} no inherit {table}")),
        None => return None,
    };
    let verb = if id.is_unique { "alter table" } else { "create" };
    let what = format!(
        "table {}: no unique index covers {cause}, and unfinished rows that share an id become DEAD",
        shape.table
    );
    Some(Finding::warning("columns", what, format!("never use an id twice, or fix it with: {verb} {fix}")))
}

/// The unfinished rows that have no id of their own.
pub(super) fn rows(client: &mut Client, shape: &Shape) -> Queried<Vec<Finding>> {
    if !shape.fit().loose_ids {
        return Ok(Vec::new());
    }
    let table = &shape.table;
    let question = filled(sql::table::BAD_IDS, &[("table", &quoted_table(table))]);
    // A role that may not read the table hears of that elsewhere.
    let found = attempt(client, &question, values![])?.unwrap_or_default();
    let flaws = found.iter().map(|row| {
        let (which, remedy) = match row.try_get::<_, Option<i64>>("id")? {
            Some(id) => (format!("that share the id {id}"), renumber(Some(table))),
            None => ("with a null id".into(), "give each an id, and the column a default".into()),
        };
        let count: i64 = row.try_get("count")?;
        Ok(Finding::warning("events", format!("table {table}: rows {which} are not sent ({count})"), remedy))
    });
    flaws.collect()
}

/// [`RENUMBER`] for a message. The text that is stored in a row names no files.
pub(crate) fn renumber(table: Option<&TableName>) -> String {
    RENUMBER.replace("outboxd init", &crate::shell::command("init", table))
}
