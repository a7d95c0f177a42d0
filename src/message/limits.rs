//! Checks the limits on a message's names, body and expiration. This file does no I/O.
//!
//! The broker enforces its limits by closing the channel or the connection, which would affect other events too. On
//! RabbitMQ 3.10 a routing key of 256 bytes closes the connection with reply code 501, and a message id of 256 bytes
//! with 541.

use std::time::Duration;

use crate::event::{Event, Payload};
use crate::event::{Outcome, Reason};
use crate::route::Template;

/// The maximum length of an AMQP short string in bytes. The protocol stores the length in one byte.
pub(crate) const SHORT_STRING_MAX: usize = 255;

/// The maximum length of an exchange name in bytes. It is below AMQP's limit, because the broker's error texts quote
/// the name and are truncated at 255 bytes.
pub(crate) const EXCHANGE_MAX: usize = 200;

/// The longest expiration in milliseconds, ten years. RabbitMQ closes the channel for a longer one.
const EXPIRATION_MAX_MS: u64 = 10 * 365 * 24 * 60 * 60 * 1000;

/// Checks the lengths of the columns that are copied unchanged into the message.
pub(super) fn check_texts(event: &Event) -> Result<(), Outcome> {
    let check_length = |column: &str, text: &str, max: usize| {
        if text.len() > max {
            return Err(Outcome::Invalid(format!("{column} is over {max} bytes long")));
        }
        Ok(())
    };

    for (column, text) in [("event_id", &event.event_id), ("event_type", &event.event_type)] {
        if text.is_empty() {
            return Err(Outcome::Invalid(format!("{column} is empty")));
        }
        check_length(column, text, SHORT_STRING_MAX)?;
    }
    check_length("exchange", event.exchange.as_deref().unwrap_or_default(), EXCHANGE_MAX)?;
    check_length("routing_key", event.routing_key.as_deref().unwrap_or_default(), SHORT_STRING_MAX)
}

/// Returns the routing key that a route's template makes for the event.
pub(super) fn routing_key(event: &Event, template: &Template) -> Result<String, Outcome> {
    let rendered = template.fill(&event.event_type, event.ordering_key.as_deref(), Some(&event.event_id));
    let why = match rendered {
        Ok(key) if key.len() <= SHORT_STRING_MAX => return Ok(key),
        Ok(key) => format!(
            "the event gets a routing key of {} bytes from its route, but AMQP allows only \
             {SHORT_STRING_MAX}",
            key.len()
        ),
        Err(name) => format!("the event lacks a value: its route's routing key needs {{{name}}}"),
    };
    Err(Outcome::refused(Reason::Route, why))
}

pub(super) fn body(payload: Payload, payload_max: usize) -> Result<Vec<u8>, Outcome> {
    let length = match payload {
        Payload::Stored(bytes) if bytes.len() <= payload_max => return Ok(bytes),
        Payload::Stored(bytes) => bytes.len(),
        Payload::TooLarge(length) => length,
        Payload::Missing => return Err(Outcome::Invalid("payload is null".into())),
    };
    Err(Outcome::refused(
        Reason::TooLarge,
        format!("payload has {length} bytes, payload_max is {payload_max}"),
    ))
}

/// Converts the time until expiry into whole milliseconds. It rounds up, so that no message expires early. Returns
/// `None` beyond the broker's limit, where a deadline stands for "never", as the year 9999 does. The result is never 0,
/// because the broker would then drop the message unless a consumer is waiting.
pub(crate) fn expiration_ms(left: Duration) -> Option<u64> {
    let ms = u64::try_from(left.as_nanos().div_ceil(1_000_000)).ok()?;
    (ms <= EXPIRATION_MAX_MS).then_some(ms.max(1))
}
