//! `outboxd enqueue`: appends one event, for trying things out and for scripts.

mod payload;

use std::time::Duration;

use crate::routing::Routing;
use crate::settings::{Input, part};
use clap::{Arg, ArgMatches, Command, value_parser};
use outboxd::config::{Database, Problems, parse_duration};
use outboxd::event::NewEvent;
use outboxd::message::properties::{CONTENT_ENCODING, CONTENT_TYPE, CORRELATION_ID, PRIORITY, REPLY_TO};
use outboxd::outbox;
use serde_json::{Value, json};

use super::args::{examples, settings, switch};
use super::exit::Exit;
use super::print;
use payload::Payload;

/// The settings that `enqueue` uses.
pub(crate) struct Target {
    database: Database,
    /// Tells the content type. None if it is invalid, which does not keep an event from being written.
    routing: Option<Routing>,
    payload_max: usize,
}

impl Target {
    pub(super) fn from_given(input: &Input) -> Result<Self, Problems> {
        let reading = input.read();
        let routing = reading.is_valid(part::ROUTING).then(|| reading.settings.routing.clone());
        let settings = reading.only(&[part::DATABASE, &["payload_max"]].concat())?;
        Ok(Self { payload_max: settings.payload_max, database: settings.database, routing })
    }
}

/// The event that `enqueue` appends, as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Enqueue {
    pub(crate) event_type: String,
    /// `-` is standard input. Default: `{}`.
    pub(crate) payload: String,
    /// Whether the payload may be anything, whatever its content type says.
    pub(crate) raw: bool,
    pub(crate) ordering_key: Option<String>,
    /// Whether the key is locked first.
    pub(crate) ordered: bool,
    /// The reserved headers that flags set.
    pub(crate) properties: Vec<(&'static str, Value)>,
    /// The text of a JSON object.
    pub(crate) headers: Option<String>,
    pub(crate) exchange: Option<String>,
    pub(crate) routing_key: Option<String>,
    /// From now.
    pub(crate) expires_in: Option<Duration>,
    /// From now.
    pub(crate) delay: Option<Duration>,
}

/// Longest time that an event can be given on the command line: ten years.
const EVENT_TIME_MAX: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

fn event_time(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .filter(|time| *time <= EVENT_TIME_MAX)
        .ok_or("expected a duration up to 3650d, such as 30s, 5m or 1h 30m")
}

/// Its command line.
pub(super) fn command() -> Command {
    let text = |id: &'static str, flag: &'static str, value: &'static str| {
        Arg::new(id).long(flag).value_name(value).allow_hyphen_values(true)
    };
    let time = |id, flag| text(id, flag, "TIME").value_parser(event_time);
    settings(Command::new("enqueue"), &["database_url", "table", "time_zone", "open_timeout", "payload_max"])
        .about("Append one event")
        .arg(
            Arg::new("event_type")
                .value_name("TYPE")
                .required(true)
                .help("the event's type, such as order.paid"),
        )
        .arg(
            Arg::new("payload")
                .value_name("PAYLOAD")
                .default_value("{}")
                .hide_default_value(true)
                // A number is JSON too.
                .allow_negative_numbers(true)
                .help("the message's body; - is standard input [{}]"),
        )
        .next_help_heading("Event")
        .arg(switch("raw", "take the payload as it is, even if it is not JSON"))
        .arg(
            text("event_ordering_key", "ordering-key", "KEY")
                .help("events with one key leave in order; routing keys can name it"),
        )
        .arg(
            switch("ordered", "wait for the key's lock, as outbox_append_ordered does")
                .requires("event_ordering_key"),
        )
        .arg(text("event_headers", "headers", "JSON").help("an object: the message's headers"))
        .arg(text("event_exchange", "exchange", "NAME").help("where it goes, whatever the routes say"))
        .arg(text("event_routing_key", "routing-key", "KEY").help("its routing key, whatever the routes say"))
        .arg(time("event_expires_in", "expires-in").help("it expires if it is not sent by then"))
        .arg(time("event_delay", "delay").help("it is not due before then"))
        .next_help_heading("Message")
        .arg(text(CONTENT_TYPE, "content-type", "TYPE").help("its media type, whatever the routes say"))
        .arg(
            text(CONTENT_ENCODING, "content-encoding", "NAME")
                .help("how you have encoded the payload, such as gzip"),
        )
        .arg(
            text(PRIORITY, "priority", "N")
                .value_parser(value_parser!(u8))
                .help("its priority in the queue, 0 to 255"),
        )
        .arg(text(CORRELATION_ID, "correlation-id", "ID").help("the request that it belongs to"))
        .arg(text(REPLY_TO, "reply-to", "QUEUE").help("where replies go"))
        .after_help(examples(
            "outboxd enqueue order.paid '{\"order\": 7}' --ordering-key order-7",
            "outboxd enqueue report.ready - --delay 5m < report.json",
        ))
}

/// Reads its command line. `None` if the required type is missing.
pub(super) fn read(matches: &ArgMatches) -> Option<Enqueue> {
    let text = |id: &str| matches.get_one::<String>(id).cloned();
    let time = |id: &str| matches.get_one::<Duration>(id).copied();
    let texts =
        [CONTENT_TYPE, CONTENT_ENCODING, CORRELATION_ID, REPLY_TO].map(|it| Some((it, text(it)?.into())));
    let priority = matches.get_one::<u8>(PRIORITY).map(|it| (PRIORITY, Value::from(*it)));
    Some(Enqueue {
        event_type: text("event_type")?,
        payload: text("payload")?,
        raw: matches.get_flag("raw"),
        ordering_key: text("event_ordering_key"),
        ordered: matches.get_flag("ordered"),
        properties: texts.into_iter().flatten().chain(priority).collect(),
        headers: text("event_headers"),
        exchange: text("event_exchange"),
        routing_key: text("event_routing_key"),
        expires_in: time("event_expires_in"),
        delay: time("event_delay"),
    })
}

/// Appends the event and prints its id.
pub(crate) fn enqueue(target: &Target, asked: Enqueue) -> Exit {
    let (event, warning) = match event(asked, target) {
        Ok(it) => it,
        Err(reason) => {
            print::error(reason);
            return Exit::Usage;
        }
    };
    match outbox::enqueue(&target.database, &event) {
        Ok(id) => {
            warning.iter().for_each(|it| log::warn!("the event is written, but {it}"));
            print::line(id);
            Exit::Done
        }
        Err(error) => {
            print::error(&error);
            error.kind().into()
        }
    }
}

/// The event and a warning about its payload, or why it is refused.
fn event(asked: Enqueue, target: &Target) -> Result<(NewEvent, Option<String>), String> {
    let headers = asked.headers.map(|it| serde_json::from_str::<Value>(&it)).transpose();
    let mut headers = headers
        .map_err(|error| format!("the event could never be sent: --headers is unreadable: {error}"))?;
    for (name, value) in asked.properties {
        if let Value::Object(headers) = headers.get_or_insert_with(|| json!({})) {
            headers.insert(name.into(), value);
        }
    }
    let payload = Payload::read(asked.payload, target.payload_max)?;
    let routed = target.routing.as_ref().map(|it| it.route(&asked.event_type).content_type.as_str());
    let warning = if asked.raw { None } else { payload.check(headers.as_ref(), routed)? };

    let mut event = payload.put_into(NewEvent::new(asked.event_type));
    if let Some(headers) = headers {
        event = event.headers(headers);
    }
    if asked.ordered {
        event = event.ordered();
    }
    if let Some(key) = asked.ordering_key {
        event = event.ordering_key(key);
    }
    if let Some(exchange) = asked.exchange {
        event = event.exchange(exchange);
    }
    if let Some(key) = asked.routing_key {
        event = event.routing_key(key);
    }
    if let Some(life) = asked.expires_in {
        event = event.expires_in(life);
    }
    if let Some(delay) = asked.delay {
        event = event.available_in(delay);
    }
    event.check().map_err(|reason| format!("the event could never be sent: {reason}"))?;
    Ok((event, warning))
}
