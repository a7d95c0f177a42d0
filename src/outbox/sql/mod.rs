//! The statements of `sql/`, with their shared parts and the table's name filled in.
//!
//! `build.rs` makes the constant `claim::FETCH` of this section of `sql/claim.sql`:
//! ```sql
//! -- name: fetch
//! -- What it is for, its index and its locks.
//! -- $rows_max int4: what the parameter means
//! select id from {table} where {due} limit $rows_max
//! ```
//! A section that begins with `-- part: due` is what `{due}` stands for in any file.
//!
//! The one place where identifiers become SQL. Values are always parameters, except for SET LOCAL and the probe's row id.

mod named;
mod prepared;

use std::sync::Arc;
use std::time::Duration;

use crate::config::Settings;
use crate::config::{Database, OnDead, TableName};
use crate::message::HEADERS_TEXT_MAX;
pub(super) use crate::text::quoted;

pub(crate) use named::{Run, Values, columns, from_row, numbered, values};
use prepared::Prepared;

include!(concat!(env!("OUT_DIR"), "/topics.rs"));

/// The text of a file under `sql/schema`.
macro_rules! schema {
    ($file:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/sql/schema/", $file, ".sql"))
    };
}
pub(super) use schema;

/// Longer times would leave the database's range.
const TIME_MAX: Duration = Duration::from_secs(1000 * 365 * 24 * 60 * 60);

/// PostgreSQL's limit on an identifier, in bytes; it cuts longer ones.
const IDENTIFIER_MAX: usize = 63;

/// What `{name}` stands for in a statement. A part may use others. `{name COLUMN}` also fills in its `{column}`.
const PARTS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/parts.rs"));

/// What the statements need to know of a table's columns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fit {
    /// The payload as an expression whose length is that of the published bytes.
    pub(super) payload_text: &'static str,
    /// How many characters `last_error` takes.
    pub(super) last_error_max: usize,
    /// Whether the table lets an id repeat, or be null.
    pub(super) loose_ids: bool,
    /// Whether it has the indexes that `sql/scheduled.sql` needs.
    pub(super) has_due_indexes: bool,
    /// The most by which `created_at` rounds a time up or down.
    pub(super) created_at_rounding: Duration,
    /// The most by which `last_retried_at` rounds a time up or down.
    pub(super) last_retried_at_rounding: Duration,
}

impl Default for Fit {
    fn default() -> Self {
        Self {
            payload_text: "payload",
            last_error_max: 1 << 30,
            loose_ids: false,
            has_due_indexes: false,
            created_at_rounding: Duration::ZERO,
            last_retried_at_rounding: Duration::ZERO,
        }
    }
}

/// Fits statements to one table.
#[derive(Debug, Clone)]
pub(crate) struct Statements {
    pub(super) fit: Fit,
    /// Whether a settle deletes confirmed events.
    pub(super) deletes: bool,
    pub(super) prepared: Arc<Prepared>,
    values: Vec<(&'static str, String)>,
}

impl Statements {
    pub(super) fn new(database: &Database, on_dead: OnDead, fit: Fit) -> Self {
        let values = vec![
            ("table", quoted_table(&database.table)),
            ("replays", quoted_replays(&database.table)),
            ("holding", holding(on_dead).into()),
            ("payload_text", fit.payload_text.into()),
            ("last_error_max", fit.last_error_max.to_string()),
            ("loose_ids", fit.loose_ids.to_string()),
            ("created_at_rounding", seconds(fit.created_at_rounding).to_string()),
            ("last_retried_at_rounding", seconds(fit.last_retried_at_rounding).to_string()),
            ("claim_max_idle_ms", database.claim_max_idle.as_millis().to_string()),
            ("time_zone", time_zone(database)),
        ];
        Self { fit, deletes: false, prepared: Arc::default(), values }
    }

    pub(super) fn deleting(self, deletes: bool) -> Self {
        Self { deletes, ..self }
    }

    /// The statement for this table.
    pub(crate) fn of(&self, text: &str) -> String {
        self.with(text, &[])
    }

    /// The statement for this table, with further values that take precedence.
    pub(crate) fn with(&self, text: &str, further: &[(&str, &str)]) -> String {
        let own = self.values.iter().map(|(name, value)| (*name, value.as_str()));
        filled(&with_parts(text), &further.iter().copied().chain(own).collect::<Vec<_>>())
    }
}

/// The statement with its parts in their places.
pub(super) fn with_parts(statement: &str) -> String {
    replaced(statement, |placeholder| {
        let (name, column) = placeholder.split_once(' ').unwrap_or((placeholder, ""));
        let (_, text) = PARTS.iter().find(|(known, _)| *known == name)?;
        Some(with_parts(&text.replace("{column}", column)))
    })
}

/// The text with each `{name}` replaced by the value of that name.
pub(crate) fn filled(text: &str, values: &[(&str, &str)]) -> String {
    replaced(text, |name| values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value))
}

/// Goes through the text once, because a table's name may itself look like a placeholder.
fn replaced<T: AsRef<str>>(text: &str, value_of: impl Fn(&str) -> Option<T>) -> String {
    let mut whole = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let found = after.split_once('}').and_then(|(name, after)| Some((value_of(name)?, after)));
        whole.push_str(before);
        whole.push_str(found.as_ref().map_or("{", |(value, _)| value.as_ref()));
        rest = found.map_or(after, |(_, after)| after);
    }
    whole + rest
}

/// The statuses of events that come before later ones of their key.
fn holding(on_dead: OnDead) -> &'static str {
    match on_dead {
        OnDead::Block => "'WAITING', 'FAILED', 'DEAD'",
        OnDead::Skip => "'WAITING', 'FAILED'",
    }
}

pub(super) fn without_comments(text: &str) -> String {
    text.lines().filter(|line| !line.trim_start().starts_with("--")).collect::<Vec<_>>().join("\n")
}

/// Opens a transaction for anything but a claim.
pub(super) fn limits_begin(database: &Database) -> String {
    session::BEGIN.replace("{time_zone}", &time_zone(database))
}

/// The zone as SQL text; without one, the session's own.
fn time_zone(database: &Database) -> String {
    match &database.time_zone {
        // The configuration has refused what needs an escape, which would depend on a setting of the session.
        Some(zone) => format!("'{}'", zone.replace('\\', "").replace('\'', "''")),
        None => "default".into(),
    }
}

/// The parameters of the parts `state`, `size` and `fetched`, outside a drain.
pub(crate) fn claim_values(config: &Settings) -> Values<'static> {
    values![
        min_age = seconds(config.min_age),
        max_age = config.max_age.map(seconds),
        max_failures = integer(config.max_failures),
        drain_age = 0.0,
        payload_max = integer(config.payload_max),
        headers_max = integer(HEADERS_TEXT_MAX),
    ]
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

/// The name of something that belongs to the table and lives in its schema, such as an index.
pub(super) fn suffixed(table: &TableName, suffix: &str) -> String {
    let mut name = table.name.clone();
    while name.len() + 1 + suffix.len() > IDENTIFIER_MAX {
        name.pop();
    }
    format!("{name}_{suffix}")
}

/// The table's name as SQL text.
pub(crate) fn quoted_table(table: &TableName) -> String {
    match &table.schema {
        Some(schema) => format!("{}.{}", quoted(schema), quoted(&table.name)),
        None => quoted(&table.name),
    }
}

/// The table with the checkpoints of this outbox's replays, as SQL text.
pub(super) fn quoted_replays(table: &TableName) -> String {
    quoted_table(&TableName { schema: table.schema.clone(), name: suffixed(table, "replays") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> TableName {
        TableName::parse(text).unwrap()
    }

    fn database(time_zone: Option<&str>) -> Database {
        let config =
            crate::config::Settings::from(crate::config::Config::new("postgres://h/d", "amqp://h").unwrap());
        Database { table: table("t"), time_zone: time_zone.map(Into::into), ..config.database }
    }

    #[test]
    fn a_time_zone_is_quoted_so_that_it_cannot_inject_sql() {
        for (zone, expected) in [
            (None, "set local time zone default"),
            (Some("Asia/Tokyo"), "set local time zone 'Asia/Tokyo'"),
            (Some("x\\'; drop table y"), "set local time zone 'x''; drop table y'"),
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
            Statements::new(&database, OnDead::Block, Fit::default()).with(&all, &[("over_max_age", "false")])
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
            assert_eq!(filled(text, &values), expected, "{text}");
        }
    }

    #[test]
    fn index_names_are_shortened_to_the_identifier_limit() {
        let long = "é".repeat(31);
        assert!(suffixed(&table(&long), "unfinished").len() <= IDENTIFIER_MAX);
        assert_eq!(suffixed(&table("s.event_outbox"), "keys"), "event_outbox_keys");
    }
}
