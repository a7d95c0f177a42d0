//! Finds out which of outboxd's indexes are missing or unusable on the table.

use postgres::{Client, Row};

use super::ddl::{Index, quoted_index};
use super::definition::{Column, TableDefinition};
use super::{QueryResult, init_command};
use crate::config::TableName;
use crate::error::finding::Finding;
use crate::error::item;
use crate::error::remedy::{Command, Remedy};
use crate::outbox::sql::{self, ChangedRows, ClientExt, SecretIndex, quoted_table, values};

/// The state of one of outboxd's indexes in the database, which is looked up by its name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexState {
    Missing,
    /// The index exists but is invalid, because its build was interrupted.
    Invalid,
    Usable,
    /// The table has an index with this name, but with another definition.
    Different,
    /// The name belongs to a relation that is not an index of this table.
    Foreign,
}

/// The action that `init` takes on an index that is missing or invalid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexAction {
    /// `init` builds the index, or completes an interrupted build.
    Build,
    /// `init` only drops the remains of a failed build, because the index cannot be built.
    DropIncomplete,
}

/// Returns the optional indexes that the table lacks. An equivalent index with another name counts as present.
pub(super) fn optional(client: &mut Client, definition: &TableDefinition) -> QueryResult<Vec<Index>> {
    let Some(column) = definition.column("event_id") else { return Ok(Vec::new()) };
    let row = client.row(sql::table::INDEX_EVENT_ID, values![table = quoted_table(&definition.table)])?;

    let mut lacking = Vec::new();
    if !row.try_get::<_, bool>("by_column")? {
        lacking.push(Index::EventId);
    }
    if column.kind == "character" && !row.try_get::<_, bool>("by_text")? {
        lacking.push(Index::EventText);
    }
    if !definition.capabilities().has_due_indexes {
        lacking.extend(Index::FOR_SCHEDULED);
    }
    if definition.capabilities().secret_index == SecretIndex::Missing {
        lacking.push(Index::Secret);
    }
    // An index cannot name a status that the column's enum lacks.
    if !definition.capabilities().has_expired_index && !definition.unlisted().contains(&"EXPIRED".into()) {
        lacking.push(Index::Expired);
    }
    if !definition.capabilities().has_published_index && !definition.unlisted().contains(&"PUBLISHED".into())
    {
        lacking.push(Index::Published);
    }
    Ok(lacking)
}

/// Returns each of `indexes` with its state.
pub(super) fn states(
    client: &mut Client,
    table: &TableName,
    indexes: &[Index],
) -> QueryResult<Vec<(Index, IndexState)>> {
    let names: Vec<_> = indexes.iter().map(|&index| quoted_index(table, index)).collect();
    let rows =
        client.rows(sql::table::INDEX_STATES, values![indexes = names, table = quoted_table(table)])?;
    let with_state = |(&index, row): (&Index, Row)| {
        let state = match (row.try_get("is_present")?, row.try_get("is_ours")?, row.try_get("is_valid")?) {
            (false, _, _) => IndexState::Missing,
            (true, false, _) => IndexState::Foreign,
            (true, true, false) => IndexState::Invalid,
            (true, true, true) if fits(index, row.try_get("definition")?) => IndexState::Usable,
            (true, true, true) => IndexState::Different,
        };
        Ok((index, state))
    };
    indexes.iter().zip(rows).map(with_state).collect()
}

pub(super) fn findings(
    client: &mut Client,
    table: &TableName,
    indexes: &[Index],
) -> QueryResult<Vec<Finding>> {
    let mut findings = Vec::new();
    for (index, state) in states(client, table, indexes)? {
        let name = quoted_index(table, index);
        let run = Remedy::step("run", init_command(table));
        let lacks = format!("table {table} lacks the index {name}");
        let (what, remedy) = match state {
            IndexState::Usable => continue,
            // Only a table with secret events needs this index, and `diagnosis/secrets.rs` looks for those.
            IndexState::Missing if index == Index::Secret => continue,
            IndexState::Missing if index.is_required() => (lacks, run),
            IndexState::Missing if index.is_for_scheduled() => {
                (lacks + ", so each poll reads all scheduled events", run)
            }
            IndexState::Missing if index == Index::Expired => {
                (lacks + ", so outboxd alerts can overlook expired events", run)
            }
            IndexState::Missing if index == Index::Published => {
                (lacks + ", so a command with --since reads the whole table", run)
            }
            IndexState::Missing => (lacks + ", so a lookup by event_id may read the whole table", run),
            IndexState::Invalid => {
                (format!("the index {name} is not valid, because its build has not finished"), run)
            }
            IndexState::Different | IndexState::Foreign => (
                format!("{name} exists, but is not the index that outboxd needs under that name"),
                run.after("rename it, then "),
            ),
        };
        findings.push(Finding::warning(item::INDEXES, what, remedy));
    }
    Ok(findings)
}

/// Returns a warning for each index of the application that the statements cannot keep the planner from (see
/// `sql/indexes.sql`).
pub(super) fn unguarded(client: &mut Client, definition: &TableDefinition) -> QueryResult<Vec<Finding>> {
    let table = quoted_table(&definition.table);
    let ours = Vec::from(Index::ALL.map(|index| quoted_index(&definition.table, index)));
    let goes_by_status = definition.capabilities().changed_rows == ChangedRows::Status;
    let is_spread = definition.column("id").is_some_and(Column::spreads_unfinished_rows);
    let mut findings = Vec::new();
    for row in client.rows(sql::table::INDEXES_ON_STATUS, values![table = &table, ours])? {
        let name: &str = row.try_get("name")?;
        let drop = drop_index(name);
        let (reads, remedy) = if goes_by_status && is_spread {
            ("each update may read all of it, because any partition or child table may hold the row", drop)
        } else if goes_by_status {
            let grant = format!("grant select (ctid) on {table} to the relay's role, or ");
            (
                "each update may read all of it, because the role may not read the table's ctid",
                drop.after(&grant),
            )
        } else if row.try_get("is_by_deadline")? {
            ("while many events are scheduled, each claim may read all expired events in it", drop)
        } else {
            continue;
        };
        findings.push(Finding::warning(
            item::INDEXES,
            format!("the index {name} can slow down a backlog: {reads}"),
            remedy,
        ));
    }

    // A partition is often empty when it is analysed, and then any index with id seems free.
    if definition.column("id").is_some_and(Column::is_partitioned) {
        for row in client.rows(sql::table::INDEXES_WITH_LATER_ID, values![table])? {
            let name: &str = row.try_get("name")?;
            let what = format!(
                "the index {name} can slow down updates or a purge during a backlog: the server may take \
                 it for the primary key"
            );
            findings.push(Finding::warning(item::INDEXES, what, drop_index(name)));
        }
    }
    Ok(findings)
}

fn drop_index(name: &str) -> Remedy {
    Remedy::step(
        "drop the index, unless another program needs it:",
        Command::Sql(format!("drop index {name}")),
    )
}

/// Returns the fragments that the definition of a partial index must contain, or `None` for any other index.
fn fragments(index: Index) -> Option<&'static [&'static str]> {
    match index {
        Index::Unfinished => Some(&["(id)", "'WAITING'", "'FAILED'"]),
        Index::Keys => Some(&["ordering_key", "COLLATE \"C\"", ", id)", "'WAITING'", "'FAILED'", "'DEAD'"]),
        Index::Held => Some(&[
            "ordering_key",
            "COLLATE \"C\"",
            ", id)",
            "'WAITING'",
            "'FAILED'",
            "'DEAD'",
            "available_at",
        ]),
        Index::Refused => Some(&["(id)", "'FAILED'", "'DEAD'"]),
        Index::Due => Some(&["last_retried_at", "available_at", ", id)", "'WAITING'", "'FAILED'"]),
        Index::Expiring => Some(&["(expired_at)", "available_at", "'WAITING'", "'FAILED'"]),
        Index::Secret => Some(&["x_outboxd_secret", "COLLATE \"C\"", "id + 0", "'WAITING'", "'FAILED'"]),
        Index::Expired => Some(&["(available_at)", "available_at", "'EXPIRED'"]),
        Index::Published => Some(&["(published_at)", "COALESCE", "'PUBLISHED'"]),
        Index::EventId | Index::EventText => None,
    }
}

/// Returns true if `index_sql` contains all fragments of the partial `index`, and no other fragment that distinguishes
/// outboxd's indexes. The whole text cannot be compared, because the server adds casts that depend on the column types.
fn fits(index: Index, index_sql: &str) -> bool {
    let Some(expected) = fragments(index) else { return false };
    let of_all_indexes = Index::ALL.into_iter().filter_map(fragments).flatten().copied();
    let mut distinguishing = of_all_indexes.chain(["'SKIPPED'"]);
    index_sql.starts_with("btree (")
        && distinguishing.all(|fragment| index_sql.contains(fragment) == expected.contains(&fragment))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_definition_matches_only_with_the_expected_columns_and_statuses() {
        let unfinished = "btree (id) WHERE (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text]))";
        let cast = "btree (id) WHERE ((status)::text = ANY ((ARRAY['WAITING'::character varying, \
            'FAILED'::character varying])::text[]))";
        let keys = "btree (ordering_key COLLATE \"C\", id) WHERE ((ordering_key IS NOT NULL) AND (status \
            = ANY (ARRAY['WAITING'::text, 'FAILED'::text, 'DEAD'::text])))";
        let held = "btree (ordering_key COLLATE \"C\", id) WHERE ((ordering_key IS NOT NULL) AND (status \
            = ANY (ARRAY['WAITING'::text, 'FAILED'::text, 'DEAD'::text])) AND ((status = 'DEAD'::text) \
            OR (available_at IS NOT NULL)))";
        let refused = "btree (id) WHERE (status = ANY (ARRAY['FAILED'::text, 'DEAD'::text]))";
        let all = [
            (Index::Unfinished, unfinished),
            (Index::Keys, keys),
            (Index::Held, held),
            (Index::Refused, refused),
        ];
        for index in Index::ALL {
            for (defined, index_sql) in all {
                assert_eq!(fits(index, index_sql), index == defined, "{index:?} {index_sql}");
            }
            for other in [
                "",
                "btree (id)",
                "btree (event_id) WHERE (status = ANY (ARRAY['WAITING'::text, 'FAILED'::text]))",
            ] {
                assert!(!fits(index, other), "{other}");
            }
        }
        assert!(fits(Index::Unfinished, cast));
    }
}
