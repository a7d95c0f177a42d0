//! The table of all settings. Each setting is one row, from which its flag, variable, key in the file, help text and
//! validation are derived:
//!
//! ```text
//! name: Type = "default", "help",
//!     form and limits;
//! ```
//! A row that ends with `=> place` also stores its value in that nested field of [`Settings`]. A row without a type has
//! no field of its own.
//!
//! # Adding a setting
//! 1. Add its row here. The forms are in `form.rs`.
//! 2. Use the new field of [`Settings`]. The relay, the outbox and the publisher hold the settings as `config`.
//! 3. Add it to the table in `docs/reference.md`, which `tests/tidy.rs` compares with this one.
//!
//! `run`, `once` and `check` get the new flag automatically. The other commands list their flags by name.

use core::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::form::*;
use super::lists::{ALERTS, QUEUES};
use super::setting::{Defaults, Group, Lookup, RouteKey, Setting, settings};
use crate::config::url::is_file_content;
use crate::config::{Database, LogFormat, OnDead, Secret, TableName};
use crate::route::{Route, RouteTable};

settings! {
    // These fields of `Settings` have no row of their own. Each is listed with its initial value.
    [
        database: Database = Database {
            url: Secret::default(),
            fallbacks: Vec::new(),
            table: TableName { schema: None, name: String::new() },
            open_timeout: Duration::ZERO,
            claim_max_idle: Duration::ZERO,
            time_zone: None,
        },
        routing: RouteTable = RouteTable { routes: Vec::new(), fallback: Route::default(), payload_max: 0 },
        sources: Vec<super::Source> = Vec::new(),
        queues: Vec<crate::config::queue::Queue> = Vec::new(),
        // The binary sets this from `INBOX_URL`. An error concerns only the consumers that would use this inbox.
        default_inbox: Option<crate::error::Result<Database>> = None,
        // A window that the user has set is a fixed limit; the default window may grow.
        is_window_given: bool = false,
    ]
    Servers {
        database_url, "URL of the PostgreSQL database with the outbox table",
            DATABASE_URL => database.url;
        amqp_url: Secret, "URL of the RabbitMQ broker to publish to",
            AMQP_URL;
        table = "event_outbox", "the outbox table, as [schema.]table",
            TABLE => database.table;
        time_zone = "none", "time zone for reading zoneless timestamps",
            TIME_ZONE => database.time_zone;
        open_timeout: Duration = "10s", "timeout for connecting and logging in",
            duration!("1s" to "5m", like "10s") => database.open_timeout;
        database_password_command: Option<Secret> = "none", "shell command that prints the database password",
            COMMAND;
        database_password_lifetime: Option<Duration> = "none", "how long the database's password is valid",
            duration!(none or "1s" to "30d", like "15m");
        amqp_password_command: Option<Secret> = "none", "shell command that prints the broker password",
            COMMAND;
        amqp_password_lifetime: Option<Duration> = "none", "how long the broker's password is valid",
            duration!(none or "1s" to "30d", like "1h");
    }
    Pace {
        interval: Duration = "30s", "time between polls of the outbox table",
            duration!("10ms" to "24h", like "30s, 500ms or 3m");
        min_age: Duration = "30s", "age at which a WAITING event is due",
            duration!("0s" to "30d", like "30s");
        max_age: Option<Duration> = "none", "age at which a WAITING event expires",
            duration!(none or "1s" to "3650d", like "3m or 1d");
        grace: Duration = "10s", "shutdown timeout after SIGTERM",
            duration!("1s" to "10m", like "10s");
        listen: bool = "off", "wake on each commit; min_age then defaults to 0s",
            SWITCH;
        listen_url: Option<Secret> = "none", "URL for LISTEN, if not database_url",
            LISTEN_URL;
        listen_password_command: Option<Secret> = "none", "shell command that prints listen_url's password",
            COMMAND;
    }
    Claim {
        batch_rows: usize = "2000", "max. events per claim (one locked batch)",
            count!(usize, "1" to "10000");
        batch_bytes: usize = "8MiB", "max. payload and header bytes per claim",
            size!("1KiB" to "256MiB", like "8MiB");
        claim_max_idle = "60s", "idle-in-transaction timeout of a claim",
            duration!("5s" to "1h", like "60s") => database.claim_max_idle;
    }
    Publish {
        workers: usize = "2", "publishing threads, each with one channel",
            count!(usize, "1" to "32");
        window: usize = "256", "messages in flight per channel; grows if unset",
            count!(usize, "1" to "10000");
        window_bytes: usize = "4MiB", "max. unconfirmed bytes per channel",
            size!("1KiB" to "64MiB", like "4MiB");
        publish_timeout: Duration = "15s", "timeout for a publisher confirm",
            duration!("1s" to "10m", like "15s");
        payload_max: usize = "16MiB", "largest payload that is sent",
            size!("1KiB" to "512MiB", like "16MiB") => routing.payload_max;
        exchange = "", "exchange for events that match no route",
            EXCHANGE => routing.fallback.exchange;
        routing_key = "{event_type}", "routing key if no route matches",
            ROUTING_KEY => routing.fallback.routing_key;
    }
    Failures {
        max_failures: u32 = "3", "failed attempts until an event is DEAD",
            count!(u32, "1" to "1000");
        on_dead: OnDead = "block", "DEAD holds up its key (block) or not (skip)",
            ON_DEAD;
        backoff_base: Duration = "30s", "max. delay of first retry; then doubles",
            duration!("1ms" to "24h", like "30s");
        backoff_max: Duration = "10m", "max. delay before any retry",
            duration!("1ms" to "24h", like "10m");
        retention: Option<Duration> = "none", "age at which finished events are purged",
            RETENTION;
    }
    Log {
        log_format: LogFormat = "text", "log format: text or json",
            LOG_FORMAT;
    }
    Watching {
        metrics_addr: Option<SocketAddr> = "none", "address for metrics and the status page",
            SOCKET;
        metrics_file: Option<PathBuf> = "none", "metrics file for the textfile collector",
            FILE;
        alert_queues: Vec<String> = "none", "further queues for alerts to watch",
            QUEUES;
        alert_queue_max: Option<u32> = "none", "max. ready messages in a watched queue",
            count!(none or "0" to "1000000000");
        alert_ignore: Vec<String> = "none", "alerts that are switched off",
            ALERTS;
    }
}

/// The names of the settings that make up each part of the configuration. A command reports only the problems of the
/// parts that it uses; a relay uses all parts.
pub(crate) mod part {
    pub(crate) const DATABASE: &[&str] = &[
        "database_url",
        "database_password_command",
        "database_password_lifetime",
        "table",
        "time_zone",
        "open_timeout",
        "claim_max_idle",
    ];
    pub(crate) const PRINTED_SQL: &[&str] = &["table", "time_zone"];
    pub(crate) const CLAIM: &[&str] =
        &["min_age", "max_age", "batch_rows", "batch_bytes", "payload_max", "max_failures", "on_dead"];
    pub(crate) const BROKER: &[&str] = &[
        "amqp_url",
        "amqp_password_command",
        "amqp_password_lifetime",
        "open_timeout",
        "workers",
        "window",
        "window_bytes",
        "publish_timeout",
    ];
    pub(crate) const ROUTING: &[&str] = &["route", "payload_max", "exchange", "routing_key"];
    pub(crate) const LISTEN: &[&str] = &["listen_url", "listen_password_command"];
}

/// Describes every key of a `[[route]]` in the configuration file, with its default and its accepted values.
///
/// `docs/routes.md` explains the keys.
pub const ROUTE_KEYS: &[RouteKey] = &[
    RouteKey { name: "event_type", default: None, form: PATTERN.expected },
    RouteKey { name: "exchange", default: None, form: EXCHANGE.expected },
    RouteKey { name: "routing_key", default: Some("{event_type}"), form: ROUTING_KEY.expected },
    RouteKey { name: "content_type", default: Some("auto"), form: MEDIA_TYPE.expected },
    RouteKey { name: "unroutable", default: Some("fail"), form: UNROUTABLE.expected },
    RouteKey { name: "headers", default: Some("{}"), form: HEADERS.expected },
    RouteKey { name: "body", default: Some("none"), form: BODY.expected },
    RouteKey { name: "declare", default: Some("none"), form: DECLARE.expected },
];

impl Settings {
    /// Returns whether a confirmed event is deleted in the transaction that would otherwise mark it PUBLISHED.
    pub(crate) fn deletes_confirmed(&self) -> bool {
        self.retention.is_some_and(|retention| retention.is_zero())
    }

    /// Returns whether `alert_ignore` has switched off the alert with this `item`.
    pub(crate) fn ignores_alert(&self, item: &str) -> bool {
        self.alert_ignore.iter().any(|ignored| ignored == item)
    }
}

impl Setting {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// Returns whether a message must leave out this value: the setting is secret, or has a file's content for its
    /// path.
    pub(crate) fn hides(&self, value: &str) -> bool {
        self.secret || (self.placeholder == FILE.placeholder && is_file_content(value))
    }
}

impl RouteKey {
    pub(crate) fn is_json(&self) -> bool {
        matches!(self.name, "headers" | "body")
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        ROUTE_KEYS.iter().find(|key| key.name == name)
    }
}
