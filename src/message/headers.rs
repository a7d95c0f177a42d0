//! Checks that a message can carry an event's headers, and computes their encoded size. This file does no I/O.
//!
//! The broker closes the connection if a header name has 256 bytes (reply code 541), or if the headers are larger than
//! a frame (501).

use serde_json::{Map, Value};

use crate::event::{Headers, Outcome};

use super::secret::{SECRET, is_mark};
use super::{APP_ID, Message, POSSIBLE_DUPLICATE, SHORT_STRING_MAX, parse_exactly, properties};

/// The largest frame that we negotiate, in bytes; RabbitMQ's default.
pub(crate) const FRAME_MAX: u32 = 131_072;

/// The number of bytes that a frame needs for its type, channel, size and end marker.
const FRAME_OVERHEAD: usize = 8;

/// The maximum size of the headers' JSON text that a claim fetches, in bytes. A longer text cannot fit into a frame,
/// even if it consists only of escape sequences.
pub(crate) const HEADERS_TEXT_MAX: usize = 8 * FRAME_MAX as usize;

/// The maximum number of values in a message's headers, including nested values. The AMQP client's encoding time grows
/// quadratically with this number (measured: 0.1 s for 2,000, 6 s for 14,000). The part `headers_size` of
/// `sql/values.sql` keeps a claim of such events small.
pub(super) const VALUES_MAX: usize = 2_000;

/// `serde_json` parses objects and arrays that are nested at most this deep.
const DEPTH_MAX: usize = 127;

/// Parses the stored headers, and drops the mark of a secret event. The error says why no message can carry them.
pub(super) fn parse(stored: &Headers) -> Result<Map<String, Value>, String> {
    let json = match stored {
        Headers::None => return Ok(Map::new()),
        Headers::TooLarge(size) => {
            return Err(format!(
                "headers have {size} bytes as JSON text, at most {HEADERS_TEXT_MAX} can be sent"
            ));
        }
        Headers::Json(text) => parse_exactly(text)
            .map_err(|_| format!("headers are not readable as JSON of at most {DEPTH_MAX} levels"))?,
    };
    match json {
        Value::Object(mut headers) => {
            headers.retain(|name, _| !is_mark(name, SECRET));
            check(&headers).map(|()| headers)
        }
        Value::Null => Ok(Map::new()),
        _ => Err("headers are not a JSON object".into()),
    }
}

pub(super) fn check(headers: &Map<String, Value>) -> Result<(), String> {
    let count = count_table(headers)?;
    if count > VALUES_MAX {
        return Err(format!("headers hold {count} values, at most {VALUES_MAX} can be sent"));
    }

    // The broker treats `CC` and `BCC` as lists of further routing keys, and closes the channel if they hold anything
    // else.
    for name in ["CC", "BCC"] {
        let is_key = |key: &Value| key.as_str().is_some_and(|key| key.len() <= SHORT_STRING_MAX);
        let are_keys = |value: &Value| value.as_array().is_some_and(|keys| keys.iter().all(is_key));
        if headers.get(name).is_some_and(|value| !are_keys(value)) {
            return Err(format!("header {name} is not an array of routing keys"));
        }
    }
    properties::check(headers)
}

/// Counts a table's values, including nested values. Fails if a name is too long for AMQP.
fn count_table(table: &Map<String, Value>) -> Result<usize, String> {
    if table.keys().any(|name| name.len() > SHORT_STRING_MAX) {
        return Err(format!("a header's name is over {SHORT_STRING_MAX} bytes long"));
    }
    table.values().map(count_value).sum()
}

fn count_value(value: &Value) -> Result<usize, String> {
    let nested = match value {
        Value::Array(items) => items.iter().map(count_value).sum::<Result<usize, _>>()?,
        Value::Object(table) => count_table(table)?,
        _ => 0,
    };
    Ok(1 + nested)
}

/// Checks that the message's properties and headers fit one frame of `frame_max` bytes. AMQP cannot split them.
pub(crate) fn check_frame(message: &Message, frame_max: u32) -> Result<(), Outcome> {
    let size = content_header_size(message);
    let limit = (frame_max as usize).saturating_sub(FRAME_OVERHEAD);
    if size <= limit {
        return Ok(());
    }
    Err(Outcome::Invalid(format!("headers take {size} bytes, at most {limit} fit: frame_max is {frame_max}")))
}

/// Returns the encoded size of these headers in bytes, or an error if no message can carry them.
pub(crate) fn headers_size(json: String) -> Result<usize, String> {
    parse(&Headers::Json(json)).map(|headers| table_size(&headers))
}

/// Returns the size of the message's content header in bytes (AMQP 0-9-1, section 4.2.6.1).
fn content_header_size(message: &Message) -> usize {
    const FIXED: usize = 2 + 2 + 8 + 2; // These are the class, weight, body size and property flags.
    const TIMESTAMP_AND_DELIVERY_MODE: usize = 8 + 1;
    const EXPIRATION: usize = 1 + 12; // One byte holds the length, and ten years in milliseconds have 12 digits.

    let short_strings = [&message.content_type, &message.message_id, &message.event_type, APP_ID];
    let strings_size: usize = short_strings.iter().map(|text| 1 + text.len()).sum();
    // Reserve space for the possible-duplicate header, so that a message that fits now still fits when it is sent
    // again.
    let is_marked = message.headers.get(POSSIBLE_DUPLICATE).is_some_and(Value::is_boolean);
    let reserved = if is_marked { 0 } else { 1 + POSSIBLE_DUPLICATE.len() + value_size(&Value::Bool(true)) };
    FIXED + TIMESTAMP_AND_DELIVERY_MODE + EXPIRATION + strings_size + table_size(&message.headers) + reserved
}

fn table_size(table: &Map<String, Value>) -> usize {
    4 + table.iter().map(|(name, value)| 1 + name.len() + value_size(value)).sum::<usize>()
}

fn value_size(value: &Value) -> usize {
    1 + match value {
        Value::Null => 0,
        Value::Bool(_) => 1,
        Value::Number(_) => 8,
        Value::String(text) => 4 + text.len(),
        Value::Array(items) => 4 + items.iter().map(value_size).sum::<usize>(),
        Value::Object(inner) => table_size(inner),
    }
}
