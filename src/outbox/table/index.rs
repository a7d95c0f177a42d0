//! Which of our indexes the table lacks.

use postgres::Client;

use super::ddl::{INDEX_SUFFIXES, quoted_index};
use super::shape::Shape;
use super::{Queried, init_command};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::outbox::sql::{self, Run, quoted_table, values};

/// What the definitions of our partial indexes hold, in the order of the schema.
const PARTIAL: [&[&str]; 6] = [
    &["(id)", "'WAITING'", "'FAILED'"],
    &["ordering_key", "COLLATE \"C\"", ", id)", "'WAITING'", "'FAILED'", "'DEAD'"],
    &["ordering_key", "COLLATE \"C\"", ", id)", "'WAITING'", "'FAILED'", "'DEAD'", "available_at"],
    &["(id)", "'FAILED'", "'DEAD'"],
    &["last_retried_at", "available_at", ", id)", "'WAITING'", "'FAILED'"],
    &["(expired_at)", "available_at", "'WAITING'", "'FAILED'"],
];

/// The suffixes of the indexes that let a poll skip scheduled events. Tables of earlier releases lack them.
pub(super) const DUE: [&str; 2] = ["due", "expiring"];

/// What bears the name of one of our indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexState {
    Missing,
    /// An interrupted build left it behind.
    Invalid,
    Usable,
    /// An index of the table with another definition.
    Different,
    /// Not an index of the table.
    Foreign,
}

/// The suffixes of the partial indexes that every outbox needs.
pub(super) fn partial() -> Vec<&'static str> {
    INDEX_SUFFIXES.into_iter().take(PARTIAL.len() - DUE.len()).collect()
}

/// The suffixes of the indexes that only some uses need, and that the table has under no name.
pub(super) fn optional(client: &mut Client, shape: &Shape) -> Queried<Vec<&'static str>> {
    let Some(column) = shape.column("event_id") else { return Ok(Vec::new()) };
    let row = client
        .row(&sql::with_parts(sql::table::INDEX_EVENT_ID), values![table = quoted_table(&shape.table)])?;
    let served = [
        ("event_id", row.try_get("by_column")?),
        ("event_text", column.kind != "character" || row.try_get("by_text")?),
    ];
    let served = served.into_iter().chain(DUE.map(|it| (it, shape.fit().has_due_indexes)));
    Ok(served.filter(|(_, is_served)| !is_served).map(|(suffix, _)| suffix).collect())
}

pub(super) fn state(client: &mut Client, table: &TableName, suffix: &str) -> Queried<IndexState> {
    let (index, table) = (quoted_index(table, suffix), quoted_table(table));
    let rows = client.rows(sql::table::INDEX_STATE, values![index, table])?;
    let Some(row) = rows.first() else { return Ok(IndexState::Missing) };
    let definition = row.try_get("definition")?;
    let fits = INDEX_SUFFIXES.iter().zip(&PARTIAL).any(|(name, it)| *name == suffix && fits(it, definition));
    Ok(match (row.try_get("is_ours")?, row.try_get("is_valid")?) {
        (false, _) => IndexState::Foreign,
        (true, false) => IndexState::Invalid,
        (true, true) if fits => IndexState::Usable,
        (true, true) => IndexState::Different,
    })
}

pub(super) fn flaws(client: &mut Client, table: &TableName, suffixes: &[&str]) -> Queried<Vec<Finding>> {
    let mut flaws = Vec::new();
    for suffix in suffixes {
        let (index, run) = (quoted_index(table, suffix), format!("run {}", init_command(table)));
        let lacks = format!("table {table} lacks the index {index}");
        let (what, remedy) = match state(client, table, suffix)? {
            IndexState::Usable => continue,
            IndexState::Missing if partial().contains(suffix) => (lacks, run),
            IndexState::Missing if DUE.contains(suffix) => {
                (lacks + ", so each poll reads all scheduled events", run)
            }
            IndexState::Missing => (lacks + ", so a lookup by event_id may read the whole table", run),
            IndexState::Invalid => {
                (format!("the index {index} is not valid, its build was interrupted"), run)
            }
            IndexState::Different | IndexState::Foreign => (
                format!("{index} is not the index that outboxd makes"),
                format!("drop or rename it, then {run}"),
            ),
        };
        flaws.push(Finding::warning("indexes", what, remedy));
    }
    Ok(flaws)
}

/// The server writes casts that depend on the columns' types, so only the pieces that matter are compared.
fn fits(pieces: &[&str], definition: &str) -> bool {
    let mut all = PARTIAL.concat().into_iter().chain(["'PUBLISHED'", "'EXPIRED'", "'SKIPPED'"]);
    definition.starts_with("btree (") && all.all(|it| definition.contains(it) == pieces.contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_known_by_its_columns_and_statuses() {
        let unfinished = "btree (id) WHERE (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text]))";
        let cast = "btree (id) WHERE ((status)::text = ANY ((ARRAY['WAITING'::character varying, 'FAILED'::character varying])::text[]))";
        let keys = "btree (ordering_key COLLATE \"C\", id) WHERE ((ordering_key IS NOT NULL) AND (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text, 'DEAD'::text])))";
        let held = "btree (ordering_key COLLATE \"C\", id) WHERE ((ordering_key IS NOT NULL) AND (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text, 'DEAD'::text])) AND ((status = 'DEAD'::text) OR (available_at IS NOT NULL)))";
        let refused = "btree (id) WHERE (status = ANY (ARRAY['FAILED'::text, 'DEAD'::text]))";
        let all = [unfinished, keys, held, refused];
        for (n, kind) in PARTIAL.iter().enumerate() {
            for (m, definition) in all.iter().enumerate() {
                assert_eq!(fits(kind, definition), n == m, "{n} {definition}");
            }
            for other in [
                "",
                "btree (id)",
                "btree (event_id) WHERE (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text]))",
            ] {
                assert!(!fits(kind, other), "{other}");
            }
        }
        assert!(fits(PARTIAL[0], cast));
    }
}
