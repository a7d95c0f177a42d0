//! Formats events as text and as JSON, and builds the error messages that the operator's commands share.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::audit::OvertakenKeys;
use crate::cli::layout::{Cell, Line, Severity, Table, Tone};
use crate::cli::print;
use crate::config::settings::given::holds_password;
use crate::error::{Error, Kind, Result};
use crate::outbox::{Listed, Outbox, Status};
use crate::text::{self, cut};

/// Builds a JSON object from the listed fields of a struct, with the field names as keys.
macro_rules! fields {
    ($of:ident: $($name:ident),*) => { serde_json::json!({ $(stringify!($name): $of.$name),* }) };
}
pub(super) use fields;

/// The reason why `retry` leaves an erased event.
pub(super) const ERASED: &str =
    "the secret payload has been erased, so the application must write a new event";

/// Returns a usage error with the text `why` if `is_wrong` is true.
pub(super) fn refuse_if(is_wrong: bool, why: &str) -> Result<()> {
    if is_wrong { Err(Error::new(Kind::Invalid, why)) } else { Ok(()) }
}

/// Returns the message that no event has the id `name`, with a hint if the user may have meant something else, such as
/// a status or an ordering key.
pub(super) fn missing(outbox: &Outbox, name: &str) -> String {
    let hint = match Status::parse(name) {
        Some(status) => {
            format!("; to select events of that status, use --status {}", status.name().to_lowercase())
        }
        None if name == "all" => "; to retry or skip all events, use --all".into(),
        None if name.contains(',') => "; give the ids as separate arguments, without commas".into(),
        None if outbox.config.deletes_confirmed() => {
            "; with retention 0s, events are deleted as soon as they are published".into()
        }
        None => "; to find the events of an ordering key, use list with --key".into(),
    };
    // If the user typed a URL and forgot its flag, the URL arrives here as an id. Its password must not be printed.
    let name = if holds_password(name) { "(hidden)".into() } else { print::one_line(name) };
    format!("there is no event {name} in {}{hint}", outbox.table())
}

/// Returns the JSON object `document` with the fields of `extra` added.
pub(crate) fn merged(mut document: Value, extra: Value) -> Value {
    if let (Value::Object(document), Value::Object(extra)) = (&mut document, extra) {
        document.extend(extra);
    }
    document
}

/// Formats a number of events, such as `1 event` or `2 events`.
pub(super) fn events(count: u64) -> String {
    if count == 1 { "1 event".into() } else { format!("{count} events") }
}

/// Returns the JSON object that represents an event in the output of `--json`.
pub(super) fn event(listed: &Listed) -> Value {
    let stored = fields!(
        listed: id, event_id, event_type, ordering_key, status, fail_count, created_at, available_at, last_error
    );
    merged(stored, json!({ "age_seconds": listed.age.map(|age| age.as_secs_f64()) }))
}

/// The printed table cuts an event's last error to this many characters.
const ERROR_MAX: usize = 160;

/// For a pipe, the table cuts an event's type and ordering key to this many characters. A terminal gets them whole.
const NAME_MAX: usize = 60;

/// Returns the lines of a table of events.
pub(super) fn table(events: &[Listed]) -> Vec<Line> {
    let terminal = print::terminal();
    let name_max = if terminal.is_some() { usize::MAX } else { NAME_MAX };
    let row = |event: &Listed| {
        vec![
            Cell::new(&event.id.to_string()),
            Cell::new(&event.event_id),
            Cell::new(&cut(&event.event_type, name_max)),
            Cell::new(&cut(event.ordering_key.as_deref().unwrap_or("-"), name_max)),
            Cell::toned(
                Tone::of_status(&event.status),
                if event.status.is_empty() { "-" } else { &event.status },
            ),
            Cell::new(&event.fail_count.to_string()),
            Cell::new(&event.age.map_or("-".into(), text::age)),
            Cell::new(&cut(event.last_error.as_deref().unwrap_or("-"), ERROR_MAX)),
        ]
    };
    let rows: Vec<_> = events.iter().map(row).collect();

    let names = ["ID", "EVENT ID", "TYPE", "KEY", "STATUS", "TRIES", "AGE", "LAST ERROR"];
    let table = Table::new(&names, &rows, terminal);
    let mut lines = table.body(&rows);
    lines.insert(0, table.head());
    lines
}

/// Returns the line that says which events a command has not changed or sent, such as `left 2 events: `. The caller
/// appends the reason.
pub(super) fn left(which: impl Display) -> Line {
    Line::default().toned(Tone::Warning, "left").text(format_args!(" {which}: ")).severity(Severity::Warning)
}

/// A message names at most this many overtaken keys.
const KEYS_SHOWN: usize = 20;

/// Returns the first overtaken keys as a list for a sentence.
pub(super) fn overtaken_keys(keys: &OvertakenKeys) -> String {
    let named = Vec::from_iter(keys.named.iter().take(KEYS_SHOWN).map(|key| format!("{key:?}")));
    let more = if keys.count > named.len() as u64 { ", and more (--json lists up to 1000)" } else { "" };
    format!("{}{more}", named.join(", "))
}
