//! `outboxd once --dry-run`: what a run would do. Each event is printed as soon as it is read, because a hundred
//! messages may not fit in memory.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use super::exit::Exit;
use super::print;
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::message::Message;
use crate::message::properties::Properties;
use crate::outbox::Outbox;
use crate::relay::{Plan, Preview, Previewed, preview_each};
use crate::text;

/// Most events that are shown.
const SHOWN_MAX: usize = 100;

/// Prints what would be done with the first events that are due. `with_messages` adds each whole message.
pub(crate) fn preview(config: &Settings, with_messages: bool, as_json: bool) -> Exit {
    let mut events_json = EventsJson::default();
    let previewed = preview_each(config, SHOWN_MAX, |event, message| {
        let message = message.filter(|_| with_messages);
        if as_json {
            events_json.push(&event_json(event, message));
        } else {
            print::line(print::one_line(&sentence(event)));
            message.into_iter().for_each(print_message);
        }
    });
    if previewed.is_ok() {
        Outbox::with(config).findings().iter().flatten().for_each(Finding::log);
    }
    if as_json {
        events_json.end(&previewed);
    }
    let (seen, findings) = match previewed {
        Ok(previewed) => previewed,
        Err(error) => return print::failure(&error),
    };
    if !as_json {
        print::line(print::one_line(&summary(&seen)));
    }
    findings.iter().for_each(Finding::log);
    findings.iter().find_map(Finding::to_error).map_or(Exit::Done, |it| it.kind().into())
}

/// `publish 4711 01JD... order.paid key "order-7" to exchange "orders", routing key "order.paid"`
fn sentence(event: &Previewed) -> String {
    let how = match &event.plan {
        Plan::Publish { exchange, routing_key } => {
            format!(" to exchange {exchange:?}, routing key {routing_key:?}")
        }
        Plan::Refuse(reason) | Plan::Dead(reason) | Plan::Expire(reason) => format!(": {reason}"),
    };
    let key = event.ordering_key.as_ref().map(|key| format!(" key {key:?}")).unwrap_or_default();
    let Previewed { id, event_id, event_type, plan, .. } = event;
    format!("{:<8} {id} {event_id} {event_type}{key}{how}", action(plan))
}

fn action(plan: &Plan) -> &'static str {
    match plan {
        Plan::Publish { .. } => "publish",
        Plan::Refuse(_) => "refuse",
        Plan::Dead(_) => "dead",
        Plan::Expire(_) => "expire",
    }
}

/// `the first 100 of 250 due: order.paid 100; nothing was sent or changed`
fn summary(seen: &Preview) -> String {
    let types = seen.types().into_iter().map(|(event_type, count)| format!("{event_type} {count}"));
    let types = types.collect::<Vec<_>>().join(", ");
    let count = seen.events.len();
    let of = match (seen.more, seen.due) {
        (false, _) => format!("{count} due"),
        (true, Some(due)) => format!("the first {count} of {due} due"),
        (true, None) => format!("the first {count} due"),
    };
    let separator = if types.is_empty() { "" } else { ": " };
    format!("{of}{separator}{types}; nothing was sent or changed")
}

/// Prints a line for each part of the message, and an empty line after them.
fn print_message(message: &Message) {
    let line = |name: &str, value: &str| print::line(format_args!("  {name:<17} {}", print::one_line(value)));
    line("mandatory", &message.mandatory.to_string());
    for (name, value) in properties(message) {
        line(&name, value.as_str().unwrap_or(&value.to_string()));
    }
    line("headers", &headers(message).to_string());
    match std::str::from_utf8(&message.body) {
        Ok(body) => line("body", body),
        Err(_) => line("body_base64", &BASE64_STANDARD.encode(&message.body)),
    }
    print::line("");
}

/// Returns the properties that are sent, under their names in AMQP.
fn properties(message: &Message) -> Map<String, Value> {
    // Every field is named, so that the compiler points here when a property is added.
    let Properties {
        content_type,
        content_encoding,
        delivery_mode,
        priority,
        correlation_id,
        reply_to,
        expiration,
        message_id,
        timestamp,
        r#type,
        app_id,
    } = message.properties();
    let all = [
        ("content_type", json!(content_type)),
        ("content_encoding", json!(content_encoding)),
        ("delivery_mode", json!(delivery_mode)),
        ("priority", json!(priority)),
        ("correlation_id", json!(correlation_id)),
        ("reply_to", json!(reply_to)),
        ("expiration", json!(expiration)),
        ("message_id", json!(message_id)),
        ("timestamp", json!(timestamp)),
        ("type", json!(r#type)),
        ("app_id", json!(app_id)),
    ];
    all.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| (name.into(), value)).collect()
}

fn headers(message: &Message) -> Value {
    message.plain_headers().map(|(name, value)| (name, value.clone())).collect()
}

fn event_json(event: &Previewed, message: Option<&Message>) -> Value {
    let (exchange, routing_key, reason) = match &event.plan {
        Plan::Publish { exchange, routing_key } => (Some(exchange), Some(routing_key), None),
        Plan::Refuse(reason) | Plan::Dead(reason) | Plan::Expire(reason) => (None, None, Some(reason)),
    };
    json!({
        "id": event.id,
        "event_id": event.event_id,
        "event_type": event.event_type,
        "ordering_key": event.ordering_key,
        "action": action(&event.plan),
        "reason": reason,
        "exchange": exchange,
        "routing_key": routing_key,
        "message": message.map(message_json),
    })
}

fn message_json(message: &Message) -> Value {
    let body = std::str::from_utf8(&message.body).ok();
    json!({
        "mandatory": message.mandatory,
        "properties": properties(message),
        "headers": headers(message),
        "body_bytes": message.body.len(),
        "body": body,
        "body_base64": body.is_none().then(|| BASE64_STANDARD.encode(&message.body)),
    })
}

/// Prints one JSON document piece by piece: first the events, then the result of the dry run.
#[derive(Default)]
struct EventsJson {
    has_events: bool,
}

impl EventsJson {
    const START: &str = r#"{"events":["#;

    fn push(&mut self, event: &Value) {
        print::text(if self.has_events { "," } else { Self::START });
        print::text(&for_terminals(event));
        self.has_events = true;
    }

    fn end(self, previewed: &Result<(Preview, Vec<Finding>)>) {
        let (more, due, error) = match previewed {
            Ok((seen, findings)) => {
                let due = if seen.more { seen.due } else { Some(seen.events.len() as u64) };
                (Some(seen.more), due, findings.iter().find_map(Finding::to_error))
            }
            Err(error) => (None, None, Some(error.clone())),
        };
        let exit_code = error.as_ref().map_or(Exit::Done, |it| it.kind().into()).code();
        let start = if self.has_events { "" } else { Self::START };
        let (more, due, error) =
            (json!(more), json!(due), for_terminals(&json!(error.map(|it| it.to_string()))));
        print::line(format_args!(
            r#"{start}],"more":{more},"due":{due},"error":{error},"exit_code":{exit_code}}}"#
        ));
    }
}

/// Returns the value as JSON, with an escape for each character that a terminal would obey.
fn for_terminals(value: &Value) -> String {
    text::escaped(&value.to_string(), text::is_hidden, |c| format!("\\u{:04x}", u32::from(c)))
}
