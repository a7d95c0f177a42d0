//! Proposes `event_type` and `payload`. This file does no I/O.
//!
//! The sampled values decide whether a key is filled in or left to the user. Those values may be confidential, so the
//! proposal never quotes them.

use super::column::{JSON, SourceColumn, WORDS};
use super::line::{Line, SourceKey};
use super::roles::{EVENT_TYPE, PAYLOAD, PAYLOAD_KINDS, Roles};
use crate::message::SHORT_STRING_MAX;

/// A Base64 text begins with one of these prefixes if it holds a JSON object, a serialized Java object, or gzip.
const BASE64_STARTS: [&str; 3] = ["eyJ", "rO0AB", "H4sI"];

// A JSON document with these keys is probably an envelope around the message.
const BODY_KEYS: &str = "payload Payload body Body";
const TYPE_KEYS: &str = "type Type eventType event_type EventType event topic destination_topic routingKey";

pub(super) fn event_type(roles: &Roles<'_>) -> Line {
    let mut others: Vec<_> =
        roles.rest.iter().filter(|column| column.is(WORDS) && !is_ever_null(column)).collect();
    others.sort_by_key(|column| !column.mentions(EVENT_TYPE));
    let others = others.into_iter().map(|column| column.name.clone());
    match roles.event_type {
        None => {
            let inner = roles.payload.into_iter().flat_map(|payload| members(payload, TYPE_KEYS));
            Line::open(SourceKey::EventType, "no column has a name that suggests an event type".into(), inner)
                .offering(others)
        }
        Some(column) if column.is_always_null() => Line::open(
            SourceKey::EventType,
            format!("{} is null in all rows that were read", column.name),
            others,
        ),
        Some(column) if column.seen.longest > SHORT_STRING_MAX => {
            let why = format!(
                "{} has over {SHORT_STRING_MAX} bytes in some rows, which a message's type cannot have; \
                 write an expression that shortens it",
                column.name
            );
            Line::open(SourceKey::EventType, why, [])
        }
        Some(column) if is_ever_null(column) || column.expected_values().contains(&Some("")) => {
            let why =
                format!("{} is null or empty in some rows, and the relay cannot send such rows", column.name);
            Line::open(SourceKey::EventType, why, [column.name.clone()]).offering(others)
        }
        Some(column) => Line::with_sql(SourceKey::EventType, column.name.clone()),
    }
}

pub(super) fn payload(roles: &Roles<'_>) -> Line {
    let has_values = |column: &SourceColumn| column.expected_values().iter().any(Option::is_some);
    let is_document = |column: &SourceColumn| {
        column.is("json jsonb bytea xml oid")
            || column.is("text") && column.expected_values().into_iter().flatten().any(is_object)
    };
    let others = roles
        .rest
        .iter()
        .filter(|column| is_document(column) && !column.is_always_null())
        .map(|column| column.name.clone());
    let Some(column) = roles.payload else {
        return Line::open(SourceKey::Payload, "no column has a name that suggests a payload".into(), others);
    };
    let name = &column.name;
    if column.is_always_null() {
        return Line::open(SourceKey::Payload, format!("{name} is null in all rows that were read"), others);
    }

    let open = |why: &str, candidates: &[String]| {
        Line::open(SourceKey::Payload, format!("{name} {why}"), candidates.to_vec()).offering([name.clone()])
    };
    let values: Vec<_> = column.expected_values().into_iter().flatten().collect();
    let large_objects = column.seen.large_objects.len();
    let inner = members(column, BODY_KEYS);
    let rival = roles.rest.iter().find(|other| {
        other.is(PAYLOAD_KINDS) && other.is_named(PAYLOAD) && is_document(other) && has_values(other)
    });

    if !column.is("oid") && (large_objects > 0 || column.is("number")) {
        let as_oid = format!("{name}::oid");
        if large_objects > 0 && large_objects == values.len() && !is_ever_null(column) {
            let remark =
                format!("{name} holds the OIDs of large objects; the relay sends the objects' contents");
            return Line::with_sql(SourceKey::Payload, as_oid).remarking([remark]);
        }
        open("may hold the OIDs of large objects rather than the payloads themselves", &[as_oid])
    } else if is_ever_null(column) {
        open("is null in some rows, and the relay cannot send such rows", &[]).offering(others)
    } else if column.is("bytea") && values.iter().any(|value| is_binary(value)) {
        open(
            "is binary: to send these bytes unchanged, the outbox's payload column must be bytea, and the \
             route needs a content_type",
            &[],
        )
    } else if column.is(JSON) && values.iter().any(|value| value.starts_with('"')) {
        open(
            "holds JSON strings, which the poller may send without their quotes",
            &[format!("{name} #>> '{{}}'")],
        )
    } else if column.is("text")
        && values.iter().any(|value| BASE64_STARTS.iter().any(|start| value.starts_with(start)))
    {
        open("holds base64, which the poller may decode", &[format!("decode({name}, 'base64')")])
    } else if roles.event_type.is_none() && !inner.is_empty() {
        // The table has no column for the event type, so the poller probably parses the JSON, and may send only a part
        // of it.
        open("may wrap the real payload, and the poller may send only that inner part", &inner)
    } else if let Some(rival) = rival {
        open(&format!("and {} could each be the payload", rival.name), &[]).offering([rival.name.clone()])
    } else {
        Line::with_sql(SourceKey::Payload, name.clone())
    }
}

/// Returns an SQL expression `column ->> 'key'` for each of the `keys` that occurs near the beginning of every sampled
/// JSON value.
fn members(column: &SourceColumn, keys: &str) -> Vec<String> {
    let values = column.expected_values();
    let is_in_all = |key: &&str| {
        let member = format!("\"{key}\":");
        !values.is_empty() && values.iter().all(|value| value.is_some_and(|text| text.contains(&member)))
    };
    let cast = if column.is(JSON) { "" } else { "::json" };
    keys.split(' ').filter(is_in_all).map(|key| format!("{}{cast} ->> '{key}'", column.name)).collect()
}

fn is_ever_null(column: &SourceColumn) -> bool {
    let values = column.expected_values();
    values.contains(&None) || column.is(JSON) && values.contains(&Some("null"))
}

/// Returns whether the text begins like a JSON object. The brace alone is not enough: Java prints a map as `{a=b}`.
pub(super) fn is_object(text: &str) -> bool {
    text.trim_start().strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with(['"', '}']))
}

/// Returns whether the hex-encoded bytes are not UTF-8 text. The sample holds only the beginning of a value, so an
/// incomplete last character does not count.
fn is_binary(hex: &str) -> bool {
    let pairs = (0..hex.len()).step_by(2).filter_map(|at| hex.get(at..at + 2));
    let bytes: Vec<_> = pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect();
    let has_controls = bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    has_controls || std::str::from_utf8(&bytes).is_err_and(|error| error.error_len().is_some())
}
