//! Provides the statements of `sql/`, and the facts about a table that their placeholders need.
//!
//! `build.rs` turns a section like this one in `sql/claim.sql` into the constant `claim::FETCH`:
//! ```sql
//! -- name: fetch
//! -- The header says what the statement does, which index it uses, and which locks it takes.
//! -- $rows_max int4: what the parameter means
//! select id from {table} where {due} limit $rows_max
//! ```
//! A section that begins with `-- part: due` is the shared part `parts::DUE`. It replaces the placeholder `{due}` in
//! any file. `statement.rs` has the rules for placeholders.
//!
//! Identifiers must be quoted with the functions of this module. Values are passed as parameters wherever PostgreSQL
//! allows that. They are filled into the text in SET LOCAL, DDL and DO blocks, and in statements that share a round
//! trip, such as the test update (`settle/test_update.rs`) and a source's batch (`source/batch.rs`). Facts from the
//! catalog and the made-up values of the schema check are filled in too.
//!
//! # Adding a statement
//! Put the statement into the file for its topic in `sql/`, and pass its parameters by name, as in `values![rows_max]`.
//! A test compares each statement's plan with its header; see `sql/indexes.sql`. If you change a statement of the claim
//! or the settle, `make poll-sql` rewrites `docs/poll.sql`. Fill a placeholder of your own as in
//! `inspect::PAGE.with("statuses", statuses)`. The forms of a claim's statements belong in `claim/forms.rs`.
//!
//! Our names must not hide the user's. In a statement on a user's table, begin the name of each `WITH` query with
//! `outboxd_`. In a subquery that refers to an outer row, give `{table}` an alias.
//!
//! Run a statement on the outbox as a `Query`, and mark it as `changing` if it writes or locks rows. For the catalog,
//! use `Outbox::ask`. Put a series of questions into `Outbox::together`, so that they share a transaction. A question
//! may run twice, and must leave no setting behind: pass planner settings as its setup. Ask about a set of rows or
//! tables in one statement, and not about each in turn.

mod named;
mod prepared;
mod statement;

use std::time::Duration;

use crate::config::Settings;
use crate::config::{Database, OnDead, TableName};
use crate::message::HEADERS_TEXT_MAX;
pub(super) use crate::text::quote_identifier;
use crate::text::quote_literal;

#[cfg(any(test, feature = "testing", fuzzing))]
pub(crate) use named::numbered;
pub(crate) use named::{ClientExt, Values, columns, from_row, values, with_constant, with_empty_arrays};
pub(crate) use prepared::{Prepared, Step};
pub(crate) use statement::{Filling, Fillings, Statement};

include!(concat!(env!("OUT_DIR"), "/topics.rs"));

/// Expands to the text of a file under `sql/schema`.
macro_rules! schema {
    ($file:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/sql/schema/", $file, ".sql"))
    };
}
pub(crate) use schema;

/// Durations are capped at 1,000 years, because longer ones could overflow PostgreSQL's range of timestamps.
const TIME_MAX: Duration = Duration::from_secs(1000 * 365 * 24 * 60 * 60);

/// PostgreSQL's limit on an identifier, in bytes. The server truncates longer identifiers.
const IDENTIFIER_MAX: usize = 63;

/// The facts about a table's columns and indexes to which the statements are adapted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capabilities {
    /// A SQL expression for the payload, whose `octet_length` is the size of the published message body.
    pub(super) payload_text: &'static str,
    /// The maximum number of characters that `last_error` can store.
    pub(super) last_error_max: usize,
    /// True if the table allows duplicate or null ids.
    pub(crate) loose_ids: bool,
    /// True if the newest rows can be found without reading the whole table.
    pub(super) has_id_index: bool,
    /// True if the table is partitioned, or other tables inherit from it.
    pub(super) has_partitions: bool,
    pub(super) changed_rows: ChangedRows,
    /// This replaces `changed_rows` in a statement that may change PUBLISHED rows.
    pub(super) changed_history: ChangedRows,
    /// True if the table has the indexes that `sql/scheduled.sql` needs.
    pub(super) has_due_indexes: bool,
    /// True if the table has the index of expired events.
    pub(super) has_expired_index: bool,
    /// True if the table has our index on `published_at`.
    pub(crate) has_published_index: bool,
    /// True if constraints keep every row's status among ours.
    pub(super) has_only_known_statuses: bool,
    pub(crate) secret_index: SecretIndex,
    pub(super) may_read_headers: bool,
    /// The largest rounding error of a time in `created_at`, such as half a second for `timestamp(0)`.
    pub(super) created_at_rounding: Duration,
    /// The largest rounding error of a time in `last_retried_at`.
    pub(super) last_retried_at_rounding: Duration,
}

/// The state of the index of secret events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretIndex {
    Missing,
    /// The index has had no entry since it was built, so no event is secret.
    Unused,
    Used,
}

/// How an UPDATE or DELETE finds its rows. Each variant is a part in `sql/indexes.sql`, which says when it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangedRows {
    Id,
    Ctid,
    Status,
}

impl ChangedRows {
    fn part(self) -> Statement {
        match self {
            Self::Id => parts::ROWS_BY_ID,
            Self::Ctid => parts::ROWS_BY_CTID,
            Self::Status => parts::ROWS_BY_STATUS,
        }
    }
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            payload_text: "payload",
            last_error_max: 1 << 30,
            loose_ids: false,
            has_id_index: true,
            has_partitions: false,
            changed_rows: ChangedRows::Id,
            changed_history: ChangedRows::Id,
            has_due_indexes: false,
            has_expired_index: false,
            has_published_index: false,
            has_only_known_statuses: false,
            secret_index: SecretIndex::Missing,
            may_read_headers: true,
            created_at_rounding: Duration::ZERO,
            last_retried_at_rounding: Duration::ZERO,
        }
    }
}

/// Fills in the placeholders of statements for one table.
#[derive(Debug, Clone)]
pub(crate) struct Statements {
    pub(super) capabilities: Capabilities,
    /// True if a settle deletes confirmed events instead of marking them as PUBLISHED.
    pub(super) deletes: bool,
    /// True if the server has the setting `transaction_timeout`, which a claim must disable.
    pub(super) has_transaction_timeout: bool,
    pub(crate) facts: Fillings,
}

impl Statements {
    pub(super) fn new(database: &Database, on_dead: OnDead, capabilities: Capabilities) -> Self {
        let mut facts = Fillings::default()
            .with("table", quoted_table(&database.table))
            .with("replays", quoted_replays(&database.table))
            .with("holding", holding(on_dead))
            .with("payload_text", capabilities.payload_text)
            .with("last_error_max", capabilities.last_error_max.to_string())
            .with("loose_ids", capabilities.loose_ids)
            .with("has_due_indexes", capabilities.has_due_indexes)
            .with("changed_rows", capabilities.changed_rows.part())
            .with("history_rows", capabilities.changed_history.part())
            .with("created_at_rounding", seconds(capabilities.created_at_rounding).to_string())
            .with("last_retried_at_rounding", seconds(capabilities.last_retried_at_rounding).to_string())
            .with("claim_max_idle_ms", database.claim_max_idle.as_millis().to_string())
            .with("time_zone", time_zone(database));
        if !capabilities.may_read_headers && capabilities.secret_index != SecretIndex::Used {
            // A role must need no grant on `headers` as long as the table has had no secret event.
            facts.add(parts::IS_ERASED.name, false);
        }
        Self { capabilities, deletes: false, has_transaction_timeout: false, facts }
    }

    pub(super) fn deleting(self, deletes: bool) -> Self {
        Self { deletes, ..self }
    }

    /// Returns the statement's text for this table.
    pub(crate) fn of(&self, statement: Statement) -> String {
        statement.text_with(&[&self.facts])
    }
}

/// Returns, as a SQL list, the statuses in which an event blocks the later events of its key.
fn holding(on_dead: OnDead) -> &'static str {
    match on_dead {
        OnDead::Block => "'WAITING', 'FAILED', 'DEAD'",
        OnDead::Skip => "'WAITING', 'FAILED'",
    }
}

pub(super) fn without_comments(text: &str) -> String {
    text.lines().filter(|line| !line.trim_start().starts_with("--")).collect::<Vec<_>>().join("\n")
}

/// Returns the SQL that opens a transaction and sets its timeouts. Claims have other settings; see `claim::BEGIN`.
pub(super) fn limits_begin(database: &Database) -> String {
    session::BEGIN.with("time_zone", time_zone(database)).text()
}

/// Returns the configured time zone as a SQL literal. If none is configured, returns `default`, which selects the
/// session's own zone.
fn time_zone(database: &Database) -> String {
    database.time_zone.as_deref().map_or("default".into(), quote_literal)
}

/// Returns the parameters of the SQL parts `state`, `size` and `fetched`. `drain_age` is zero, so a claim overrides it.
pub(crate) fn claim_values(config: &Settings) -> Values<'static> {
    values![
        min_age = seconds(config.min_age),
        max_age = config.max_age.map(seconds),
        life_min = seconds(life_min(config)),
        max_failures = integer(config.max_failures),
        drain_age = 0.0,
        payload_max = integer(config.payload_max),
        headers_max = integer(HEADERS_TEXT_MAX),
    ]
}

/// Returns how long an event must live to be sure of its turn after `min_age`. Two polls are allowed for, because one
/// may come late, and because cron runs `once` at most each minute, which is twice the default `interval`.
pub(super) fn life_min(config: &Settings) -> Duration {
    config.min_age.saturating_add(config.interval.saturating_mul(2))
}

pub(crate) fn seconds(time: Duration) -> f64 {
    time.min(TIME_MAX).as_secs_f64()
}

pub(super) fn integer(count: impl TryInto<i32>) -> i32 {
    count.try_into().unwrap_or(i32::MAX)
}

pub(crate) fn bigint(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

/// Returns the name for an object that belongs to the table, such as an index. The table's name is shortened if the
/// result would be too long for an identifier.
pub(super) fn suffixed(table: &TableName, suffix: &str) -> String {
    let mut name = table.name.clone();
    while name.len() + 1 + suffix.len() > IDENTIFIER_MAX {
        name.pop();
    }
    format!("{name}_{suffix}")
}

/// Returns the table's name, quoted for use in SQL.
pub(crate) fn quoted_table(table: &TableName) -> String {
    match &table.schema {
        Some(schema) => format!("{}.{}", quote_identifier(schema), quote_identifier(&table.name)),
        None => quote_identifier(&table.name),
    }
}

/// Returns the name of the table that stores the checkpoints of this outbox's replays.
pub(super) fn replays_table(table: &TableName) -> TableName {
    TableName { schema: table.schema.clone(), name: suffixed(table, "replays") }
}

pub(super) fn quoted_replays(table: &TableName) -> String {
    quoted_table(&replays_table(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    fn database(time_zone: Option<&str>) -> Database {
        let config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        Database { table: table("t"), time_zone: time_zone.map(Into::into), ..config.database }
    }

    #[test]
    fn a_time_zone_is_quoted_so_that_it_cannot_inject_sql() {
        for (zone, expected) in [
            (None, "set local time zone default"),
            (Some("Asia/Tokyo"), "set local time zone 'Asia/Tokyo'"),
            (Some("x\\'; drop table y"), r"set local time zone E'x\\''; drop table y'"),
        ] {
            assert!(limits_begin(&database(zone)).contains(expected));
        }
    }

    #[test]
    fn table_and_schema_names_are_quoted() {
        for (name, expected) in [
            ("event_outbox", r#""event_outbox""#),
            ("app.Events", r#""app"."Events""#),
            (r#""odd.schema"."it""s; drop table x""#, r#""odd.schema"."it""s; drop table x""#),
        ] {
            assert_eq!(quoted_table(&table(name)), expected);
        }
    }

    #[test]
    fn a_table_name_that_looks_like_a_placeholder_is_not_replaced() {
        let of = |name: &str| {
            let database = Database { table: table(name), ..database(None) };
            let statements = Statements::new(&database, OnDead::Block, Capabilities::default());
            statements.of(claim::FETCH) + &statements.of(status::HAS_DUE)
        };
        assert!(!of("zz").contains('{') && !of("zz").contains("--"), "{}", of("zz"));
        for odd in ["{time_zone}", "{table}", "{due}{state}"] {
            assert!(of("zz").replace("zz", odd) == of(odd), "{odd}");
        }
    }

    #[test]
    fn a_part_that_a_caller_has_chosen_reads_no_headers_that_the_role_may_not_read() {
        let is_erased = |may_read_headers| {
            let capabilities = Capabilities { may_read_headers, ..Capabilities::default() };
            let statement = parts::PAGE_IS_ERASED.with("page_is_erased", parts::IS_ERASED);
            Statements::new(&database(None), OnDead::Block, capabilities).of(statement)
        };
        assert_eq!(is_erased(false), "false");
        assert!(is_erased(true).contains("headers"));
    }

    #[test]
    fn index_names_are_shortened_to_the_identifier_limit() {
        let long = "é".repeat(31);
        assert!(suffixed(&table(&long), "unfinished").len() <= IDENTIFIER_MAX);
        assert_eq!(suffixed(&table("s.event_outbox"), "keys"), "event_outbox_keys");
    }
}
