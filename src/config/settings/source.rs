//! Holds the keys of a `[[source]]`, which describes an application's own outbox table. `src/source` runs the SQL in
//! them.

use super::given::{Given, Origin};
use crate::config::TableName;

/// A table whose pending rows the relay moves into its outbox. It corresponds to a `[[source]]` in the configuration
/// file.
///
/// All values except the table's name are SQL that refers to the table's columns, and run with the relay's privileges.
/// Never build them from untrusted input. `docs/sources.md` describes each key.
///
/// ```
/// use outboxd::config::Source;
///
/// let source = Source::new("outbox_messages")
///     .set("pending", "processed_at is null")
///     .set("done", "processed_at = now()")
///     .set("order_by", "id")
///     .set("event_type", "type")
///     .set("payload", "content");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub(crate) entries: Vec<Given>,
    pub(crate) origin: Origin,
}

impl Source {
    pub(crate) const REQUIRED: [&str; 5] = ["table", "pending", "done", "event_type", "payload"];
    const OPTIONAL: [&str; 9] = [
        "order_by",
        "event_id",
        "ordering_key",
        "headers",
        "exchange",
        "routing_key",
        "created_at",
        "available_at",
        "expired_at",
    ];

    /// Creates a source for `[schema.]table`. A `*` in the schema's name matches any characters.
    pub fn new(table: impl Into<String>) -> Self {
        Self { entries: Vec::new(), origin: Origin::Code }.set("table", table)
    }

    /// Sets one key, as a line of a `[[source]]` does. [`Builder::build`](crate::config::Builder::build) reports
    /// unknown and missing keys.
    #[must_use]
    pub fn set(mut self, key: &str, sql: impl Into<String>) -> Self {
        self.entries.push(Given { name: key.into(), value: sql.into(), origin: Origin::Code });
        self
    }

    pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
        Self::REQUIRED.into_iter().chain(Self::OPTIONAL)
    }

    /// Returns the last value that was set for the key, trimmed.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.entries.iter().rfind(|entry| entry.name == key).map(|entry| entry.value.trim())
    }

    pub(crate) fn table(&self) -> Option<TableName> {
        TableName::parse(self.get("table")?).filter(|table| !table.name.contains('*'))
    }

    /// Returns whether moved rows are deleted from the source's table instead of being updated.
    pub(crate) fn deletes(&self) -> bool {
        self.get("done").is_some_and(|done| done.eq_ignore_ascii_case("delete"))
    }
}
