//! The table of settings. Each is one row, from which its flag, variable, key in the file, help and checks follow:
//!
//! ```text
//! name = "default", "help",
//!     form and limits => where the value goes in `Values`;
//! ```
//!
//! # Adding a setting
//! 1. Add its row here. The forms are in `form.rs`.
//! 2. Give it a field in `Values` (`read.rs`) and hand that out in `mod.rs`; `log_format` is the example. Hosts write
//!    `Config` and its parts out in full, so those never gain a field. If the relay needs the value, give `Relay` a method
//!    that sets it, as `observed_by` does, and call that in `cli/`.
//! 3. Add it to the table in `docs/configuration.md`, which `tests/tidy.rs` compares with this one.
//!
//! `run`, `once` and `check` get its flag by themselves. The other commands list their flags by name.

use super::form::*;
use super::read::{Reader, Values};
use super::setting::{Group, RouteKey, Setting, settings};
use crate::route::CONTENT_TYPE;

settings! {
    Servers {
        database_url, "PostgreSQL, where the outbox is",
            DATABASE_URL => database.url;
        amqp_url, "RabbitMQ, where the messages go",
            AMQP_URL => broker.url;
        table = "event_outbox", "the outbox, as [schema.]table",
            TABLE => database.table, table;
        time_zone = "none", "zone of timestamps without time zone",
            TIME_ZONE => database.time_zone;
        open_timeout = "10s", "timeout for connecting and logging in",
            duration!("1s" to "5m", like "10s") => database.open_timeout, broker.open_timeout;
        database_password_command = "none", "prints the password for each database session",
            COMMAND => database_password.command;
        database_password_lifetime = "none", "its validity; reused for half of that",
            duration!(none or "1s" to "30d", like "15m") => database_password.lifetime;
        amqp_password_command = "none", "prints the password for each broker connection",
            COMMAND => amqp_password.command;
        amqp_password_lifetime = "none", "its validity; the relay reconnects in time",
            duration!(none or "1s" to "30d", like "1h") => amqp_password.lifetime;
    }
    Pace {
        interval = "30s", "poll interval",
            duration!("10ms" to "24h", like "30s, 500ms or 3m") => interval;
        min_age = "30s", "age at which a WAITING event is due",
            duration!("0s" to "30d", like "30s") => claim.min_age;
        max_age = "none", "age at which a WAITING event expires",
            duration!(none or "1s" to "3650d", like "3m or 1d") => claim.max_age;
        grace = "10s", "shutdown timeout after SIGTERM",
            duration!("1s" to "10m", like "10s") => grace;
        listen = "off", "a commit wakes the relay; min_age is 0s then",
            SWITCH => listen;
        listen_url = "none", "URL for LISTEN, if not database_url",
            LISTEN_URL => listen_url;
        listen_password_command = "none", "prints the password for listen_url",
            COMMAND => listen_password.command;
    }
    Claim {
        batch_rows = "2000", "max. events per claim (one locked batch)",
            count!(usize, "1" to "10000") => claim.batch_rows;
        batch_bytes = "8MiB", "max. payload bytes per claim",
            size!("1KiB" to "256MiB", like "8MiB") => claim.batch_bytes;
        claim_max_idle = "60s", "idle-in-transaction timeout of a claim",
            duration!("5s" to "1h", like "60s") => database.claim_max_idle;
    }
    Publish {
        workers = "2", "publishing threads, a channel each",
            count!(usize, "1" to "32") => broker.workers;
        window = "256", "max. unconfirmed messages per channel",
            count!(usize, "1" to "10000") => broker.window;
        window_bytes = "4MiB", "max. unconfirmed bytes per channel",
            size!("1KiB" to "64MiB", like "4MiB") => broker.window_bytes;
        publish_timeout = "15s", "timeout for a publisher confirm",
            duration!("1s" to "10m", like "15s") => broker.publish_timeout;
        payload_max = "16MiB", "largest payload that is sent",
            size!("1KiB" to "512MiB", like "16MiB") => routing.payload_max, claim.payload_max;
        exchange = "", "exchange for events that match no route",
            EXCHANGE => routing.fallback.exchange;
        routing_key = "{event_type}", "their routing key",
            ROUTING_KEY => routing.fallback.routing_key;
    }
    Failures {
        max_failures = "3", "failed attempts until an event is DEAD",
            count!(u32, "1" to "1000") => retry.max_failures, claim.max_failures;
        on_dead = "block", "what a DEAD event does to its ordering key",
            ON_DEAD => claim.on_dead;
        backoff_base = "30s", "first retry delay, at most; doubles",
            duration!("1ms" to "24h", like "30s") => retry.backoff_base;
        backoff_max = "10m", "maximum retry delay",
            duration!("1ms" to "24h", like "10m") => retry.backoff_max;
        retention = "none", "age at which finished events are purged",
            duration!(none or "1s" to "3650d", like "30d") => retention;
    }
    Log {
        log_format = "text", "log format",
            LOG_FORMAT => log_format;
    }
    Watching {
        metrics_addr = "none", "metrics, health and a status page",
            SOCKET => metrics.addr;
        metrics_file = "none", "metrics for the textfile collector",
            FILE => metrics.file;
    }
}

/// Every key of a `[[route]]`, in the order of the manual.
pub const ROUTE_KEYS: &[RouteKey] = &[
    RouteKey { name: "event_type", default: None, form: PATTERN.expected },
    RouteKey { name: "exchange", default: None, form: EXCHANGE.expected },
    RouteKey { name: "routing_key", default: Some("{event_type}"), form: ROUTING_KEY.expected },
    RouteKey { name: "content_type", default: Some(CONTENT_TYPE), form: MEDIA_TYPE.expected },
    RouteKey { name: "unroutable", default: Some("fail"), form: UNROUTABLE.expected },
];

impl Setting {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }
}

impl RouteKey {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        ROUTE_KEYS.iter().find(|key| key.name == name)
    }
}
