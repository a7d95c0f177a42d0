//! The `outboxd show` command, which prints one event, explains why it is or is not due, and follows a published one to
//! its consumers.

mod consumers;
mod fate;

use std::io::{IsTerminal, stdout};

use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

use super::filter;
use super::report::{self, fields};
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch};
use crate::cli::layout::{Line, Tone};
use crate::cli::preview::{Printable, text_or_base64};
use crate::cli::{inbox_url, print};
use crate::config::{Settings, TableName};
use crate::diagnosis::peers;
use crate::diagnosis::split::OtherRoutes;
use crate::error::Error;
use crate::error::finding::Finding;
use crate::error::remedy::Remedy;
use crate::event::Headers;
use crate::message::{Message, parse_exactly};
use crate::outbox::operate::{erased_among, named, report_hidden_rows};
use crate::outbox::{self, Outbox, Reference, Shown, Standing, Status};
use crate::shell;
use crate::text;
use consumers::Consumers;

/// The fields that the text output shows, in the order of its lines.
const LINES: [&str; 17] = [
    "id",
    "event_id",
    "event_type",
    "ordering_key",
    "status",
    "fail_count",
    "created_at",
    "available_at",
    "expired_at",
    "last_retried_at",
    "published_at",
    "last_error",
    "headers",
    "exchange",
    "routing_key",
    "payload",
    "route",
];

/// The name of each field is padded to this width.
const NAME_WIDTH: usize = 16;

pub(super) fn command() -> Command {
    let names =
        ["min_age", "listen", "max_age", "max_failures", "on_dead", "payload_max", "exchange", "routing_key"];
    let command =
        Command::new("show")
            .about("Show one event: why it waits, or which consumers have handled it")
            .arg(
                Arg::new("show_id").value_name("ID").required(true).allow_negative_numbers(true).help(
                    "the event's row id or event id; write row:ID or event:ID if a number could be either",
                ),
            )
            .arg(switch("payload", "also print the event's payload, unless it is secret"))
            .arg(inbox_url::flag())
            .arg(filter::json());
    filter::with_settings(command, &names)
        // `--listen` has an optional value. Without `=`, `show --listen 42` would read the event's id as that value.
        .mut_arg("listen", |arg| arg.require_equals(true))
        .after_help(examples("outboxd show 4711", "outboxd show 01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W --json"))
}

pub(super) fn show(outbox: &mut Outbox, config: &Settings, matches: &ArgMatches) -> Result<Exit, Error> {
    let routing = &config.routing;
    report_hidden_rows(outbox, &["select"])?;
    let peers = peers::read(outbox, None)?;
    let other_routes = OtherRoutes::of(routing, &peers);
    let name: String = filter::one(matches, "show_id").unwrap_or_default();
    let payload = matches.get_flag("payload");
    let rows = named::named(outbox, std::slice::from_ref(&name))?.concat();
    let mut unreadable = Ok(Vec::new());
    let mut first = None;
    if let Some(&id) = rows.first() {
        // This question comes first, because `show` ends the shared transaction to try the row's lock.
        unreadable = outbox.unreadable(id);
        first = outbox.show(&outbox::Show { event: Reference::Row(id), payload })?;
    }
    let Some(shown) = first else {
        print::error(report::missing(outbox, &name));
        return Ok(Exit::Missing);
    };

    let unreadable = unreadable?;
    let is_route_known = other_routes.as_ref().is_none_or(|other| !other.are_unknown);
    let route = routing.route(&shown.listed.event_type);
    // If the route has `headers` or a `body`, the output describes the message, which depends on the payload. So the
    // payload is fetched even without `--payload`.
    let fits = shown.payload_length.is_some_and(|length| length <= routing.payload_max as u64);
    let with_payload = if route.has_envelope() && fits && !payload {
        outbox.show(&outbox::Show { event: Reference::Row(shown.listed.id), payload: true })?
    } else {
        None
    };
    let message = match unreadable.iter().find(|(column, _)| *column != "last_error") {
        Some((column, _)) => Some(Err(format!("its {column} cannot be read"))),
        None if is_route_known => Some(with_payload.as_ref().unwrap_or(&shown).message(routing)),
        None => None,
    };
    let envelope = match &message {
        Some(Ok(message)) if route.has_envelope() => {
            Some(envelope_json(message, payload, shown.is_secret() || shown.is_erased()))
        }
        _ => None,
    };

    // A relay may have got its interval from a flag.
    let interval = peers.working.iter().map(|peer| peer.interval).fold(config.interval, Duration::max);
    let why = match fate::explanation(&shown, &peers.relays, interval, outbox.table()) {
        Some(why) => why,
        None => explain_standing(outbox, &shown),
    };
    let inbox = if shown.is_published() { Consumers::read(outbox, &shown, is_route_known) } else { None };

    let warning = other_routes.map(|other| other.warning);
    let details = Details { shown, rows, unreadable, message, envelope, why, inbox, warning };
    if matches.get_flag("json") {
        print::line(for_output(&document(details, payload).to_string(), text::json_escape));
    } else {
        print(details, payload, outbox.table());
    }
    Ok(Exit::Done)
}

fn explain_standing(outbox: &mut Outbox, shown: &Shown) -> Remedy {
    // The answer only chooses the advice, so damaged headers must not fail the command.
    let erased = erased_among(outbox, shown.standing.dead_row()).unwrap_or_default();
    let why = shown.standing.explanation_beside(Some(outbox.table()), &erased);
    if let Some(id) = retryable_backoff(shown) {
        return why.then_step(
            "to retry now, run",
            shell::outboxd("retry", outbox.table()).flag("--id", shell::row(id)),
        );
    }
    if shown.standing.is_due() {
        return why.then_step("if it stays due, run:", shell::outboxd("status", outbox.table()));
    }
    why
}

/// Returns the row whose back-off keeps this event from being sent, if `retry` can end that back-off. It is the event's
/// own row, or that of an earlier event of its key.
fn retryable_backoff(shown: &Shown) -> Option<i64> {
    let (id, status, standing) = match &shown.standing {
        Standing::HeldBack { id, status, because } => (*id, status, &**because),
        standing => (shown.listed.id, &shown.listed.status, standing),
    };
    (matches!(standing, Standing::BackingOff(_)) && status == Status::Failed.name()).then_some(id)
}

struct Details {
    shown: Shown,
    /// The ids of all rows that have the requested event id.
    rows: Vec<i64>,
    /// The columns whose values cannot be read, each with the reason.
    unreadable: Vec<(&'static str, &'static str)>,
    /// The message, or the reason why the event cannot be sent. This is `None` if only a running relay has the routes.
    message: Option<Result<Message, String>>,
    /// The message's headers and body as JSON. This is `None` unless the route sets `headers` or `body`.
    envelope: Option<Value>,
    /// A sentence that explains why the event is or is not due.
    why: Remedy,
    inbox: Option<Consumers>,
    /// The warning that a running relay has other routes.
    warning: Option<Finding>,
}

fn envelope_json(message: &Message, with_body: bool, is_secret: bool) -> Value {
    // The message of a secret event was built without its payload, so its body is not the one that is sent.
    let known = (!is_secret).then_some(message.body.as_slice());
    let Printable { text: body, base64 } = text_or_base64(if with_body { known } else { None });
    json!({
        "headers": message.headers,
        "body_bytes": known.map(<[u8]>::len),
        "body": body,
        "body_base64": base64,
    })
}

fn columns(shown: &Shown) -> Value {
    let extra = fields!(shown: last_retried_at, expired_at, published_at, exchange, routing_key);
    report::merged(report::event(&shown.listed), extra)
}

fn document(details: Details, payload: bool) -> Value {
    let Details { shown, rows, unreadable, message, envelope, why, inbox, warning } = details;
    let route = match message {
        Some(Ok(message)) => fields!(message: exchange, routing_key, mandatory),
        Some(Err(reason)) => json!({ "error": reason }),
        None => Value::Null,
    };
    let headers = match &shown.headers {
        Headers::None => Value::Null,
        // Headers that cannot be parsed as JSON are shown as a string.
        Headers::Json(text) => parse_exactly(text).unwrap_or_else(|_| json!(text)),
        Headers::TooLarge(length) => json!(format!("{length} bytes")),
    };
    let extra = json!({
        "headers": headers,
        "payload_bytes": shown.payload_length,
        "secret": shown.is_secret(),
        "erased": shown.is_erased(),
        "route": route,
        "message": envelope,
        "due": { "state": shown.standing.name(), "why": why.to_string() },
        "inbox": inbox.as_ref().map(Consumers::json),
        "rows": rows,
        "warnings": Vec::from_iter(warning.as_ref().map(Finding::to_string)),
        "unreadable": unreadable.into_iter().collect::<Value>(),
    });
    let Printable { text, base64 } = text_or_base64(shown.payload.as_deref());
    let payload = payload.then(|| json!({ "payload": text, "payload_base64": base64 }));
    report::merged(report::merged(columns(&shown), extra), payload.unwrap_or_default())
}

fn print(details: Details, with_payload: bool, table: &TableName) {
    let Details { shown, rows, unreadable, message, envelope, why, inbox, warning } = details;
    let listed = &shown.listed;
    let headers = match &shown.headers {
        Headers::None => "-".into(),
        Headers::Json(text) => text.clone(),
        Headers::TooLarge(length) => format!("{length} bytes"),
    };
    let age = match (&listed.created_at, listed.age) {
        (_, Some(age)) => format!(" ({} ago)", text::age(age)),
        (Some(at), None) if !at.starts_with('-') => {
            " (in the future: check the clocks and the setting time_zone)".into()
        }
        _ => String::new(),
    };
    let route = match message {
        Some(Ok(to)) => format!(
            "exchange {:?}, routing key {:?}{}",
            to.exchange,
            to.routing_key,
            if to.mandatory { "" } else { "; the event counts as published even if no queue receives it" }
        ),
        Some(Err(reason)) => format!("cannot be sent: {reason}"),
        None => "not known".into(),
    };
    let extra = json!({
        "created_at": format!("{}{age}", listed.created_at.as_deref().unwrap_or("-")),
        "headers": headers,
        "payload": about_payload(&shown),
        "route": route,
        "message": envelope,
    });
    let values = report::merged(columns(&shown), extra);

    for name in LINES.into_iter().chain(envelope.map(|_| "message")) {
        let value = match values.get(name) {
            None | Some(Value::Null) => "-".into(),
            Some(Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
        };
        if name == "message" && with_payload {
            // The message contains the payload, which gets no layout, and may be many megabytes long.
            print::line(format_args!("{name:<NAME_WIDTH$} {}", print::one_line(&value)));
            continue;
        }

        let line = Line::default().label(Tone::Plain, name, NAME_WIDTH);
        let line = match unreadable.iter().find(|(column, _)| *column == name) {
            Some((_, reason)) => line.toned(Tone::Bad, "cannot be read:").text(format_args!(" {reason}")),
            None if name == "status" => line.toned(Tone::of_status(&value), &value),
            None => line.text(value),
        };
        print::lines([line]);
    }

    if rows.len() > 1 {
        let shared = format!("the rows {rows:?} share this event id; to show another of them, give row:ID");
        print::lines([Line::new(shared).after_gap()]);
    }
    print::lines([Line::default().advice(&why).after_gap()]);
    if let Some(inbox) = &inbox {
        print::lines(inbox.lines(table));
    }
    if let Some(warning) = &warning {
        print::lines([Line::default()
            .toned(Tone::Warning, "warning:")
            .text(" ")
            .finding(warning)
            .after_gap()]);
    }
    let Printable { text, base64 } = text_or_base64(shown.payload.as_deref());
    if let Some(text) = text {
        let payload = for_output(text, |c| c.escape_default().to_string());
        print::line(format_args!("\n{payload}"));
    } else if let Some(base64) = base64 {
        print::line(format_args!("\npayload_base64   {base64}"));
    }
}

fn about_payload(shown: &Shown) -> String {
    match shown.payload_length {
        Some(length) if shown.is_secret() => format!("{length} bytes, secret and never shown"),
        _ if shown.is_erased() => "erased, because it was secret".into(),
        Some(length) => format!("{length} bytes"),
        None => "null".into(),
    }
}

/// Escapes control characters other than newline and tab if standard output is a terminal. A pipe or a file gets the
/// text unchanged.
fn for_output(text: &str, escape: fn(char) -> String) -> String {
    if !stdout().is_terminal() {
        return text.into();
    }
    text::escaped(text, |c| text::is_hidden(c) && !matches!(c, '\n' | '\t'), escape)
}
