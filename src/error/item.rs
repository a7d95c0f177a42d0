//! The items of the findings that one module creates and another looks for. Applications and scripts see these texts in
//! [`Finding::item`](super::finding::Finding::item), so they must not change.

/// The finding says whether applications can append events.
pub(crate) const APPEND: &str = "append";

/// The finding is about the role's privileges, or about row security.
pub(crate) const GRANTS: &str = "grants";

/// The finding is about the outbox's indexes.
pub(crate) const INDEXES: &str = "indexes";

/// The finding says that the events of an ordering key can lose their order.
pub(crate) const ORDER: &str = "order";

/// The finding says that a publication keeps the outbox from being updated.
pub(crate) const REPLICA_IDENTITY: &str = "replica_identity";

/// The finding is about a source table or one of its rows.
pub(crate) const SOURCE: &str = "source";

/// The finding is about the outbox's column `status`.
pub(crate) const STATUS: &str = "status";

/// The finding says whether the database accepts writes.
pub(crate) const WRITABLE: &str = "writable";
