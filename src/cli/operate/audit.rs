//! The `outboxd audit` command. It prints the missing events as they are found, so that its memory use does not grow
//! with their number.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{ArgAction, ArgMatches, Command};
use serde_json::{Value, json};

use super::filter;
use super::inbox_url;
use super::no_match;
use super::report::{events, fields, merged, overtaken_keys};
use crate::cli::document;
use crate::cli::environment::Environment;
use crate::cli::exit::Exit;
use crate::cli::flags::{self, examples, valued};
use crate::cli::layout::{Cell, Line, Table, Tone};
use crate::cli::print;
use crate::cli::progress::{self, Progress};
use crate::config::Problems;
use crate::config::read::Input;
use crate::diagnosis::peers;
use crate::error::Result;
use crate::monitoring::{file, of_audit};
use crate::outbox::{Audit, Audited, Missing, Outbox};
use crate::text;

/// The clap ids of `--grace`, `--routing-key` and `--metrics-file`. They differ from the relay's settings of the same
/// names, so that an audit that shares the relay's configuration file does not use those settings.
const GRACE: &str = "audit_grace";
const ROUTING_KEY: &str = "audit_routing_key";
const METRICS_FILE: &str = "audit_metrics_file";

const COLUMNS: [&str; 5] = ["ID", "EVENT ID", "PUBLISHED", "TYPE", "KEY"];

pub(super) fn command() -> Command {
    let command = Command::new("audit")
        .about("List the PUBLISHED events that are missing from a consumer's inbox table")
        .arg(
            valued("consumer", "consumer", "NAME")
                .required(true)
                .help("the consumer's name, as stored in the table event_inbox"),
        )
        .arg(inbox_url::flag())
        .arg(
            valued(GRACE, "grace", "TIME")
                .value_parser(filter::duration)
                .help("events published this recently do not count as missing yet [1m]"),
        )
        .arg(filter::after())
        .arg(filter::json())
        .arg(
            valued(METRICS_FILE, "metrics-file", "FILE")
                .value_parser(flags::path())
                .help("write the counts to FILE, for the Prometheus textfile collector"),
        );
    let command =
        filter::flags_except(command, &["id", "status", "older-than", "newer-than", "cause", "error"])
            .arg(
                valued(ROUTING_KEY, "routing-key", "KEY")
                    .action(ArgAction::Append)
                    .help_heading("Which events")
                    .help("only events with this routing key; * and # are wildcards; may be repeated"),
            )
            .mut_arg("filter_limit", |arg| arg.help("stop after N missing events"));
    filter::with_settings(command, &["retention"]).after_help(examples(
        "outboxd audit --consumer billing --type 'order.*' --since 1d",
        "outboxd audit --consumer billing --type 'order.*' --json | outboxd replay --to billing --ids -",
    ))
}

pub(super) fn audit(matches: &ArgMatches, environment: &Environment) -> std::result::Result<Exit, Problems> {
    let mut audit = Audit::new(filter::one::<String>(matches, "consumer").unwrap_or_default());
    audit.filter = filter::read(matches);
    if let Err(error) = filter::refuse_times(&audit.filter) {
        return Ok(super::ended(Err(error)));
    }
    audit.routing_keys = filter::many(matches, ROUTING_KEY);
    audit.grace = filter::one(matches, GRACE).unwrap_or(audit.grace);
    audit.after = filter::one(matches, "after");
    audit.limit = filter::limit(matches);

    let operator = crate::cli::settings::gather("audit", matches, environment).read(Input::for_operator);
    let result = operator.and_then(|config| {
        audit.inbox = inbox_url::read(matches, environment, &config.database)?;
        Ok(list_missing(&mut Outbox::with(&config), &audit, matches.get_flag("json")))
    });

    let mut done = Exit::Done;
    if let Some(path) = filter::one::<PathBuf>(matches, METRICS_FILE) {
        let audited = if let Ok(Ok(audited)) = &result { Some(audited) } else { None };
        if let Err(error) = file::write(&path, &of_audit(&audit.consumer, audited)) {
            print::error(error);
            done = Exit::Lost;
        }
    }
    let exit = result?.map(|audited| if audited.is_clean() { done } else { Exit::Incomplete });
    Ok(super::ended(exit))
}

/// Runs the audit, and prints the missing events and the summary. On an error, the JSON document is left open, so that
/// [`document::fail`] can add the error and close it.
fn list_missing(outbox: &mut Outbox, audit: &Audit, as_json: bool) -> Result<Audited> {
    if as_json {
        document::open();
    }
    filter::warn_of_unknown_types(outbox, &audit.filter)?;
    if !audit.routing_keys.is_empty() && peers::other_routes(outbox)?.is_some() {
        print::warning(
            "a running relay has different routes than this audit, so --routing-key may select the wrong \
             events; name the relay's configuration with --config",
        );
    }

    let progress = Progress::start("checked");
    let mut has_events = false;
    let mut table = None;
    let mut reached = None;
    let result = outbox.audit(audit, |missing, so_far| {
        if !missing.is_empty() {
            progress::above(|| match (as_json, print::terminal()) {
                (true, _) => print_as_json(missing, has_events),
                (false, None) => print_in_fixed_columns(missing, has_events),
                (false, Some(_)) => print_in_table(missing, &mut table),
            });
            has_events = true;
        }
        if let Some(progress) = &progress {
            progress.count().set(so_far.checked());
        }
        reached = so_far.next_after;
        true
    });
    drop(progress);
    if let (Err(_), Some(after)) = (&result, reached) {
        print::error(format_args!("the audit is not complete; continue with --after {after}"));
    }
    let audited = result?;

    if as_json {
        let counts = counts_json(audit, &audited).to_string();
        let opening = if has_events { String::new() } else { document::begin_events() };
        print::line(format_args!("{opening}],{}", counts.trim_start_matches('{')));
    } else {
        let gap = has_events.then(Line::default);
        print::lines(gap.into_iter().chain(summary(audit, &audited)).collect::<Vec<_>>());
    }
    document::finished();

    warn(audit, &audited);
    if audited.checked() + audited.other == 0 && audit.filter.ordering_key.is_some() && audit.after.is_none()
    {
        print::warning(format_args!("no event matches all flags; {}", no_match::EXACT_KEY));
    }
    explain_undecided(audit, &audited);
    Ok(audited)
}

/// Prints which events the audit left out, and which of its counts are uncertain. This goes to standard error, so that
/// the user sees it even if standard output is piped.
fn warn(audit: &Audit, audited: &Audited) {
    let Audited { on_their_way, other, .. } = *audited;
    // Events whose id was used before get a message of their own.
    let not_known = audited.not_known - audited.reused;

    let mut left_out = Vec::new();
    if on_their_way > 0 {
        let grace = humantime::format_duration(audit.grace);
        left_out.push(format!(
            "{on_their_way} possibly still on their way, because they were published within the last \
             {grace} (see --grace)"
        ));
    }
    if not_known > 0 {
        left_out.push(format!(
            "{not_known} that cannot be judged, because they were due before the inbox's beginning or its cutoff, or \
             before the consumer first handled their type (see --since)"
        ));
    }
    if other > 0 {
        left_out.push(format!("{other} of a type or destination that may not be meant for this consumer"));
    }
    if !left_out.is_empty() {
        let total = events(on_their_way + not_known + other);
        print::note(format_args!("left out {total}: {}", left_out.join("; ")));
    }

    warn_of_uncertain_counts(audited);
    warn_of_overtaken_keys(audited);
    if !audit.routing_keys.is_empty() && audited.checked() + other == 0 {
        print::warning(
            "--routing-key matches no event that the other flags select; routing keys are computed \
             from this command's routes, which must be the relay's",
        );
    }
}

fn warn_of_uncertain_counts(audited: &Audited) {
    if audited.unproven > 0 {
        let count = events(audited.unproven);
        print::warning(format_args!(
            "counted {count} as missing, although the consumer has handled no earlier event of their \
             type and destination; check whether its queue was already bound when they were published"
        ));
    }
    if audited.maybe_purged > 0 {
        let count = events(audited.maybe_purged);
        print::warning(format_args!(
            "counted {count} as missing, although they were written before the inbox's oldest row or its cutoff; \
             they may have been handled, if their inbox rows have been deleted since"
        ));
    }
}

fn warn_of_overtaken_keys(audited: &Audited) {
    let Some(keys) = text::counted(audited.overtaken, "ordering key", "ordering keys") else { return };
    print::warning(format_args!(
        "for {keys}, the consumer has handled a later event than a missing one, so a replay would deliver an old \
         state last: {}; replay leaves their events unless it has --allow-overtaken; see docs/audit.md",
        overtaken_keys(&audited.overtaken_keys())
    ));
}

/// Prints why some events may be missing although they are not listed, and how to get a decision about them.
fn explain_undecided(audit: &Audit, audited: &Audited) {
    if audited.maybe_expected > 0 {
        let count = events(audited.maybe_expected);
        let examples = audited.maybe_expected_examples.iter().cloned().collect::<Vec<_>>().join(", ");
        let why = match (audit.filter.event_types.is_empty(), audit.routing_keys.is_empty()) {
            (true, true) => {
                "the consumer had handled no event of their type and destination before, so only its queue's \
                 bindings can tell; name its types with --type"
            }
            (false, true) => {
                "their type does not show whether they reach the consumer's queues; add --routing-key for each \
                 binding key of those queues, and for the name of each queue that gets events directly; or, if a \
                 route sends a type straight to one of those queues, add --type with exactly that type"
            }
            (_, false) => {
                "their route names a queue, or their row an exchange, that may not be the consumer's; if it is, \
                 give --routing-key the queue's exact name, or add --type for such an exchange; otherwise name \
                 only the consumer's types with --type"
            }
        };
        print::error(format_args!("{count} may be missing, such as {examples}: {why}"));
    }
    if audited.maybe_missing > 0 {
        let count = events(audited.maybe_missing);
        print::error(format_args!(
            "{count} may be missing, but the inbox's oldest row is newer; if no inbox rows were deleted, add \
             --since to list these events; otherwise record the time up to which rows were deleted in \
             event_inbox_purged"
        ));
    }
    if let Some(row) = audited.first_reused {
        let count = events(audited.reused);
        print::error(format_args!(
            "{count} may be missing, first in row {row}: the inbox has had the event id for over a day longer than \
             the event exists, so the consumer has probably dropped it as a duplicate; give each event an id that \
             was never used; to have such an event handled, delete its id from the inbox, and replay the event"
        ));
    }
    if let Some(row) = audited.first_unreadable {
        let count = events(audited.unreadable);
        print::error(format_args!(
            "{count} may be missing, but the event id or the time cannot be read, first in row {row}; \
             correct or delete such rows, or begin after them with --after"
        ));
    }
}

/// Prints one page of missing events as elements of the JSON array. `has_events` is true if earlier pages had any.
fn print_as_json(missing: &[Missing], has_events: bool) {
    let events: Vec<_> = missing.iter().map(|event| event_json(event).to_string()).collect();
    let opening = if has_events { ",".into() } else { format!("{}\n ", document::begin_events()) };
    print::line(format_args!("{opening}{}", events.join("\n,")));
}

fn print_in_fixed_columns(missing: &[Missing], has_events: bool) {
    let head = (!has_events).then(|| COLUMNS.map(String::from));
    let line = |[id, event_id, published, event_type, key]: [String; 5]| {
        Line::new(format_args!("{id:<10}  {event_id:<26}  {published:<24}  {event_type:<24}  {key}"))
    };
    print::lines(head.into_iter().chain(missing.iter().map(cells)).map(line).collect::<Vec<_>>());
}

/// The first page decides the widths of the `table`, because later pages are not known yet.
fn print_in_table(missing: &[Missing], table: &mut Option<Table>) {
    let rows: Vec<_> = missing.iter().map(|event| cells(event).map(|text| Cell::new(&text)).into()).collect();
    let table = table.get_or_insert_with(|| {
        let table = Table::new(&COLUMNS, &rows, print::terminal());
        print::lines([table.head()]);
        table
    });
    print::lines(table.body(&rows));
}

fn cells(event: &Missing) -> [String; 5] {
    let published = event.published_at.map_or("-".into(), time);
    let key = event.ordering_key.as_deref().unwrap_or("-");
    [event.id.to_string(), event.event_id.clone(), published, event.event_type.clone(), key.into()]
}

fn event_json(event: &Missing) -> Value {
    let published = json!({ "published_at": event.published_at.map(time) });
    merged(fields!(event: id, event_id, event_type, ordering_key, expired), published)
}

fn counts_json(audit: &Audit, audited: &Audited) -> Value {
    let counts = fields!(
        audited: handled, missing, expired, on_their_way, not_known, other, maybe_purged, maybe_missing
    );
    let about = json!({
        "consumer": audit.consumer,
        "selection": audit.selection(),
        "checked": audited.checked(),
        "undecided": audited.undecided(),
        "known_since": audited.known_since.map(time),
    });
    merged(merged(about, counts), fields!(audited: types, overtaken, overtaken_keys, first_row, next_after))
}

fn summary(audit: &Audit, audited: &Audited) -> Vec<Line> {
    let Audited { handled, missing, expired, not_known, .. } = *audited;
    let whose = if audit.filter.event_types.is_empty() { " that it has handled" } else { "" };
    let tone = if missing > 0 { Tone::Bad } else { Tone::Plain };
    let mut counts = Line::new(format_args!("{}: ", audit.consumer))
        .toned(tone, format_args!("{missing} missing"))
        .text(format_args!(", {handled} handled, of {}", events(audited.checked())));
    if audited.undecided() > 0 {
        let undecided = events(audited.undecided());
        counts = counts.text("; ").toned(Tone::Bad, format_args!("{undecided} undecided"));
    }

    let mut lines = vec![format!("types{whose}: {}", audited.types.join(", "))];
    if expired > 0 {
        lines.push(format!("missing events that are past their deadline: {expired}"));
    }
    if not_known > 0 {
        let since = audited.known_since.map_or("an unknown time".into(), time);
        lines.push(format!(
            "not known: {} (may be handled or missing); the inbox reaches back to {since}",
            events(not_known)
        ));
    }
    if audited.first_row.is_none_or(|row| row > 1) {
        let start = audited.first_row.map_or("is empty".into(), |row| format!("begins at row {row}"));
        lines.push(format!("not checked: any events that were purged from the outbox, which now {start}"));
    }
    lines.extend(audited.next_after.map(|after| format!("there may be more: --after {after}")));
    std::iter::once(counts).chain(lines.iter().map(Line::new)).collect()
}

fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at).to_string()
}
