//! The reserved headers that set a message's properties. Pure.
//!
//! They stay among a [`Message`]'s headers until it is published, and count as headers towards the frame's size. A property
//! is always shorter than its header, so what fits also fits through an older relay, which sends them as headers.

use serde_json::{Map, Value};

use super::{Message, SHORT_STRING_MAX};

/// Sets `priority`.
pub const PRIORITY: &str = "x-outboxd-priority";
/// Sets `correlation_id`.
pub const CORRELATION_ID: &str = "x-outboxd-correlation-id";
/// Sets `reply_to`.
pub const REPLY_TO: &str = "x-outboxd-reply-to";
/// Sets `content_encoding`.
pub const CONTENT_ENCODING: &str = "x-outboxd-content-encoding";
/// Sets `content_type`, whatever the route says.
pub const CONTENT_TYPE: &str = "x-outboxd-content-type";

const RESERVED: [&str; 5] = [PRIORITY, CORRELATION_ID, REPLY_TO, CONTENT_ENCODING, CONTENT_TYPE];

/// RabbitMQ closes a channel that asks for replies here and does not consume them itself.
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

impl Message {
    /// The headers that are sent as headers.
    pub(crate) fn plain_headers(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.headers.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()))
    }
}

/// Refuses a reserved header whose value cannot be sent. `sql/schema/0015_append.sql` has the same rules.
pub(super) fn check(headers: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in headers.iter().filter(|(name, _)| RESERVED.contains(&name.as_str())) {
        let is_priority = |it: f64| it.fract() == 0.0 && (0.0..=255.0).contains(&it);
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
