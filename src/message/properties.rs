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

/// A property that an event sets.
pub(crate) enum Property<'a> {
    Priority(u8),
    CorrelationId(&'a str),
    ReplyTo(&'a str),
    ContentEncoding(&'a str),
    ContentType(&'a str),
}

impl Message {
    /// The properties that its reserved headers set. [`check`] has refused invalid ones.
    pub(crate) fn properties(&self) -> impl Iterator<Item = Property<'_>> {
        self.headers.iter().filter_map(|(name, value)| read(name, value).ok().flatten())
    }

    /// The headers that are sent as headers.
    pub(crate) fn plain_headers(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.headers.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()))
    }
}

/// Refuses a reserved header whose value cannot be sent. `sql/schema/0015_append.sql` has the same rules.
pub(super) fn check(headers: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in headers {
        read(name, value).map_err(|why| format!("header {name} {why}"))?;
    }
    Ok(())
}

/// None for an ordinary header, and for null.
fn read<'a>(name: &str, value: &'a Value) -> Result<Option<Property<'a>>, &'static str> {
    let text = value
        .as_str()
        .filter(|it| it.len() <= SHORT_STRING_MAX)
        .ok_or("is not a string of at most 255 bytes");
    Ok(Some(match name {
        _ if value.is_null() => return Ok(None),
        PRIORITY => {
            let number = value.as_f64().filter(|it| it.fract() == 0.0 && (0.0..=255.0).contains(it));
            Property::Priority(number.ok_or("is not a whole number from 0 to 255")? as u8)
        }
        CORRELATION_ID => Property::CorrelationId(text?),
        REPLY_TO if text == Ok(DIRECT_REPLY_TO) => {
            return Err("asks for direct reply-to, which does not work through a relay; name a queue");
        }
        REPLY_TO => Property::ReplyTo(text?),
        CONTENT_ENCODING => Property::ContentEncoding(text?),
        CONTENT_TYPE => Property::ContentType(text?),
        _ => return Ok(None),
    }))
}
