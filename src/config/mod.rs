//! The configuration of a relay. Start with [`Settings::builder`], and give it each [`NewRoute`] and [`Source`].
//!
//! [`SETTINGS`] lists every setting with its default and its limits.

// settings/  the table of all settings, and the forms of their values
// read/      parses and validates the texts from flags, variables, the file and the builder
// url/       parses the database's and the broker's URL
// secret/    reads a URL's file and runs its password command before each login

pub(crate) mod environment;
mod libpq;
pub(crate) mod queue;
pub(crate) mod read;
pub(crate) mod secret;
pub(crate) mod settings;
mod table_name;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod url;

use std::time::Duration;

pub use crate::route::{Declare, Pattern, Unroutable};
pub use read::Builder;
pub use settings::{Group, NewQueue, NewRoute, Problem, Problems, SETTINGS, Setting, Settings, Source};
pub use table_name::TableName;

pub(crate) use libpq::{
    DEMANDING_VARIABLES, Fallback, is_ignored_variable, is_libpq_variable, suggests_own_database,
};
pub(crate) use read::InEffect;
pub(crate) use secret::file::read_text;
pub(crate) use secret::{Login, LoginNames, Secret};
pub(crate) use settings::{Given, Origin, exposed_flags, origins, parse_duration};

/// The settings for connecting to PostgreSQL and finding the outbox table.
#[derive(Debug, Clone)]
pub(crate) struct Database {
    /// The database's URL, including the credentials. The URL may be empty if `fallbacks` contains `PGHOST`.
    pub(crate) url: Secret,
    /// The `PG*` variables, which supply the connection parameters that the URL omits.
    pub(crate) fallbacks: Vec<Fallback>,
    /// The name of the outbox table.
    pub(crate) table: TableName,
    /// The timeout for connecting to the database and logging in.
    pub(crate) open_timeout: Duration,
    /// PostgreSQL terminates a claim's session, and so releases its rows, if the transaction is idle for this long.
    pub(crate) claim_max_idle: Duration,
    /// The time zone of `timestamp` columns, as PostgreSQL names it. `None` means the session's time zone.
    pub(crate) time_zone: Option<String>,
}

/// The effect of a DEAD event on the later events that have the same ordering key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnDead {
    /// The later events wait until an operator has retried or skipped the DEAD event.
    #[default]
    Block,
    /// The later events are published without waiting for the DEAD event.
    Skip,
}

/// The log format of the `outboxd` program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum LogFormat {
    /// Each line consists of `key=value` pairs.
    #[default]
    Text,
    /// Each line is one JSON object.
    Json,
}
