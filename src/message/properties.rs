//! Defines a message's AMQP properties, and the reserved headers that set some of them. This file does no I/O.
//!
//! The reserved headers stay among a [`Message`]'s headers until it is published, and count as headers towards the
//! frame's size. A property is always shorter than its header, so this count is safe.
//!
//! A reserved name must match exactly, in lower case. Any other name, such as `priority`, is an ordinary header. A
//! reserved header whose value is null sets no property.

use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::secret::is_misspelt_secret;
use super::{APP_ID, Message, POSSIBLE_DUPLICATE, SECRET, SHORT_STRING_MAX};
use crate::error::finding::Finding;
use crate::route;

/// The header that sets the property `priority`.
pub(crate) const PRIORITY: &str = "x-outboxd-priority";
/// The header that sets the property `correlation_id`.
pub(crate) const CORRELATION_ID: &str = "x-outboxd-correlation-id";
/// The header that sets the property `reply_to`.
pub(crate) const REPLY_TO: &str = "x-outboxd-reply-to";
/// The header that sets the property `content_encoding`.
pub(crate) const CONTENT_ENCODING: &str = "x-outboxd-content-encoding";
/// The header that sets the property `content_type`. It overrides the route's content type.
pub(crate) const CONTENT_TYPE: &str = "x-outboxd-content-type";

const RESERVED: [&str; 5] = [PRIORITY, CORRELATION_ID, REPLY_TO, CONTENT_ENCODING, CONTENT_TYPE];

/// The headers in which a replay names the exchange and the routing key that the event first had.
pub(crate) const ORIGIN: [&str; 2] = ["x-outboxd-original-exchange", "x-outboxd-original-routing-key"];

/// A header whose name begins like this, in any letter case and with `_` for `-`, was probably meant for outboxd.
const PREFIX: &str = "x-outboxd";

/// The pseudo-queue for direct reply-to. RabbitMQ closes a channel that names it in `reply_to` without consuming from
/// it.
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// AMQP's delivery mode for a persistent message, which a durable queue writes to disk before the broker confirms it.
const PERSISTENT: u8 = 2;

/// The AMQP properties of a message, apart from its headers. A property that is `None` is not sent.
pub(crate) struct Properties<'a> {
    pub(crate) content_type: Option<&'a str>,
    pub(crate) content_encoding: Option<&'a str>,
    pub(crate) delivery_mode: u8,
    pub(crate) priority: Option<u8>,
    pub(crate) correlation_id: Option<&'a str>,
    pub(crate) reply_to: Option<&'a str>,
    /// The message's time to live in milliseconds, which AMQP carries as text.
    pub(crate) expiration: Option<String>,
    pub(crate) message_id: &'a str,
    /// The event's creation time, in seconds since 1970.
    pub(crate) timestamp: Option<u64>,
    pub(crate) r#type: &'a str,
    pub(crate) app_id: &'a str,
}

impl Message {
    /// Returns the properties that the message is sent with. The publisher and the dry run both read them here, so that
    /// a dry run shows what a real run sends.
    pub(crate) fn properties(&self) -> Properties<'_> {
        let text = |name| self.headers.get(name)?.as_str().filter(|text| text.len() <= SHORT_STRING_MAX);
        let of_route = Some(self.content_type.as_str()).filter(|name| !name.is_empty());
        Properties {
            content_type: text(CONTENT_TYPE).or(of_route),
            content_encoding: text(CONTENT_ENCODING),
            delivery_mode: PERSISTENT,
            priority: self.headers.get(PRIORITY).and_then(Value::as_f64).map(|priority| priority as u8),
            correlation_id: text(CORRELATION_ID),
            reply_to: text(REPLY_TO),
            expiration: self.expiration_ms.map(|ms| ms.to_string()),
            message_id: &self.message_id,
            timestamp: self.timestamp,
            r#type: &self.event_type,
            app_id: APP_ID,
        }
    }

    /// Returns whether a reserved header gives the body's content type or its encoding. An encoded body does not show
    /// what it holds.
    pub(super) fn describes_its_body(&self) -> bool {
        let is_set = |name| self.headers.get(name).is_some_and(Value::is_string);
        is_set(CONTENT_TYPE) || is_set(CONTENT_ENCODING)
    }

    /// Returns the headers without the reserved ones, which are sent as properties.
    pub(crate) fn plain_headers(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.headers.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()))
    }

    /// Returns a warning if a header looks like a reserved one, but is not.
    pub(crate) fn misspelt_header(&self) -> Option<Finding> {
        let is_misspelt = |name: &&String| {
            let is_known =
                RESERVED.iter().chain(&ORIGIN).chain(&[POSSIBLE_DUPLICATE]).any(|known| known == name);
            let has_prefix = |start: &str| start.replace('_', "-").eq_ignore_ascii_case(PREFIX);
            name.get(..PREFIX.len()).is_some_and(has_prefix) && !is_known || is_misspelt_secret(name)
        };

        let name = self.headers.keys().find(is_misspelt)?;
        Some(Finding::warning(
            "events",
            format!(
                "event {} has the header {name:?}, which sets no property and is sent as it is",
                self.message_id
            ),
            format!("the reserved headers are {}, {SECRET}", RESERVED.join(", ")),
        ))
    }
}

/// Returns the content type for a body whose type nobody has set. The check builds no JSON value (measured: 0.1 µs for
/// 100 bytes of JSON, 74 µs for 100 kB, 12 ms for 16 MB).
pub(super) fn content_type_of(body: &[u8]) -> &'static str {
    // A short Protobuf message is often valid UTF-8, but its tags and lengths are control characters. The beginning of
    // a body shows those, and this test is too slow for all of a large one.
    let is_binary = |byte: u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    match std::str::from_utf8(body) {
        Ok(text) if serde_json::from_str::<IgnoredAny>(text).is_ok() => route::CONTENT_TYPE,
        Ok(text) if !text.bytes().take(1024).any(is_binary) => "text/plain",
        _ => "application/octet-stream",
    }
}

/// Rejects a payload such as `\x7b7d`, which is what PostgreSQL makes of bytes that are written into a text column. A
/// content type of text says that the text is meant. `sql/schema/0025_append.sql` has the same rule.
pub(crate) fn reject_cast_bytes(payload: &[u8], content_type: Option<&str>) -> Result<(), String> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_cast = payload.strip_prefix(br"\x").is_some_and(|digits| digits.iter().all(is_digit));
    let is_text =
        |name: &str| name.split_once('/').is_some_and(|(kind, _)| kind.eq_ignore_ascii_case("text"));
    let is_meant = content_type.is_some_and(|name| is_text(name) && !is_json(name));
    if is_cast && !is_meant {
        return Err("the payload is bytes that were cast to hexadecimal text; write a string, use a bytea column, or \
            for such a text set the content type text/plain"
            .into());
    }
    Ok(())
}

/// Returns true for `application/json`, `application/cloudevents+json; charset=utf-8` and the like.
pub(crate) fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    essence.rsplit(['/', '+']).next().is_some_and(|suffix| suffix.eq_ignore_ascii_case("json"))
}

/// Rejects a reserved header whose value cannot be sent. `sql/schema/0025_append.sql` has the same rules.
pub(super) fn check(headers: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in headers.iter().filter(|(name, _)| RESERVED.contains(&name.as_str())) {
        let is_priority = |number: f64| number.fract() == 0.0 && (0.0..=255.0).contains(&number);
        let why = match (name.as_str(), value.as_str()) {
            _ if value.is_null() => continue,
            (PRIORITY, _) if value.as_f64().is_some_and(is_priority) => continue,
            (PRIORITY, _) => "is not a whole number from 0 to 255",
            (REPLY_TO, Some(DIRECT_REPLY_TO)) => {
                "asks for direct reply-to, which does not work through a relay; name a queue"
            }
            (_, Some(text)) if text.len() <= SHORT_STRING_MAX => continue,
            _ => "is not a string of at most 255 bytes",
        };
        return Err(format!("header {name} {why}"));
    }
    Ok(())
}
