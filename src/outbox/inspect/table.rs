//! Inspects the outbox table: its privileges, columns and triggers, and the query plan of a claim.

use std::sync::Arc;

use postgres::Row;

use crate::config::TableName;
use crate::error::Result;
use crate::error::finding::Finding;

use super::Inspector;
use crate::outbox::claim::TestUpdate;
use crate::outbox::connect::failure::failure;
use crate::outbox::settle::test_update::{TESTING, test_update};
use crate::outbox::sql::{
    self, ClientExt, Statements, claim_values, integer, quote_identifier, quoted_table, suffixed, values,
};
use crate::outbox::table::QueryResult;
use crate::outbox::table::advice::{self, Depth};
use crate::outbox::table::row_security;
use crate::outbox::table::sequence::{self, Sequence};
use crate::outbox::table::{check, definition};

/// The columns that a relay writes.
const WRITTEN: &[&str] =
    &["status", "fail_count", "available_at", "last_retried_at", "published_at", "last_error"];

/// A role's privileges on one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grants {
    /// The schema that contains the table.
    pub(crate) schema: String,
    /// This is true if the configured table name resolves to this table.
    pub(crate) is_meant: bool,
    /// The rows that row security lets the role see.
    pub(crate) sees: Sees,
    /// The privileges that the role still needs to run a relay. The privilege to purge is not included.
    pub(crate) missing: Vec<MissingGrant>,
    /// The `grant` statement that lets the role purge, or `None` if the role already has that privilege.
    pub(crate) missing_to_purge: Option<String>,
    /// The size of the table and its partitions in bytes, without indexes and TOAST data.
    pub(crate) bytes: u64,
}

/// A privilege that a role lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissingGrant {
    /// The privilege in words, such as "select on the table".
    pub(crate) privilege: String,
    /// The `grant` statement that gives the role this privilege.
    pub(crate) statement: String,
}

/// The events that row security lets a role see and change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sees {
    /// The role sees all events, because row security does not apply to it.
    All,
    /// The role sees only the events that its policies allow.
    Some,
    /// The role sees no event, because it has no policy. The string is the statement that creates a policy.
    None(String),
}

/// The query plan of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The index that a claim should use.
    pub(crate) index: String,
    /// This is true if the plan uses that index.
    pub(crate) uses_index: bool,
}

/// A trigger, rule or policy that applies to the relay's updates and may reject them. Each variant holds the object's
/// quoted name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Onlooker {
    /// A trigger. If it is defined on a partition or another child table, the text has the form `name on child`.
    Trigger(String),
    /// A rule on the table.
    Rule(String),
    /// A row security policy that applies to the role and does not allow every row.
    Policy(String),
}

/// A group of unfinished events with the same type, exchange and routing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventKind {
    /// The event type, truncated to 256 characters.
    pub(crate) event_type: String,
    /// The value of the column `exchange`, which overrides the route's exchange.
    pub(crate) exchange: Option<String>,
    /// The value of the column `routing_key`, which overrides the route's routing key.
    pub(crate) routing_key: Option<String>,
    /// The number of sampled events in this group.
    pub(crate) count: u64,
    /// The number of sampled events in this group that have no ordering key.
    pub(crate) keyless: u64,
}

impl Inspector {
    /// Returns the role's privileges on every table that has the configured name. The table that the name resolves to
    /// comes first. `role` must be the session's role, and is used in the `grant` statements.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn grants(&mut self, role: &str) -> Result<Vec<Grants>> {
        let table = self.database.table.clone();
        let role = role.to_owned();
        self.ask("looking at the role's privileges", move |client| {
            let read = definition::column_names();
            let rows = client.rows(
                sql::inspect::PRIVILEGES,
                values![schema = &table.schema, name = &table.name, read, written = WRITTEN],
            )?;
            rows.iter().map(|row| grants(row, &table.name, &role)).collect()
        })
    }

    /// Returns the outboxes with the configured name in schemas outside the search path. Partitions are left out, and
    /// so are the schemas that the role may not use, which belong to other services.
    pub(crate) fn outboxes_in_other_schemas(&mut self) -> Result<Vec<TableName>> {
        let name = self.database.table.name.clone();
        self.ask("looking for the table in other schemas", move |client| {
            let mut outboxes = Vec::new();
            for row in client.rows(sql::table::IN_OTHER_SCHEMAS, values![name = &name])? {
                let is_usable: bool = row.try_get("is_usable")?;
                let is_partition: bool = row.try_get("is_partition")?;
                if is_usable && !is_partition {
                    outboxes.push(TableName { schema: row.try_get("schema")?, name: name.clone() });
                }
            }
            Ok(outboxes)
        })
    }

    /// Checks that the table has every column that a relay needs, and returns the type of the column `payload`.
    ///
    /// # Errors
    /// Fails if the table is missing or unusable. The error says what the table lacks and how to fix that.
    pub(crate) fn payload_type(&mut self) -> Result<&'static str> {
        let table = self.database.table.clone();
        let definition =
            self.on_session("looking at the table", move |connection| check::complete(connection, &table))?;
        Ok(self.definition.insert(Arc::new(definition)).payload().name)
    }

    /// Runs all checks of the table, and not only the quick ones of a relay.
    pub(crate) fn full_table_findings(&mut self) -> Result<Vec<Finding>> {
        let settings = self.config.clone();
        let definition = self.definition.clone();
        self.on_session(advice::WHAT, move |connection| match definition {
            Some(definition) => advice::findings_of(connection, &definition, &settings, Depth::Full),
            None => advice::findings(connection, &settings, Depth::Full),
        })
    }

    pub(crate) fn sequence(&mut self) -> Result<Option<Sequence>> {
        let table = self.database.table.clone();
        self.ask("looking at the sequence", move |client| sequence::read(client, &table))
    }

    /// Returns the name of the table's sequence if the role may not read it. This works without any privilege.
    pub(crate) fn unreadable_sequence(&mut self, table: &TableName) -> Result<Option<String>> {
        let table = quoted_table(table);
        self.ask("looking at the sequence", move |client| {
            client.value(sql::inspect::UNREADABLE_SEQUENCE, values![table])
        })
    }

    /// Returns the triggers, rules and policies that apply when a relay writes an event's outcome. Those of child
    /// tables are included.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn onlookers(&mut self) -> Result<Vec<Onlooker>> {
        let table = self.database.table.clone();
        let deletes = self.config.deletes_confirmed();
        self.ask("looking at the table's triggers", move |client| {
            let filters = !row_security::passes(client, &table, &["select", "update", "check"])?;
            let onlooker = |row: &Row| {
                let kind: &str = row.try_get("kind")?;
                let name: String = row.try_get("name")?;
                Ok(match kind {
                    "rule" => Onlooker::Rule(name),
                    "policy" => Onlooker::Policy(name),
                    _ => Onlooker::Trigger(name),
                })
            };
            let values = values![table = quoted_table(&table), written = WRITTEN, filters, deletes];
            client.rows(sql::inspect::ONLOOKERS, values)?.iter().map(onlooker).collect()
        })
    }

    /// Runs the test update, as a relay does before its first send: it tries to finish an event, and rolls back.
    pub(crate) fn test_update(&mut self) -> Result<()> {
        let statements = self.statements();
        self.on_session(TESTING, move |connection| {
            let begin = statements.of(sql::claim::BEGIN);
            connection
                .rehearse(&begin, |client| test_update(client, &statements, &[], TestUpdate::Lenient))
                .map_err(|error| failure(TESTING, &error))?
        })
    }

    /// Runs EXPLAIN on the claim query, and reports whether the plan uses the index of unfinished events. Call
    /// [`Inspector::payload_type`] first, because the query depends on the table's columns.
    ///
    /// # Errors
    /// Fails if the database cannot be reached or returns an error.
    pub(crate) fn plan(&mut self) -> Result<Plan> {
        let statements = self.statements();
        let settings = self.config.clone();
        let index = suffixed(&self.database.table, "unfinished");
        let values = values![table = quoted_table(&self.database.table), index = index.clone()];
        let what = "explaining the claim query";
        self.on_session(what, move |connection| {
            // The transaction begins as a real claim does, because a claim's planner settings affect the plan.
            let begin = statements.of(sql::claim::BEGIN);
            let explain = move |client: &mut postgres::Client| {
                let mut partition_indexes = Vec::new();
                if statements.capabilities.has_partitions {
                    partition_indexes = client.value(statements.of(sql::partition::INDEX_NAMES), values)?;
                }
                let values = values![
                    span = integer(settings.batch_rows),
                    first_id = i64::MIN,
                    skipped = Vec::<i64>::new()
                ];
                let span = sql::claim::SPAN_BY_ID.with("among", true).with("span_key", "ordering_key");
                let explain = statements.of(sql::inspect::EXPLAIN.with("statement", span));
                let rows = client.rows(&explain, values.or(&claim_values(&settings)))?;
                let lines =
                    rows.iter().map(|row| row.try_get("QUERY PLAN")).collect::<QueryResult<Vec<_>>>()?;
                let uses_index =
                    partition_indexes.iter().chain([&index]).any(|name| goes_along(&lines, name));
                Ok(Plan { uses_index, index })
            };
            connection.rehearse(&begin, explain).and_then(|plan| plan).map_err(|error| failure(what, &error))
        })
    }

    pub(super) fn statements(&self) -> Statements {
        let database = crate::config::Database { time_zone: None, ..self.database.clone() };
        Statements::new(&database, self.config.on_dead, self.capabilities())
            .deleting(self.config.deletes_confirmed())
    }
}

fn grants(row: &Row, name: &str, role: &str) -> QueryResult<Grants> {
    let schema: String = row.try_get("schema")?;
    let table = quoted_table(&TableName { schema: Some(schema.clone()), name: name.into() });
    let grant = |right: &str, on: &str| format!("grant {right} on {on} to {}", quote_identifier(role));
    let mut missing = Vec::new();
    for (column, right, object, in_words) in [
        ("may_use_schema", "usage", &format!("schema {}", quote_identifier(&schema)), "the table's schema"),
        ("may_read", "select", &table, "the table"),
        // The relay does not write expired_at, but `retry` does.
        ("may_write", &format!("update ({}, expired_at)", WRITTEN.join(", ")), &table, "the table"),
    ] {
        if !row.try_get::<_, bool>(column)? {
            missing.push(MissingGrant {
                privilege: format!("{right} on {in_words}"),
                statement: grant(right, object),
            });
        }
    }

    let may_delete: bool = row.try_get("may_delete")?;
    Ok(Grants {
        schema,
        is_meant: row.try_get("is_meant")?,
        missing,
        missing_to_purge: (!may_delete).then(|| grant("delete", &table)),
        sees: match (row.try_get("has_row_security")?, row.try_get("has_policy")?) {
            (false, _) => Sees::All,
            (true, true) => Sees::Some,
            (true, false) => Sees::None(format!(
                "create policy outboxd on {table} to {} using (true)",
                quote_identifier(role)
            )),
        },
        bytes: u64::try_from(row.try_get::<_, i64>("bytes")?).unwrap_or(0),
    })
}

/// Returns true if `plan` has an index scan on `index`. The server quotes the name only if necessary, so both spellings
/// are searched for.
fn goes_along(plan: &[String], index: &str) -> bool {
    let forms = [
        format!("Index Scan using {index} on "),
        format!("Index Scan using {} on ", quote_identifier(index)),
    ];
    plan.iter().any(|line| forms.iter().any(|form| line.contains(form.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_index_scan_with_the_exact_name_counts_as_using_the_index() {
        for (line, expected) in [
            ("        ->  Index Scan using event_outbox_unfinished on event_outbox outbox", true),
            ("  ->  Index Scan using \"event_outbox_unfinished\" on event_outbox outbox", true),
            ("  ->  Index Scan using event_outbox_pkey on event_outbox outbox", false),
            ("  ->  Index Scan using event_outbox_unfinished2 on event_outbox outbox", false),
            ("  ->  Seq Scan on event_outbox outbox", false),
        ] {
            assert_eq!(goes_along(&[line.into()], "event_outbox_unfinished"), expected, "{line}");
        }
    }
}
