//! Provides the statements of `sql/`, and fills in their shared parts and the table's name.
//!
//! `build.rs` turns a section like this one in `sql/claim.sql` into the constant `claim::FETCH`:
//! ```sql
//! -- name: fetch
//! -- The header says what the statement does, which index it uses, and which locks it takes.
//! -- $rows_max int4: what the parameter means
//! select id from {table} where {due} limit $rows_max
//! ```
//! A section that begins with `-- part: due` is a shared part. It replaces the placeholder `{due}` in any file.
//!
//! Identifiers must be quoted with the functions of this module. Values are passed as parameters wherever PostgreSQL
//! allows that. They are filled into the text in SET LOCAL, DDL and DO blocks, and in statements that share a round
//! trip, such as the test update (`settle/test_update.rs`) and a source's batch (`source/batch.rs`). Facts from the
//! catalog and the made-up values of the schema check are filled in too.
//!
//! # Adding a statement
//! Put the statement into the file for its topic in `sql/`, and pass its parameters by name, as in `values![rows_max]`.
//! A test compares each statement's plan with its header; see `sql/indexes.sql`. If you change a statement of the claim
//! or the settle, `make poll-sql` rewrites `docs/poll.sql`.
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

use std::time::Duration;

use crate::config::Settings;
use crate::config::{Database, OnDead, TableName};
use crate::message::HEADERS_TEXT_MAX;
pub(super) use crate::text::quote_identifier;
use crate::text::quote_literal;

pub(crate) use named::{ClientExt, Values, columns, from_row, values, with_constant, with_empty_arrays};
pub(crate) use prepared::{Prepared, Step};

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

/// The name and the text of each shared part. A part replaces `{name}` in a statement or in another part. The form
/// `{name COLUMN}` also replaces `{column}` in the part's text with `COLUMN`.
const PARTS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/parts.rs"));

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
    /// Returns the beginning of the part's placeholder.
    fn part(self) -> &'static str {
        match self {
            Self::Id => "{rows_by_id ",
            Self::Ctid => "{rows_by_ctid ",
            Self::Status => "{rows_by_status ",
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
    values: Vec<(&'static str, String)>,
}

impl Statements {
    pub(super) fn new(database: &Database, on_dead: OnDead, capabilities: Capabilities) -> Self {
        let values = vec![
            ("table", quoted_table(&database.table)),
            ("replays", quoted_replays(&database.table)),
            ("holding", holding(on_dead).into()),
            ("payload_text", capabilities.payload_text.into()),
            ("last_error_max", capabilities.last_error_max.to_string()),
            ("loose_ids", capabilities.loose_ids.to_string()),
            ("has_due_indexes", capabilities.has_due_indexes.to_string()),
            ("created_at_rounding", seconds(capabilities.created_at_rounding).to_string()),
            ("last_retried_at_rounding", seconds(capabilities.last_retried_at_rounding).to_string()),
            ("claim_max_idle_ms", database.claim_max_idle.as_millis().to_string()),
            ("time_zone", time_zone(database)),
        ];
        Self { capabilities, deletes: false, has_transaction_timeout: false, values }
    }

    pub(super) fn deleting(self, deletes: bool) -> Self {
        Self { deletes, ..self }
    }

    /// Returns the statement with its parts and this table's placeholders filled in.
    pub(crate) fn of(&self, text: &str) -> String {
        self.with(text, &[])
    }

    /// Works like [`Statements::of`], and also fills in the placeholders in `extra`, which take precedence.
    pub(crate) fn with(&self, text: &str, extra: &[(&str, &str)]) -> String {
        let own = self.values.iter().map(|(name, value)| (*name, value.as_str()));
        let values: Vec<_> = extra.iter().copied().chain(own).collect();
        let text = text
            .replace("{changed_rows ", self.capabilities.changed_rows.part())
            .replace("{changed_history ", self.capabilities.changed_history.part());
        let mut text = with_parts(&text);
        if !self.capabilities.may_read_headers && self.capabilities.secret_index != SecretIndex::Used {
            // A role must need no grant on `headers` as long as the table has had no secret event.
            text = text.replace(&with_parts("{is_erased}"), "false");
        }
        render(&text, &values)
    }
}

/// Makes an UPDATE or DELETE find its rows in the way that suits PUBLISHED ones.
pub(super) fn on_history(statement: &str) -> String {
    statement.replace("{changed_rows ", "{changed_history ")
}

/// Returns the statement with its shared parts filled in. Other placeholders are left as they are.
pub(crate) fn with_parts(statement: &str) -> String {
    replaced(statement, |placeholder| {
        let (name, column) = placeholder.split_once(' ').unwrap_or((placeholder, ""));
        let (_, text) = PARTS.iter().find(|(known, _)| *known == name)?;
        Some(with_parts(&text.replace("{column}", column)))
    })
}

/// Returns the text with each `{name}` replaced by the value of that name.
pub(crate) fn render(text: &str, values: &[(&str, &str)]) -> String {
    replaced(text, |name| values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value))
}

/// Replaces each placeholder for which `value_of` has a value. Replaced text is not scanned again, because a table's
/// name may itself look like a placeholder.
fn replaced<T: AsRef<str>>(text: &str, value_of: impl Fn(&str) -> Option<T>) -> String {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let found = after.split_once('}').and_then(|(name, after)| Some((value_of(name)?, after)));
        output.push_str(before);
        if let Some((value, after_placeholder)) = found {
            output.push_str(value.as_ref());
            rest = after_placeholder;
        } else {
            output.push('{');
            rest = after;
        }
    }
    output + rest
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
    with_parts(session::BEGIN).replace("{time_zone}", &time_zone(database))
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
            let all = claim::FETCH.to_owned() + status::HAS_DUE;
            Statements::new(&database, OnDead::Block, Capabilities::default())
                .with(&all, &[("over_max_age", "false")])
        };
        assert!(!of("zz").contains('{') && !of("zz").contains("--"), "{}", of("zz"));
        for odd in ["{time_zone}", "{table}", "{due}{state}"] {
            assert!(of("zz").replace("zz", odd) == of(odd), "{odd}");
        }
    }

    #[test]
    fn placeholders_inside_a_filled_in_value_are_not_replaced() {
        let values = [("a", "{b}{a}"), ("b", "{a"), ("a b", "}")];
        for (text, expected) in [
            ("", ""),
            ("no place", "no place"),
            ("{a}{b}{a b}", "{b}{a}{a}"),
            ("'{}' {c} {{a}} {", "'{}' {c} {{b}{a}} {"),
        ] {
            assert_eq!(render(text, &values), expected, "{text}");
        }
    }

    #[test]
    fn index_names_are_shortened_to_the_identifier_limit() {
        let long = "é".repeat(31);
        assert!(suffixed(&table(&long), "unfinished").len() <= IDENTIFIER_MAX);
        assert_eq!(suffixed(&table("s.event_outbox"), "keys"), "event_outbox_keys");
    }
}
