//! Holds the keys of a `[[source]]`, which describes an application's own outbox table. `src/source` runs the SQL in
//! them.

use std::fmt;

use super::given::{Given, Origin};
use crate::config::TableName;

/// A table whose pending rows the relay moves into its outbox. Add it with
/// [`Builder::source`](crate::config::Builder::source).
///
/// All values except the table's name are SQL that refers to the table's columns, and run with the relay's privileges.
/// Never build them from untrusted input. A constant needs SQL's quotes, as in `.event_type("'order.paid'")`.
///
/// ```
/// use outboxd::config::Source;
///
/// let source = Source::new("outbox_messages")
///     .pending("processed_at is null")
///     .done("processed_at = now()")
///     .order_by("id")
///     .event_type("type")
///     .payload("content");
/// ```
///
/// The setters have the names of the keys of a `[[source]]` in the configuration file. `docs/sources.md` describes the
/// privileges and the index that a source needs.
#[derive(Clone, PartialEq, Eq)]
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
        Self { entries: Vec::new(), origin: Origin::Code }.table(table)
    }

    /// Replaces the table's name.
    #[must_use]
    pub fn table(self, table: impl Into<String>) -> Self {
        self.set("table", table)
    }

    /// Sets the condition for the rows to send. It is required.
    #[must_use]
    pub fn pending(self, sql: impl Into<String>) -> Self {
        self.set("pending", sql)
    }

    /// Sets the assignments that make `pending` false, or the word `delete`. They are required.
    #[must_use]
    pub fn done(self, sql: impl Into<String>) -> Self {
        self.set("done", sql)
    }

    /// Sets the event's type. It is required.
    #[must_use]
    pub fn event_type(self, sql: impl Into<String>) -> Self {
        self.set("event_type", sql)
    }

    /// Sets the event's body. It is required. A `bytea` is sent unchanged, and any other type as its text. A row whose
    /// bytes are not UTF-8 text stays pending, unless the outbox's `payload` column is `bytea` too.
    #[must_use]
    pub fn payload(self, sql: impl Into<String>) -> Self {
        self.set("payload", sql)
    }

    /// Sets the order in which rows become events, which must be unique within an ordering key. A source with an
    /// [`ordering_key`](Self::ordering_key) requires it.
    #[must_use]
    pub fn order_by(self, sql: impl Into<String>) -> Self {
        self.set("order_by", sql)
    }

    /// Sets the message's id, which must never repeat. By default it is derived from the row.
    #[must_use]
    pub fn event_id(self, sql: impl Into<String>) -> Self {
        self.set("event_id", sql)
    }

    /// Sets the event's [ordering key](crate::NewEvent::ordering_key), which requires [`order_by`](Self::order_by).
    /// By default the event has no key.
    #[must_use]
    pub fn ordering_key(self, sql: impl Into<String>) -> Self {
        self.set("ordering_key", sql)
    }

    /// Sets the event's headers, as a JSON object. By default it has none.
    #[must_use]
    pub fn headers(self, sql: impl Into<String>) -> Self {
        self.set("headers", sql)
    }

    /// Sets an exchange that overrides the one of the event's route.
    #[must_use]
    pub fn exchange(self, sql: impl Into<String>) -> Self {
        self.set("exchange", sql)
    }

    /// Sets a routing key that overrides the one of the event's route.
    #[must_use]
    pub fn routing_key(self, sql: impl Into<String>) -> Self {
        self.set("routing_key", sql)
    }

    /// Sets the event's time of creation. The default is the time of the move.
    #[must_use]
    pub fn created_at(self, sql: impl Into<String>) -> Self {
        self.set("created_at", sql)
    }

    /// Sets the earliest time at which the event may be sent. The row is moved before that time, so you can no longer
    /// cancel it in your table.
    #[must_use]
    pub fn available_at(self, sql: impl Into<String>) -> Self {
        self.set("available_at", sql)
    }

    /// Sets the time at which the event expires. By default it does not.
    ///
    /// The deadline also holds in the queue. RabbitMQ can drop or dead-letter a message that no consumer has taken in
    /// time, although its event is PUBLISHED.
    ///
    /// A message that was sent and never confirmed may still reach the consumer, even after its event has expired.
    #[must_use]
    pub fn expired_at(self, sql: impl Into<String>) -> Self {
        self.set("expired_at", sql)
    }

    /// Sets one key by its name, as a line of a `[[source]]` does.
    /// [`Builder::build`](crate::config::Builder::build) reports unknown and missing keys.
    #[must_use]
    pub fn set(mut self, key: &str, sql: impl Into<String>) -> Self {
        self.entries.retain(|entry| entry.name != key);
        self.entries.push(Given::new(key, sql, Origin::Code));
        self
    }

    pub(crate) fn keys() -> impl Iterator<Item = &'static str> {
        Self::REQUIRED.into_iter().chain(Self::OPTIONAL)
    }

    /// Returns the last value that was set for the key, trimmed.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.entries.iter().rfind(|entry| entry.name == key).map(|entry| entry.value.trim())
    }

    pub(crate) fn table_name(&self) -> Option<TableName> {
        TableName::parse(self.get("table")?).filter(|table| !table.name.contains('*'))
    }

    /// Returns whether moved rows are deleted from the source's table instead of being updated.
    pub(crate) fn deletes(&self) -> bool {
        self.get("done").is_some_and(|done| done.eq_ignore_ascii_case("delete"))
    }
}

/// The headers and the payload are left out, because they may hold a secret, such as a consumer's token.
impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut source = f.debug_struct("Source");
        for entry in self.entries.iter().filter(|entry| !matches!(entry.name.as_str(), "headers" | "payload"))
        {
            source.field(&entry.name, &entry.value);
        }
        source.field("origin", &self.origin).finish_non_exhaustive()
    }
}
