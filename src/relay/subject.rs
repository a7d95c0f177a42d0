//! The subjects under which the relay reports its findings. Monitoring and a background relay's handle look findings up
//! by subject. Applications see these texts in [`Happening::Findings`](super::Happening::Findings), so they must not
//! change.

/// The findings are about the outbox table.
pub(crate) const TABLE: &str = "table";

/// The findings are about the application's own tables, from which the relay moves rows into the outbox.
pub(crate) const SOURCES: &str = "sources";

/// The findings are about a configuration without a usable destination.
pub(crate) const ROUTES: &str = "routes";

/// The findings are about queues that confirm nothing.
pub(crate) const DESTINATIONS: &str = "destinations";

/// The findings are about a relay that stands by, or has different routes.
pub(crate) const OTHER_RELAYS: &str = "other relays";
