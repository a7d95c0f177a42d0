//! The configuration of a relay. Start with [`Settings::builder`], and give it each [`NewRoute`] and [`Source`].
//!
//! [`SETTINGS`] lists every setting with its default and its limits.

// settings/  the table of all settings, and the forms of their values
// read/      parses and validates the texts from flags, variables, the file and the builder
// url/       parses the database's and the broker's URL
// secret/    reads a URL's file and runs its password command before each login
//
// `Config` and its parts are hidden, and stay for existing programs.

pub(crate) mod environment;
mod libpq;
pub(crate) mod read;
pub(crate) mod secret;
pub(crate) mod settings;
mod table_name;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod url;

use core::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::route::{Destination, Route};

#[doc(inline)]
pub use crate::route::{Pattern, Unroutable};
#[doc(hidden)]
pub use libpq::Fallback;
pub(crate) use libpq::{DEMANDING_VARIABLES, suggests_own_database};
#[doc(hidden)]
pub use libpq::{is_ignored_variable, is_libpq_variable};
pub use read::Builder;
#[doc(hidden)]
pub use read::{InEffect, parse_toml};
#[doc(hidden)]
pub use secret::Secret;
#[doc(hidden)]
pub use secret::file::read_text;
pub(crate) use secret::{Login, LoginNames};
pub use settings::{Declare, Group, NewRoute, Problem, Problems, SETTINGS, Setting, Settings, Source};
#[doc(hidden)]
pub use settings::{Given, GivenRoute, Origin, ROUTE_KEYS, RouteKey, exposed_flags, origins, parse_duration};
pub use table_name::TableName;

/// The whole configuration of a relay. The constructors validate all values. A field that you set afterwards is not
/// validated, so keep its value within the limits listed in [`SETTINGS`].
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Config {
    /// The PostgreSQL database and the outbox table that the events are read from.
    pub database: Database,
    /// The rules for which events are due, and the size limits of one claim.
    pub claim: Claim,
    /// The RabbitMQ broker that messages are published to, and the limits on unconfirmed messages.
    pub broker: Broker,
    /// The routes that give each event its exchange and routing key.
    pub routing: Routing,
    /// The retry policy for events whose publish attempt has failed.
    pub retry: Retry,
    /// The time between two polls of the outbox table.
    pub interval: Duration,
    /// The shutdown timeout: the longest time from the first SIGTERM until the process exits.
    pub grace: Duration,
    /// Whether the relay listens for commits (LISTEN/NOTIFY) and polls the table as soon as a notification arrives. See
    /// [`Config::listening`].
    pub listen: bool,
    /// A separate URL for the LISTEN session. It is needed if `database.url` points to a transaction pooler.
    pub listen_url: Option<Secret>,
    /// The age at which `outboxd run` purges finished events. `None` keeps them for ever. With zero, every relay and
    /// stage 1 delete a confirmed event instead of marking it PUBLISHED.
    pub retention: Option<Duration>,
    /// The metrics settings of the `outboxd` program. The library ignores them.
    pub metrics: Metrics,
}

/// The settings for connecting to PostgreSQL and finding the outbox table.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Database {
    /// The database's URL, including the credentials. The URL may be empty if `fallbacks` contains `PGHOST`.
    pub url: Secret,
    /// The `PG*` variables, which supply the connection parameters that the URL omits.
    pub fallbacks: Vec<Fallback>,
    /// The name of the outbox table.
    pub table: TableName,
    /// The timeout for connecting to the database and logging in.
    pub open_timeout: Duration,
    /// PostgreSQL terminates a claim's session, and so releases its rows, if the transaction is idle for this long.
    pub claim_max_idle: Duration,
    /// The time zone of `timestamp` columns, as PostgreSQL names it. `None` means the session's time zone.
    pub time_zone: Option<String>,
}

/// The rules for which events are due, and the size limits of a claim (one batch of rows that a relay has locked).
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Claim {
    /// The maximum number of events in one claim. The relay grows its claims up to this size by itself.
    pub batch_rows: usize,
    /// The maximum number of payload bytes in one claim. An event that is larger than this is claimed alone.
    pub batch_bytes: usize,
    /// The age at which a WAITING event becomes due for the relay. The delay gives stage 1 time to publish the event
    /// first.
    pub min_age: Duration,
    /// A WAITING event older than this expires. The age of a scheduled event counts from its due time. The value must
    /// be greater than `min_age`.
    pub max_age: Option<Duration>,
    /// A copy of [`Retry::max_failures`], which you should set instead. The copy is used only while
    /// `Retry::max_failures` has its default value.
    pub max_failures: u32,
    /// A copy of [`Routing::payload_max`], which you should set instead. The copy is used only while
    /// `Routing::payload_max` has its default value.
    pub payload_max: usize,
    /// Whether a DEAD event blocks the later events that have the same ordering key.
    pub on_dead: OnDead,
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

/// The settings for connecting to RabbitMQ, and the limits on unconfirmed messages.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Broker {
    /// The broker's URL, including the credentials.
    pub url: Secret,
    /// The timeout for connecting to the broker, logging in and opening the channels.
    pub open_timeout: Duration,
    /// The longest time that the relay waits for the next publisher confirm.
    pub publish_timeout: Duration,
    /// The number of publishing threads. Each thread has its own channel.
    pub workers: usize,
    /// The maximum number of unconfirmed messages on one channel. The default of 256 counts as not set, and grows for a
    /// distant broker. `builder().set("window", 256)` keeps it at that size.
    pub window: usize,
    /// The maximum number of unconfirmed bytes on one channel. A message that is larger than this is sent alone.
    pub window_bytes: usize,
}

/// The rules that give each event its exchange and routing key.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Routing {
    /// The routes, in order. An event takes the first route whose pattern matches its event type.
    pub routes: Vec<Route>,
    /// The destination of events that match no route.
    pub fallback: Destination,
    /// The size of the largest payload that the relay publishes, in bytes.
    pub payload_max: usize,
}

/// The retry policy for events whose publish attempt has failed.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Retry {
    /// The number of failed attempts after which an event becomes DEAD.
    pub max_failures: u32,
    /// The longest retry delay after the first failed attempt. The delay doubles with each further failure.
    pub backoff_base: Duration,
    /// The upper limit of the retry delay. It must be at least `backoff_base`.
    pub backoff_max: Duration,
}

/// The places where the `outboxd` program exposes its metrics.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Metrics {
    /// The address on which `outboxd run` serves metrics, health checks and the status page over HTTP.
    pub addr: Option<SocketAddr>,
    /// The metrics file, which `outboxd once` writes before it exits and `outboxd run` writes at intervals.
    pub file: Option<PathBuf>,
}

/// The log format of the `outboxd` program.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Each line consists of `key=value` pairs.
    #[default]
    Text,
    /// Each line is one JSON object.
    Json,
}

/// The configuration of `list`, `show`, `retry`, `skip` and `purge`, which need no broker.
// This struct must not gain a field, because released programs may list all of its fields.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Operator {
    pub database: Database,
    pub claim: Claim,
    pub routing: Routing,
    pub retention: Option<Duration>,
}

/// The valid parts of a configuration. An invalid part is `None`, so that `outboxd check` can still test the other
/// parts.
// This struct must not gain a field, because released programs may list all of its fields.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Parts {
    pub database: Option<Database>,
    /// The claim settings. If one of them is invalid, this field holds the defaults.
    pub claim: Option<Claim>,
    pub broker: Option<Broker>,
    pub routing: Option<Routing>,
    pub interval: Option<Duration>,
    pub retention: Option<Duration>,
    /// The outer option is `Some` if the relay listens for commits. The inner option is `listen_url`.
    pub listen: Option<Option<Secret>>,
    /// This is false if the table's name is only the default, and a file that could not be read may name another table.
    pub is_table_known: bool,
}

impl Config {
    /// Makes commits wake the relay. This sets [`listen`](Self::listen), and sets `min_age` to 0 because there is no
    /// stage 1 to wait for. The table needs the trigger that [`init_notify`](crate::outbox::init_notify) creates.
    #[must_use]
    pub fn listening(mut self) -> Self {
        self.listen = true;
        self.claim.min_age = Duration::ZERO;
        self
    }
}
