//! `outboxd enqueue`: appends one event, for trying things out and for scripts.

mod payload;

use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::{Value, json};

use super::exit::Exit;
use super::flags::{duration_in, examples, settings, switch, valued};
use super::print;
use crate::append;
use crate::config::read::Input;
use crate::config::settings::part;
use crate::config::{Database, Problems};
use crate::event::NewEvent;
use crate::message::parse_exactly;
use crate::message::properties::{CONTENT_ENCODING, CONTENT_TYPE, CORRELATION_ID, PRIORITY, REPLY_TO};
use crate::route::RouteTable;
use payload::PayloadInput;

/// The settings that `enqueue` uses.
pub(crate) struct EnqueueSettings {
    database: Database,
    /// The routes, which give the event's content type. This is `None` if they are invalid; the event is then written
    /// anyway.
    routing: Option<RouteTable>,
    payload_max: usize,
}

impl EnqueueSettings {
    pub(super) fn from_given(input: &Input) -> Result<Self, Problems> {
        let reading = input.read();
        let routing = reading.is_valid(part::ROUTING).then(|| reading.settings.routing.clone());
        let settings = reading.only(&[part::DATABASE, &["payload_max"]].concat())?;
        Ok(Self { payload_max: settings.payload_max, database: settings.database, routing })
    }
}

/// The maximum of `--delay` and `--expires-in`, which is ten years.
const EVENT_TIME_MAX: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

fn event_time(text: &str) -> Result<Duration, String> {
    duration_in(text, ..=EVENT_TIME_MAX, "expected a duration up to 3650d, such as 30s, 5m or 1h 30m")
}

/// Returns the definition of the `enqueue` command and its flags.
pub(super) fn command() -> Command {
    let time = |id, flag| valued(id, flag, "TIME").value_parser(event_time);
    let command = Command::new("enqueue")
        .about("Append one event to the outbox table, and print its id")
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
                // A negative number is a valid JSON payload, and must not be taken for a flag.
                .allow_negative_numbers(true)
                .help("the message's body, or - to read it from standard input [default: {}]"),
        )
        .next_help_heading("Event")
        .arg(switch("raw", "accept the payload even if it is not valid JSON"))
        .arg(
            valued("event_ordering_key", "ordering-key", "KEY")
                .help("events with the same key are published in order"),
        )
        .arg(
            switch("ordered", "wait for the writers that have locked the ordering key")
                .requires("event_ordering_key"),
        )
        .arg(valued("event_headers", "headers", "JSON").help("the message's headers, as a JSON object"))
        .arg(
            valued("event_exchange", "exchange", "NAME")
                .help("the exchange to publish to; overrides the routes"),
        )
        .arg(
            valued("event_routing_key", "routing-key", "KEY")
                .help("the routing key to publish with; overrides the routes"),
        )
        .arg(
            time("event_expires_in", "expires-in")
                .help("expire the event if it is not sent within this time, such as 5m"),
        )
        .arg(
            time("event_delay", "delay").help("do not send the event until this time has passed, such as 5m"),
        )
        .next_help_heading("Message")
        .arg(
            valued(CONTENT_TYPE, "content-type", "TYPE")
                .help("the payload's media type; overrides the routes"),
        )
        .arg(
            valued(CONTENT_ENCODING, "content-encoding", "NAME")
                .help("how you have encoded the payload, such as gzip"),
        )
        .arg(
            valued(PRIORITY, "priority", "N")
                .value_parser(value_parser!(u8))
                .help("the message's priority in the queue, 0 to 255"),
        )
        .arg(
            valued(CORRELATION_ID, "correlation-id", "ID")
                .help("the id of the request that the message belongs to"),
        )
        .arg(
            valued(REPLY_TO, "reply-to", "QUEUE")
                .help("the queue to which the consumer should send its reply"),
        );
    settings(command, &["database_url", "table", "time_zone", "open_timeout", "payload_max"]).after_help(
        examples(
            "outboxd enqueue order.paid '{\"order\": 7}' --ordering-key order-7",
            "outboxd enqueue report.ready - --delay 5m < report.json",
        ),
    )
}

/// Appends the event and prints its id.
pub(crate) fn enqueue(target: &EnqueueSettings, matches: &ArgMatches) -> Exit {
    let (event, warning) = match event(matches, target) {
        Ok(built) => built,
        Err(reason) => {
            print::error(reason);
            return Exit::Usage;
        }
    };
    match append::enqueue(&target.database, &event) {
        Ok(id) => {
            if let Some(warning) = warning {
                log::warn!("the event is written, but {warning}");
            }
            print::line(id);
            Exit::Done
        }
        Err(error) => print::failure(&error),
    }
}

/// Builds the event from the command line. Returns the event with an optional warning, or the reason why it is invalid.
fn event(matches: &ArgMatches, target: &EnqueueSettings) -> Result<(NewEvent, Option<String>), String> {
    let text = |id: &str| matches.get_one::<String>(id).cloned();
    let headers = headers(matches)?;
    let event_type = text("event_type").unwrap_or_default();
    let payload = PayloadInput::read(text("payload").unwrap_or_default(), target.payload_max)?;

    let route = target.routing.as_ref().map(|routing| routing.route(&event_type));
    let mut warning = if matches.get_flag("raw") { None } else { payload.check(headers.as_ref(), route)? };
    let is_type_json =
        serde_json::from_str::<Value>(&event_type).is_ok_and(|json| json.is_object() || json.is_array());
    if is_type_json {
        let misplaced = "the TYPE argument looks like a payload: the type comes first, \
            as in outboxd enqueue order.paid '{}'";
        warning = Some(misplaced.into());
    }

    let mut event = payload.put_into(NewEvent::new(event_type));
    if let Some(headers) = headers {
        event = event.headers(headers);
    }
    if matches.get_flag("ordered") {
        event = event.ordered();
    }
    if let Some(key) = text("event_ordering_key") {
        event = event.ordering_key(key);
    }
    if let Some(exchange) = text("event_exchange") {
        event = event.exchange(exchange);
    }
    if let Some(key) = text("event_routing_key") {
        event = event.routing_key(key);
    }
    if let Some(life) = matches.get_one("event_expires_in").copied() {
        event = event.expires_in(life);
    }
    if let Some(delay) = matches.get_one("event_delay").copied() {
        event = event.available_in(delay);
    }
    event.check().map_err(|reason| format!("the event could never be sent: {reason}"))?;
    Ok((event, warning))
}

/// Returns the value of `--headers`, with a reserved header for each flag that sets a property of the message.
fn headers(matches: &ArgMatches) -> Result<Option<Value>, String> {
    let mut headers = matches
        .get_one::<String>("event_headers")
        .map(|json| parse_exactly(json))
        .transpose()
        .map_err(|error| format!("the event could never be sent: --headers is unreadable: {error}"))?;

    let mut insert = |name: &str, value: Value| {
        if let Value::Object(headers) = headers.get_or_insert_with(|| json!({})) {
            headers.insert(name.into(), value);
        }
    };
    for name in [CONTENT_TYPE, CONTENT_ENCODING, CORRELATION_ID, REPLY_TO] {
        if let Some(text) = matches.get_one::<String>(name) {
            insert(name, text.as_str().into());
        }
    }
    if let Some(&priority) = matches.get_one::<u8>(PRIORITY) {
        insert(PRIORITY, priority.into());
    }
    Ok(headers)
}
