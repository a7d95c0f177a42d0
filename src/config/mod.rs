//! The configuration, as plain values. Start with [`Config::new`], then set fields. These structs never gain
//! a field: newer options are set through [`Config::builder`].
//!
//! [`SETTINGS`] lists each field's default and limits.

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

pub use libpq::Fallback;
#[doc(hidden)]
pub use libpq::{is_ignored_variable, is_libpq_variable};
#[doc(hidden)]
pub use read::InEffect;
pub use read::{Builder, parse_toml};
pub(crate) use secret::Login;
pub use secret::Secret;
#[doc(hidden)]
pub use secret::file::read_text;
pub use settings::{
    Given, GivenRoute, Group, Origin, Problem, Problems, SETTINGS, Setting, Settings, Source,
};
#[doc(hidden)]
pub use settings::{ROUTE_KEYS, RouteKey, exposed_flags, origins, parse_duration};
pub use table_name::TableName;

/// The whole configuration. The constructors check it. A field that you set yourself is not checked: keep it within the
/// limits in [`SETTINGS`].
#[derive(Debug, Clone)]
pub struct Config {
    /// Where the events come from.
    pub database: Database,
    /// Which events are taken, and how many at once.
    pub claim: Claim,
    /// Where the messages go to, and how many at once.
    pub broker: Broker,
    /// Which destination an event has.
    pub routing: Routing,
    /// What a refusal leads to.
    pub retry: Retry,
    /// The poll interval.
    pub interval: Duration,
    /// The longest time from the first SIGTERM to the end.
    pub grace: Duration,
    /// Whether the relay listens for commits (LISTEN/NOTIFY) and looks at the table when it hears of one.
    /// See [`Config::listening`].
    pub listen: bool,
    /// Where it listens, if `database.url` leads through a transaction pooler.
    pub listen_url: Option<Secret>,
    /// The age at which `run` purges finished events. `None` keeps them. With zero, every relay and stage 1 delete a
    /// confirmed event instead of marking it.
    pub retention: Option<Duration>,
    /// For the binary; the library ignores it.
    pub metrics: Metrics,
}

/// How to reach the outbox.
#[derive(Debug, Clone)]
pub struct Database {
    /// Its address and login; may be empty if the fallbacks name the host.
    pub url: Secret,
    /// The `PG*` variables, for the parts that the URL leaves out.
    pub fallbacks: Vec<Fallback>,
    /// The outbox.
    pub table: TableName,
    /// The longest time until a session is usable.
    pub open_timeout: Duration,
    /// The server ends a claim whose relay does nothing for this long.
    pub claim_max_idle: Duration,
    /// The zone of `timestamp` columns, as PostgreSQL names it. `None` is the session's zone.
    pub time_zone: Option<String>,
}

/// Which events a claim takes, and its bounds.
#[derive(Debug, Clone)]
pub struct Claim {
    /// Most events in one claim. Claims grow up to it by themselves.
    pub batch_rows: usize,
    /// Most bytes of payload in one claim; a larger event goes alone.
    pub batch_bytes: usize,
    /// A WAITING event is due at this age.
    pub min_age: Duration,
    /// A WAITING event older than this expires; the age of a scheduled one counts from its due time. It must be more than
    /// `min_age`.
    pub max_age: Option<Duration>,
    /// A copy of [`Retry::max_failures`]. Set that one: this one counts only while that one is at its default.
    pub max_failures: u32,
    /// A copy of [`Routing::payload_max`]. Set that one: this one counts only while that one is at its default.
    pub payload_max: usize,
    /// Whether a DEAD event holds back the later ones of its key.
    pub on_dead: OnDead,
}

/// What a DEAD event means for the later events of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnDead {
    /// They wait until a person has decided about it.
    #[default]
    Block,
    /// They go on without it.
    Skip,
}

/// How to reach the broker, and how much to send at once.
#[derive(Debug, Clone)]
pub struct Broker {
    /// Its address and login.
    pub url: Secret,
    /// The longest time until a session is usable.
    pub open_timeout: Duration,
    /// The longest wait for the next confirm.
    pub publish_timeout: Duration,
    /// Threads that publish, each with a channel of its own.
    pub workers: usize,
    /// Most unconfirmed messages per channel.
    pub window: usize,
    /// Most unconfirmed bytes per channel; a larger message goes alone.
    pub window_bytes: usize,
}

/// Where events go.
#[derive(Debug, Clone)]
pub struct Routing {
    /// The first whose pattern matches decides.
    pub routes: Vec<Route>,
    /// For events that no route names.
    pub fallback: Destination,
    /// Largest payload that is sent, in bytes.
    pub payload_max: usize,
}

/// What a refusal leads to.
#[derive(Debug, Clone)]
pub struct Retry {
    /// Refusals until an event is DEAD.
    pub max_failures: u32,
    /// The wait after the first refusal; it doubles with each further one.
    pub backoff_base: Duration,
    /// The longest such wait. It must be at least `backoff_base`.
    pub backoff_max: Duration,
}

/// Where the binary shows its metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Where `run` answers HTTP.
    pub addr: Option<SocketAddr>,
    /// The file that `once` writes at its end, and `run` at intervals.
    pub file: Option<PathBuf>,
}

/// The format of the binary's log.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// `key=value` pairs.
    #[default]
    Text,
    /// An object per line.
    Json,
}

/// The configuration of `list`, `show`, `retry`, `skip` and `purge`, which need no broker.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Operator {
    pub database: Database,
    pub claim: Claim,
    pub routing: Routing,
    pub retention: Option<Duration>,
}

/// The valid parts of a configuration, so that `check` can go on when others are invalid.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Parts {
    pub database: Option<Database>,
    /// The defaults, if a given value is invalid.
    pub claim: Option<Claim>,
    pub broker: Option<Broker>,
    pub routing: Option<Routing>,
    pub interval: Option<Duration>,
    pub retention: Option<Duration>,
    /// `Some` if the relay listens; inside is `listen_url`.
    pub listen: Option<Option<Secret>>,
    /// False if the table's name is only the default, and a source that could not be read may name another.
    pub is_table_known: bool,
}

impl Config {
    /// Has commits wake the relay: sets [`listen`](Self::listen), and `min_age` to 0, because there is no stage 1 to wait
    /// for. The table needs the trigger of [`init_notify`](crate::outbox::init_notify).
    #[must_use]
    pub fn listening(mut self) -> Self {
        self.listen = true;
        self.claim.min_age = Duration::ZERO;
        self
    }
}
