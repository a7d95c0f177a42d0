//! An application's own outbox table, as the operator describes it.

use super::given::{Given, Origin};
use crate::config::TableName;

/// A table whose pending rows the relay moves into its outbox: a `[[source]]` of the configuration file.
///
/// All values but the table's name are SQL over its row, and run with the relay's privileges. Never build them from
/// untrusted input. `docs/sources.md` describes each.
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

    /// Begins with `[schema.]table`. A `*` in the schema stands for any characters.
    pub fn new(table: impl Into<String>) -> Self {
        Self { entries: Vec::new(), origin: Origin::Code }.set("table", table)
    }

    /// Sets a key as the file does. Unknown and missing keys are reported by
    /// [`Builder::build`](crate::config::Builder::build).
    #[must_use]
    pub fn set(mut self, key: &str, sql: impl Into<String>) -> Self {
        self.entries.push(Given { name: key.into(), value: sql.into(), origin: Origin::Code });
        self
    }

    pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
        Self::REQUIRED.into_iter().chain(Self::OPTIONAL)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.entries.iter().rfind(|it| it.name == key).map(|it| it.value.trim())
    }

    pub(crate) fn table(&self) -> Option<TableName> {
        TableName::parse(self.get("table")?).filter(|it| !it.name.contains('*'))
    }

    pub(crate) fn deletes(&self) -> bool {
        self.get("done").is_some_and(|it| it.eq_ignore_ascii_case("delete"))
    }
}
