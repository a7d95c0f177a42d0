//! `outboxd once --dry-run`: shows what a run would do with the due events. Each event is printed as soon as it is
//! read, because a hundred messages may not fit in memory.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::exit::Exit;
use super::layout::{Line, Tone};
use super::print::{self, Format};
use crate::config::Settings;
use crate::error::finding::Finding;
use crate::error::{Result, item};
use crate::message::Message;
use crate::message::properties::{Properties, is_json};
use crate::outbox::claimer::Claimer;
use crate::outbox::table::advice;
use crate::relay::{Plan, Preview, Previewed, Sample, ShownMessage, preview_each, sample};
use crate::text;

/// A dry run shows at most this many events.
const SHOWN_MAX: usize = 100;

/// Prints what a run would do with the first due events. `with_messages` also prints each whole message.
pub(crate) fn preview(config: &Settings, with_messages: bool, format: Format) -> Exit {
    let mut events_json = EventsJson::default();
    let mut not_json = NotJson::default();
    let mut misspelt = None;
    let mut claimer = Claimer::with(config);
    let mut dry_run = preview_each(&mut claimer, SHOWN_MAX, |event, message| {
        if misspelt.is_none() {
            misspelt = message.and_then(|message| message.head.misspelt_header());
        }
        not_json.count(message);
        let message = if with_messages { message } else { None };
        if format == Format::Json {
            events_json.push(&event_json(event, message));
        } else {
            print::lines([sentence(action(&event.plan), event)]);
            if let Some(message) = message {
                print_message(message);
            }
        }
    });

    let mut samples = Vec::new();
    if let Ok((preview, findings)) = &mut dry_run {
        for finding in advice::quick_findings(&mut claimer.outbox).unwrap_or_default() {
            finding.log();
        }
        if with_messages {
            samples = read_samples(config, preview, findings);
        }
        for sample in &samples {
            not_json.count(sample.message.as_ref());
        }
        findings.extend(not_json.finding());
        findings.extend(
            misspelt.or_else(|| {
                samples.iter().find_map(|sample| sample.message.as_ref()?.head.misspelt_header())
            }),
        );
    }

    if format == Format::Json {
        events_json.end(&dry_run, &samples);
    }
    let (preview, findings) = match dry_run {
        Ok(dry_run) => dry_run,
        Err(error) => return print::failure(&error),
    };
    if format == Format::Text {
        for sample in &samples {
            print_sample(sample);
        }
        print::lines([Line::new(summary(&preview))]);
    }
    for finding in &findings {
        finding.log();
    }
    findings.iter().find_map(Finding::to_error).map_or(Exit::Done, |error| error.kind().into())
}

/// Returns a sample message from each source that has no pending row. The user has to compare a message with one from
/// the poller that outboxd replaces, because the table does not show whether that poller wraps the payload or adds
/// headers.
fn read_samples(config: &Settings, preview: &Preview, findings: &mut Vec<Finding>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for source in &preview.idle_sources {
        match sample(config, source, findings) {
            Ok(found) => samples.extend(found),
            Err(error) => findings.push(Finding::of(item::SOURCE, &error)),
        }
    }
    samples
}

fn print_sample(Sample { table, event, message }: &Sample) {
    let why =
        format!("{table} has no pending row. Its newest row is shown as a sample, and will not be sent:");
    print::lines([Line::new(why), sentence("sample", event)]);
    if let Some(message) = message {
        print_message(message);
    }
}

/// Counts the messages whose content type is JSON but whose body is not. This happens, for example, if the
/// application's SQL swaps the ordering key and the payload.
#[derive(Default)]
struct NotJson {
    messages: usize,
    first_event_id: Option<String>,
}

impl NotJson {
    fn count(&mut self, message: Option<&ShownMessage>) {
        let Some(ShownMessage { head: message, body: Some(body) }) = message else { return };
        let Properties { content_type, content_encoding, .. } = message.properties();
        let should_be_json = content_type.is_some_and(is_json) && content_encoding.is_none();
        if should_be_json && serde_json::from_slice::<IgnoredAny>(body).is_err() {
            self.messages += 1;
            self.first_event_id.get_or_insert_with(|| message.message_id.clone());
        }
    }

    fn finding(&self) -> Option<Finding> {
        let first = self.first_event_id.as_ref()?;
        let messages = self.messages;
        Some(Finding::warning(
            "events",
            format!(
                "in {messages} of these messages, the content type says JSON but the body is not JSON; \
                 the first is event {first}"
            ),
            "check what the application writes as the payload, or set content_type in the event's [[route]]",
        ))
    }
}

/// Returns a line such as
/// `publish  4711 01JD... order.paid key "order-7" to exchange "orders", routing key "order.paid"`.
fn sentence(label: &str, event: &Previewed) -> Line {
    let how = match &event.plan {
        Plan::Publish { exchange, routing_key } => {
            format!(" to exchange {exchange:?}, routing key {routing_key:?}")
        }
        Plan::Refuse(reason) | Plan::Dead(reason) | Plan::Expire(reason) => format!(": {reason}"),
    };
    let key = event.ordering_key.as_ref().map(|key| format!(" key {key:?}")).unwrap_or_default();
    let Previewed { id, event_id, event_type, .. } = event;
    let tone = match event.plan {
        Plan::Publish { .. } => Tone::Plain,
        Plan::Refuse(_) | Plan::Expire(_) => Tone::Warning,
        Plan::Dead(_) => Tone::Bad,
    };
    Line::default().label(tone, label, 8).text(format_args!("{id} {event_id} {event_type}{key}{how}"))
}

fn action(plan: &Plan) -> &'static str {
    match plan {
        Plan::Publish { .. } => "publish",
        Plan::Refuse(_) => "refuse",
        Plan::Dead(_) => "dead",
        Plan::Expire(_) => "expire",
    }
}

/// Returns a line such as `the first 100 of 250 due: order.paid 100; nothing was sent or changed`.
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

/// Prints a line for each part of the message, and an empty line after them. A message is data, and gets no layout.
fn print_message(ShownMessage { head: message, body }: &ShownMessage) {
    let line = |name: &str, value: &str| print::line(format_args!("  {name:<17} {}", print::one_line(value)));
    line("mandatory", &message.mandatory.to_string());
    for (name, value) in properties(message) {
        line(&name, value.as_str().unwrap_or(&value.to_string()));
    }
    match message.plain_headers().next() {
        Some(_) => line("headers", &headers(message).to_string()),
        // Some clients always send a table, so a consumer may fail without one.
        None => line("headers", "none: the message has no header table"),
    }
    match text_or_base64(body.as_deref()) {
        Printable { text: Some(text), .. } => line("body", text),
        Printable { base64: Some(base64), .. } => line("body_base64", &base64),
        _ => line("secret", "the body is not shown"),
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

fn event_json(event: &Previewed, message: Option<&ShownMessage>) -> Value {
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

fn message_json(ShownMessage { head: message, body: bytes }: &ShownMessage) -> Value {
    let Printable { text: body, base64: body_base64 } = text_or_base64(bytes.as_deref());
    json!({
        "mandatory": message.mandatory,
        "properties": properties(message),
        "headers": headers(message),
        "secret": bytes.is_none(),
        "body_bytes": bytes.as_ref().map(Vec::len),
        "body": body,
        "body_base64": body_base64,
    })
}

/// Bytes in a form that can be printed. At most one of the two fields is set.
pub(super) struct Printable<'a> {
    /// The bytes themselves, if they are UTF-8.
    pub(super) text: Option<&'a str>,
    pub(super) base64: Option<String>,
}

pub(super) fn text_or_base64(bytes: Option<&[u8]>) -> Printable<'_> {
    let Some(bytes) = bytes else { return Printable { text: None, base64: None } };
    match std::str::from_utf8(bytes) {
        Ok(text) => Printable { text: Some(text), base64: None },
        Err(_) => Printable { text: None, base64: Some(BASE64_STANDARD.encode(bytes)) },
    }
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

    fn end(self, dry_run: &Result<(Preview, Vec<Finding>)>, samples: &[Sample]) {
        let samples: Value =
            samples.iter().map(|sample| event_json(&sample.event, sample.message.as_ref())).collect();
        let samples = for_terminals(&samples);
        let (more, due, error) = match dry_run {
            Ok((seen, findings)) => {
                let due = if seen.more { seen.due } else { Some(seen.events.len() as u64) };
                (Some(seen.more), due, findings.iter().find_map(Finding::to_error))
            }
            Err(error) => (None, None, Some(error.clone())),
        };
        let exit_code = error.as_ref().map_or(Exit::Done, |error| error.kind().into()).code();

        let start = if self.has_events { "" } else { Self::START };
        let more = json!(more);
        let due = json!(due);
        let error = for_terminals(&json!(error.map(|error| error.to_string())));
        print::line(format_args!(
            r#"{start}],"samples":{samples},"more":{more},"due":{due},"error":{error},"exit_code":{exit_code}}}"#
        ));
    }
}

/// Returns the value as JSON, with control and invisible characters escaped, so that they cannot affect a terminal.
fn for_terminals(value: &Value) -> String {
    text::escaped(&value.to_string(), text::is_hidden, text::json_escape)
}
