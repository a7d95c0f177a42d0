//! Reads the table's columns, and checks whether a relay can work with them.
//!
//! A session reads the columns before its first use, so that a missing table or column causes one clear error, and not
//! an obscure failure in a later statement.

use std::time::Duration;

use postgres::error::SqlState;
use postgres::{Client, Row};

use super::{QueryResult, no_outbox};
use crate::config::TableName;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::outbox::connect::connection::Connection;
use crate::outbox::connect::failure::failure;
use crate::outbox::sql::{
    self, Capabilities, ChangedRows, ClientExt, SecretIndex, from_row, quoted_table, values,
};
use crate::shell;

const TEXTS: &[&str] = &["text", "character varying", "character"];
const TIMES: &[&str] = &["timestamp with time zone", "timestamp without time zone"];
const INTEGERS: &[&str] = &["bigint", "integer", "smallint"];

/// The columns that an existing table must have to count as an outbox, each with its allowed types. An empty list
/// allows any type.
const ORIGINAL: &[(&str, &[&str])] = &[
    ("id", INTEGERS),
    ("event_id", TEXTS),
    ("event_type", &[]),
    ("payload", &["text", "character varying", "json", "jsonb", "bytea"]),
    ("status", &[]),
    ("created_at", TIMES),
    ("last_retried_at", TIMES),
    ("fail_count", INTEGERS),
];

/// The columns that `init` adds to an existing table, each with its allowed types.
pub(super) const OURS: &[(&str, &[&str])] = &[
    ("ordering_key", TEXTS),
    ("headers", &["jsonb", "json"]),
    ("exchange", TEXTS),
    ("routing_key", TEXTS),
    ("available_at", TIMES),
    ("expired_at", TIMES),
    ("published_at", TIMES),
    ("last_error", TEXTS),
];

/// Returns the names of all columns that a relay reads.
pub(crate) fn column_names() -> Vec<&'static str> {
    ORIGINAL.iter().chain(OURS).map(|(name, _)| *name).collect()
}

/// The type of the payload column, with the SQL expressions that convert its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PayloadType {
    pub(crate) name: &'static str,
    /// An SQL expression for the payload, whose `octet_length` is the number of bytes that are published.
    as_text: &'static str,
    /// An SQL expression that converts an appended text payload to the column's type.
    pub(crate) of_text: &'static str,
}

impl PayloadType {
    pub(crate) const TEXT: Self = Self { name: "text", as_text: "payload", of_text: "payload" };
    pub(crate) const BYTEA: Self =
        Self { name: "bytea", of_text: "convert_to(payload, 'UTF8')", ..Self::TEXT };
    const JSON: Self = Self { name: "json", as_text: "payload::text", of_text: "payload::json" };
    const JSONB: Self = Self { name: "jsonb", of_text: "payload::jsonb", ..Self::JSON };
}

/// One column of the table, as `sql::table::COLUMNS` describes it.
pub(super) struct Column {
    pub(super) name: String,
    /// The base type, without a length.
    pub(super) kind: String,
    /// The type as the table declares it.
    pub(super) declared: String,
    /// The base type with length and collation.
    pub(super) base: String,
    holds_words: bool,
    /// This is true if the type is an enum or a domain.
    pub(super) is_restricted: bool,
    /// The maximum length in characters, if the type has one.
    pub(super) length: Option<usize>,
    /// The number of fractional digits of a timestamp column, if its type declares a precision.
    precision: Option<i32>,
    pub(super) is_not_null: bool,
    /// This is true if the column is `id` and has a unique index on that column alone. `child` is also set only for
    /// `id`. It names an inheriting table, whose rows the unique index does not cover.
    pub(super) is_unique: bool,
    pub(super) child: Option<String>,
    /// This is true if the column is `id`, and an index of all rows begins with it, or a unique one in each partition.
    is_first_in_index: bool,
    /// This is true if the column is `id`, and an index has it after another column.
    is_later_in_index: bool,
    /// The table's partitioning, such as `RANGE (created_at)`. It is set only for the column `id`.
    partition_key: Option<String>,
    /// This is true if the role may read the table's ctid, which a grant on single columns does not allow.
    may_read_ctid: bool,
    is_readable: bool,
    /// This is true if the column is `available_at` and the table has the indexes that let a poll skip scheduled
    /// events.
    has_due_indexes: bool,
    has_expired_index: bool,
    has_published_index: bool,
    /// This is true if the column is `status`, and our constraints allow only our statuses in it.
    has_only_known_statuses: bool,
    /// This is set if the column is `headers` and the table has the index of secret events.
    has_had_secrets: Option<bool>,
    pub(super) is_generated: bool,
    pub(super) default: Option<String>,
    unlisted: Vec<String>,
}

impl Column {
    fn read(row: &Row) -> QueryResult<Self> {
        let length = row.try_get::<_, Option<i32>>("length")?.and_then(|length| usize::try_from(length).ok());
        Ok(from_row!(row => Self {
            name, kind, declared, base, holds_words, is_restricted, is_not_null, is_unique, child, is_generated,
            is_first_in_index, is_later_in_index, partition_key, may_read_ctid, has_due_indexes, has_expired_index,
            has_published_index, has_only_known_statuses, default, unlisted,
            has_had_secrets, is_readable, precision; length
        }))
    }

    fn has_loose_ids(&self) -> bool {
        !self.is_unique || !self.is_not_null || self.child.is_some()
    }

    /// Chooses, for the column `id`, the cheapest way to find unfinished rows that no other index can disturb.
    fn changed_rows(&self) -> ChangedRows {
        // If the table was empty when it was analysed, an index such as (status, id) seems as good as the primary key.
        // Partitions by time have to take that risk, because by status they would use such an index far more often.
        let is_undisturbed = !self.is_later_in_index || self.is_partitioned();
        let has_safe_index = self.is_first_in_index && is_undisturbed && self.child.is_none();
        // A search by id alone would also look in the partitions of other statuses.
        if has_safe_index && !self.is_partitioned_by_status() {
            ChangedRows::Id
        } else if self.may_read_ctid && !self.spreads_unfinished_rows() {
            ChangedRows::Ctid
        } else {
            ChangedRows::Status
        }
    }

    /// Chooses, for the column `id`, the way to find rows that may be PUBLISHED. No partial index has those rows, and
    /// with partitions, a ctid would be read in every one of the history.
    fn changed_history(&self) -> ChangedRows {
        // The primary key of such a table may be (status, id), which finds a row only if the planner sees the status.
        if self.is_partitioned_by_status() && self.is_later_in_index {
            ChangedRows::Status
        } else if self.is_first_in_index && !self.is_partitioned() && self.changed_rows() == ChangedRows::Ctid
        {
            ChangedRows::Ctid
        } else {
            ChangedRows::Id
        }
    }

    pub(super) fn is_partitioned(&self) -> bool {
        self.partition_key.is_some()
    }

    fn is_partitioned_by_status(&self) -> bool {
        self.partition_key.as_deref() == Some("LIST (status)")
    }

    /// Returns true, for the column `id`, if any partition or child table may hold an unfinished row.
    pub(super) fn spreads_unfinished_rows(&self) -> bool {
        self.child.is_some() || (self.is_partitioned() && !self.is_partitioned_by_status())
    }

    pub(super) fn is_time(&self) -> bool {
        TIMES.contains(&self.kind.as_str())
    }

    /// Returns the maximum amount by which the column rounds a time, such as half a second for `timestamp(0)`.
    fn rounding(&self) -> Duration {
        match self.precision {
            // The server's clock has six fractional digits, so only a lower precision causes rounding.
            Some(digits @ 0..6) => Duration::from_millis(500) / 10_u32.pow(digits.unsigned_abs()),
            _ => Duration::ZERO,
        }
    }
}

/// A table's name and columns. The list of columns is empty if the table does not exist.
pub(crate) struct TableDefinition {
    pub(super) table: TableName,
    pub(super) columns: Vec<Column>,
}

impl TableDefinition {
    /// Reads the table's columns. Fails if the table exists but lacks a column of an outbox, or has one of the wrong
    /// type.
    pub(crate) fn read(connection: &mut Connection<'_>, table: &TableName) -> Result<Self> {
        let mut read = |statement| -> QueryResult<Vec<Column>> {
            let rows = connection.look_up(statement, values![table = quoted_table(table)])?;
            rows.iter().map(Column::read).collect()
        };
        let columns = match read(sql::table::COLUMNS) {
            // The role may lack pg_relation_size. It must then assume that the table has secret events.
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                read(sql::table::COLUMNS.with("has_had_entries", true))
            }
            columns => columns,
        };
        let columns = columns.map_err(|error| failure("reading the table's columns", &error))?;
        let definition = Self { table: table.clone(), columns };
        let reasons = definition.mismatches();
        if !definition.exists() || reasons.is_empty() {
            return Ok(definition);
        }
        Err(no_outbox(table, &reasons.join("; "), another_or_adopt(table)))
    }

    pub(crate) fn exists(&self) -> bool {
        !self.columns.is_empty()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lacking(OURS).is_empty()
    }

    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the statuses that the table probably rejects, because its enum or CHECK constraint does not list them.
    pub(super) fn unlisted(&self) -> &[String] {
        self.column("status").map_or(&[], |column| &column.unlisted)
    }

    pub(super) fn last_error_max(&self) -> usize {
        self.column("last_error")
            .and_then(|column| column.length)
            .unwrap_or(Capabilities::default().last_error_max)
    }

    pub(crate) fn payload(&self) -> PayloadType {
        let Some(column) = self.column("payload") else { return PayloadType::TEXT };
        let types = [PayloadType::JSON, PayloadType::JSONB, PayloadType::BYTEA];
        types.into_iter().find(|payload| payload.name == column.kind).unwrap_or(PayloadType::TEXT)
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        let id = self.column("id");
        let has_due_indexes = self.columns.iter().any(|column| column.has_due_indexes);
        let rounding = |name| self.column(name).map_or(Duration::ZERO, Column::rounding);
        Capabilities {
            payload_text: self.payload().as_text,
            last_error_max: self.last_error_max(),
            loose_ids: id.is_some_and(Column::has_loose_ids),
            // Each partition may have an index of its own. If one lacks it, `check` says so.
            has_id_index: id.is_some_and(|id| id.is_first_in_index || id.is_partitioned()),
            has_partitions: id.is_some_and(|id| id.is_partitioned() || id.child.is_some()),
            changed_rows: id.map_or(ChangedRows::Id, Column::changed_rows),
            changed_history: id.map_or(ChangedRows::Id, Column::changed_history),
            has_due_indexes,
            has_expired_index: self.columns.iter().any(|column| column.has_expired_index),
            has_published_index: self.columns.iter().any(|column| column.has_published_index),
            has_only_known_statuses: self.columns.iter().any(|column| column.has_only_known_statuses),
            may_read_headers: self.column("headers").is_none_or(|column| column.is_readable),
            secret_index: match self.column("headers").and_then(|column| column.has_had_secrets) {
                None => SecretIndex::Missing,
                Some(false) => SecretIndex::Unused,
                Some(true) => SecretIndex::Used,
            },
            created_at_rounding: rounding("created_at"),
            last_retried_at_rounding: rounding("last_retried_at"),
        }
    }

    pub(super) fn lacking(&self, wanted: &[(&'static str, &[&str])]) -> Vec<&'static str> {
        wanted.iter().map(|(name, _)| *name).filter(|name| self.column(name).is_none()).collect()
    }

    fn mismatches(&self) -> Vec<String> {
        let mut reasons: Vec<_> =
            self.lacking(ORIGINAL).iter().map(|name| format!("it has no column {name}")).collect();
        for (name, kinds) in ORIGINAL.iter().chain(OURS) {
            let Some(column) = self.column(name) else { continue };
            if !kinds.is_empty() && !kinds.contains(&column.kind.as_str()) {
                reasons.push(format!("column {name} is {}, not {}", column.kind, kinds.join(" or ")));
            }
        }
        if let Some(status) = self.column("status").filter(|column| !column.holds_words) {
            reasons.push(format!(
                "column status is {}, not text or an enum (make the application write status names such \
                 as WAITING, and convert the existing values with: alter table {} alter status type text \
                 using ...)",
                status.declared,
                quoted_table(&self.table)
            ));
        }
        reasons
    }
}

/// The schema in which the table is or will be created, and the kind of relation that the table is.
pub(super) struct Relation {
    /// The table's name with its schema, so that statements do not depend on the search path.
    pub(super) table: TableName,
    pub(super) is_partitioned: bool,
    pub(super) has_autovacuum: bool,
    /// This is true if a trigger may change an updated row before the constraints are checked.
    pub(super) rewrites_updates: bool,
    /// This is true if `init` has created the table, and no unique index includes `id` any more.
    pub(super) has_lost_key: bool,
    /// This is true if a plain DROP TABLE would succeed, although the table is not the application's own.
    pub(super) lacks_guard: bool,
    /// This is true if the table exists, and its schema lacks the one for the checkpoints of replays.
    pub(super) lacks_replays: bool,
    /// The statement that takes TRIGGER and REFERENCES from the roles other than the owner, if any has them.
    pub(super) revoke_triggers: Option<String>,
    /// That statement for only the tables whose owner's privileges the session's role has.
    pub(super) revoke_own_triggers: Option<String>,
    unsupported: Option<String>,
}

impl Relation {
    pub(super) fn read(client: &mut Client, table: &TableName) -> QueryResult<Self> {
        let row = client.row(
            sql::table::RELATION,
            values![
                table = quoted_table(table),
                schema = &table.schema,
                replays = sql::replays_table(table).name
            ],
        )?;
        let table = TableName { schema: row.try_get("schema")?, name: table.name.clone() };
        Ok(from_row!(row => Self {
            is_partitioned, has_autovacuum, rewrites_updates, has_lost_key, lacks_guard, lacks_replays,
            revoke_triggers, revoke_own_triggers, unsupported; table
        }))
    }

    /// Returns an error finding if the relation is neither a plain nor a partitioned table, because `init` can complete
    /// only those.
    pub(super) fn finding(&self) -> Option<Finding> {
        let kind = self.unsupported.as_ref()?;
        let what = format!("{} is {kind}, which outboxd does not support", self.table);
        Some(Finding::warning("table", what, "name a plain table with --table").fatal_if(true))
    }
}

/// Returns the remedy for a table that is no outbox.
fn another_or_adopt(table: &TableName) -> Remedy {
    let mut adopt = shell::command("adopt", None).value(table);
    // For `adopt`, the flag `--table` names the outbox, which must be another table than the source.
    adopt.settings.retain(|flag| Some(flag) != shell::table_flag(table).as_ref());
    Remedy::step("name another table with --table, or relay from this table without changing it:", adopt)
}
