//! Validates and fills in a route's `headers` and `body`, which give a message the format that its consumer's framework
//! expects. This file does no I/O.
//!
//! No event can change the structure of a body: `{payload}` stands for exactly one JSON value, and the other
//! placeholders stand within strings and are escaped.
//!
//! A route's headers keep their TOML types, and placeholders are filled in within all their strings. A reserved header
//! sets its message property here too. The limits on headers apply to the route's and the row's headers together.
//!
//! The headers and the body also apply to a row that names its own exchange or routing key. Stage 1 and a replay send
//! the same message as the relay, if they have the same routes.

use std::borrow::Cow;

use chrono::{DateTime, SecondsFormat};
use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use ulid::Ulid;

use crate::event::Headers;
use crate::event::Row;
use crate::event::{Outcome, Reason};
use crate::route::placeholders::{expand, sample};

use super::secret::{SECRET, has_mark};
use super::{FRAME_MAX, Message, SHORT_STRING_MAX, check_frame, headers};

const PLACEHOLDERS: [&str; 5] = ["event_id", "event_uuid", "event_type", "ordering_key", "created_at"];
const PAYLOAD: &str = "payload";

/// Parses and validates a route's `headers` from JSON text.
pub(crate) fn parse_headers(json: &str) -> Result<Map<String, Value>, String> {
    let stored = Headers::Json(json.into());
    if has_mark(&stored, SECRET) {
        return Err(format!(
            "a route cannot make events secret: the writer must give each event the header {SECRET}"
        ));
    }
    let headers = headers::parse(&stored)?;
    map_strings(&headers.clone().into(), &|text| sample(text, &PLACEHOLDERS, |_| ""))?;
    let message = Message { headers, ..Message::test_message() };
    check_frame(&message, FRAME_MAX).map_err(Outcome::into_text)?;
    Ok(message.headers)
}

/// Checks that a route's `body` is valid JSON once its placeholders are filled in.
pub(crate) fn parse_body(text: &str) -> Result<String, String> {
    let known = [&PLACEHOLDERS[..], &[PAYLOAD]].concat();
    // The sample for `{payload}` is valid JSON only in place of a value, and the sample for the other placeholders only
    // within a string. A misplaced placeholder therefore makes the JSON invalid.
    let rendered = sample(text, &known, |name| if name == PAYLOAD { r#"["x"]"# } else { "x" })?;
    if !is_json(&rendered) {
        return Err("the template is not JSON, given that {payload} stands without quotes, and other \
            placeholders within quotes"
            .into());
    }
    Ok(text.into())
}

/// Adds the route's headers to the row's own headers. If both set a header, the row's value is kept.
pub(super) fn add_headers(
    own: &mut Map<String, Value>,
    route: &Map<String, Value>,
    event: &Row,
) -> Result<(), Outcome> {
    let fill = |text: &str| Ok(expand(text, |name| value(name, event))?.concat());
    for (name, template) in route {
        if !own.contains_key(name) {
            own.insert(name.clone(), map_strings(template, &fill)?);
        }
    }
    headers::check(own).map_err(|why| refused(format!("with its route's headers, {why}")))
}

/// Fills in a route's `body` template for this event. Fails if the result has more than `max` bytes.
pub(super) fn body(template: &str, event: &Row, payload: &[u8], max: usize) -> Result<Vec<u8>, Outcome> {
    let parts = expand(template, |name| {
        if name == PAYLOAD {
            let json = std::str::from_utf8(payload).ok().filter(|text| is_json(text)).map(Cow::from);
            return json.ok_or_else(|| {
                refused("the event's payload is not valid JSON, but its route's body template needs JSON")
            });
        }
        let quoted = Value::from(value(name, event)?).to_string();
        let escaped = quoted.get(1..quoted.len() - 1).unwrap_or_default();
        Ok(escaped.to_owned().into())
    })?;

    let length: usize = parts.iter().map(|part| part.len()).sum();
    if length > max {
        let why =
            format!("the event has {length} bytes with its route's body template, payload_max is {max}");
        return Err(Outcome::refused(Reason::TooLarge, why));
    }
    Ok(parts.concat().into_bytes())
}

/// Returns the event's value for one of the [`PLACEHOLDERS`].
fn value<'a>(name: &str, event: &'a Row) -> Result<Cow<'a, str>, Outcome> {
    let value = match name {
        "event_id" => Ok(event.event_id.as_str().into()),
        "event_uuid" => uuid(&event.event_id).ok_or("the event id is neither a ULID nor a UUID"),
        "event_type" => Ok(event.event_type.as_str().into()),
        "ordering_key" => match event.ordering_key.as_deref() {
            // The claim truncates a longer key, so the full value is not available here.
            Some(key) if key.len() > SHORT_STRING_MAX => Err("the key has over 255 bytes"),
            key => key.map(Cow::from).ok_or("the event has none"),
        },
        _ => event
            .created_at_us
            .and_then(DateTime::from_timestamp_micros)
            .map(|time| time.to_rfc3339_opts(SecondsFormat::Millis, true).into())
            .ok_or("the event has none"),
    };
    value.map_err(|why| refused(format!("its route needs {{{name}}} and {why}")))
}

fn uuid(id: &str) -> Option<Cow<'_, str>> {
    if id.chars().all(|c| c == '-' || c.is_ascii_hexdigit()) && id.replace('-', "").len() == 32 {
        return Some(id.into());
    }
    // A text of 26 characters that begins with `8` or a later character needs more than 128 bits, and so is not a ULID.
    if id >= "8" {
        return None;
    }

    let ulid = Ulid::from_string(id).ok()?;
    let mut text = format!("{:032x}", u128::from(ulid));
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    Some(text.into())
}

fn map_strings<E>(value: &Value, map: &impl Fn(&str) -> Result<String, E>) -> Result<Value, E> {
    match value {
        Value::String(text) => map(text).map(Value::from),
        Value::Array(items) => items.iter().map(|item| map_strings(item, map)).collect(),
        Value::Object(table) => {
            table.iter().map(|(name, value)| Ok((name, map_strings(value, map)?))).collect()
        }
        other => Ok(other.clone()),
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn refused(why: impl Into<String>) -> Outcome {
    Outcome::refused(Reason::Route, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_rejected_if_an_event_could_change_its_json_structure() {
        for bad in
            [r#""{payload}""#, "[{event_type}]", "{{payload}: 1}", r#""\{event_id}""#, "[1{payload}]", ""]
        {
            assert!(parse_body(bad).unwrap_err().contains("not JSON"), "{bad}");
        }
        for good in
            ["{payload}", "[[{payload}], {}, {}]", r#"{"{event_type}":{"a":{payload}}}"#, r#""{0} {a b}""#]
        {
            assert_eq!(parse_body(good).as_deref(), Ok(good));
        }
    }

    #[test]
    fn a_mistyped_placeholder_in_a_nested_header_is_rejected() {
        for bad in ["{eventId}", "{event-id}", "{ event_id }", "{event_id", "{payload}", "{payload.id}"] {
            assert!(parse_headers(&format!(r#"{{"a": [{{"b": "{bad}"}}]}}"#)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_route_cannot_have_the_mark_of_a_secret_event() {
        assert!(parse_headers(r#"{"X-Outboxd-Secret": true}"#).unwrap_err().contains("the writer must"));
    }

    #[test]
    fn only_an_event_id_that_is_a_ulid_or_a_uuid_converts_to_a_uuid() {
        let upper = "01563E3A-B5D3-D676-4C61-EFB99302BD5B";
        assert_eq!(uuid("01ARZ3NDEKTSV4RRFFQ69G5FAV").unwrap(), upper.to_lowercase());
        assert_eq!(uuid(upper).unwrap(), upper);
        assert_eq!(["17", "81ARZ3NDEKTSV4RRFFQ69G5FAV", &"é".repeat(13)].map(uuid), [None, None, None]);
    }
}
