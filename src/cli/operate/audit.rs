//! The `outboxd audit` command. It prints the missing events as they are found, so that its memory use does not grow
//! with their number.

mod doubts;

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{ArgAction, ArgMatches, Command};
use serde_json::{Value, json};

use super::filter;
use super::report::{events, fields, merged};
use crate::cli::document;
use crate::cli::environment::Environment;
use crate::cli::exit::Exit;
use crate::cli::flags::{self, examples, valued};
use crate::cli::layout::{Cell, Line, Table, Tone};
use crate::cli::progress::{self, Progress};
use crate::cli::{inbox_url, print};
use crate::config::read::Input;
use crate::config::{Problems, Settings};
use crate::diagnosis::peers;
use crate::error::{Error, Kind, Result};
use crate::monitoring::{file, of_audit};
use crate::outbox::{Audit, Audited, Missing, Outbox, When};
use crate::shell;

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
                .help("only this consumer, as named in its inbox [all those of [[queue]]]"),
        )
        .arg(inbox_url::flag())
        .arg(
            valued(GRACE, "grace", "TIME")
                .value_parser(filter::duration)
                .help("events published this recently are not missing yet [max_wait, or 1m]"),
        )
        .arg(filter::after().requires("consumer"))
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
            .mut_arg("filter_limit", |arg| arg.help("stop after N missing events of a consumer"));
    filter::with_settings(command, &["retention"]).after_help(examples(
        "outboxd audit --since 1d",
        "outboxd audit --consumer billing --json | outboxd replay --to billing --ids -",
    ))
}

pub(super) fn audit(matches: &ArgMatches, environment: &Environment) -> std::result::Result<Exit, Problems> {
    if let Err(error) = filter::refuse_times(&filter::read(matches)) {
        return Ok(super::ended(Err(error)));
    }
    let named = filter::one::<String>(matches, "consumer");
    let config = crate::cli::settings::gather("audit", matches, environment).read(Input::for_operator);
    let config = config.map(|config| inbox_url::apply(config, matches, environment));
    let consumers = match (&named, &config) {
        (Some(consumer), _) => vec![consumer.as_str()],
        (None, Ok(config)) => config.consumers().into_iter().map(|(name, _)| name).collect(),
        (None, Err(_)) => Vec::new(),
    };

    let mut results = Vec::new();
    let mut exit = Exit::Configuration;
    if let Ok(config) = &config {
        let audits = Vec::from_iter(consumers.iter().map(|consumer| read(matches, config, consumer)));
        exit = super::ended(audit_each(config, &audits, matches.get_flag("json"), &mut results));
    }

    if let Some(path) = filter::one::<PathBuf>(matches, METRICS_FILE) {
        let audited = results.iter().map(Option::as_ref).chain(std::iter::repeat(None));
        // If no consumer is known, the old file stays, and Prometheus then alerts on its outdated timestamps.
        if !consumers.is_empty() {
            if let Err(error) =
                file::write(&path, &of_audit(&Vec::from_iter(consumers.iter().copied().zip(audited))))
            {
                print::error(error);
                exit = if exit == Exit::Done { Exit::Lost } else { exit };
            }
        }
    }
    config.as_ref().map(|_| exit).map_err(Clone::clone)
}

fn read(matches: &ArgMatches, config: &Settings, consumer: &str) -> Audit {
    let mut audit = Audit::new(consumer);
    let grace = filter::one(matches, GRACE);
    audit.filter = filter::read(matches);
    audit.routing_keys = filter::many(matches, ROUTING_KEY);
    audit.grace = grace.unwrap_or(audit.grace);
    audit.waits_as_queues_say = grace.is_none() && config.queues_of(consumer).next().is_some();
    audit.is_one_of_all = !matches.contains_id("consumer");
    // The events of the last `max_wait` cannot be missing yet, and may fill the whole period of a nightly job.
    if let (Some(When::Ago(period)), true) =
        (&mut audit.filter.published_since, audit.is_one_of_all && grace.is_none())
    {
        let max_wait = config.queues_of(consumer).filter_map(|queue| queue.max_wait).max();
        *period = period.saturating_add(max_wait.unwrap_or_default());
    }
    audit.after = filter::one(matches, "after");
    audit.limit = filter::limit(matches);
    audit
}

/// Runs the audits, and adds their results to `results`. Among all consumers, one that fails does not stop the others.
fn audit_each(
    config: &Settings,
    audits: &[Audit],
    as_json: bool,
    results: &mut Vec<Option<Audited>>,
) -> Result<Exit> {
    let Some(first) = audits.first() else {
        let remedy = "name the relay's configuration with --config, and give it a [[queue]] for each consumer \
            (docs/queues.md); or name one consumer with --consumer, and its events with --type";
        return Err(
            Error::new(Kind::Configuration, "no [[queue]] has a consumer with an inbox").with_remedy(remedy)
        );
    };
    let mut outbox = Outbox::with(config);
    let exit_of = |audited: &Audited| if audited.is_clean() { Exit::Done } else { Exit::Incomplete };
    if !first.is_one_of_all {
        // A mistake in the inbox's URL is reported even while the outbox cannot be reached.
        let audit = Audit { inbox: config.inbox_of(&first.consumer)?, ..first.clone() };
        if as_json {
            document::open();
        }
        warn_of_flags(&mut outbox, &audit)?;
        let audited = list_missing(&mut outbox, &audit, as_json.then_some(&document::begin_events))?;
        document::finished();
        let exit = exit_of(&audited);
        results.push(Some(audited));
        return Ok(exit);
    }

    warn_of_flags(&mut outbox, first)?;
    if as_json {
        document::finished();
        print::line(r#"{"command":"audit","consumers":["#);
    }
    let mut failure = None;
    for (audit, index) in audits.iter().zip(0..) {
        if as_json {
            print::text(if index == 0 { r#"{"events":["# } else { r#",{"events":["# });
        } else if index > 0 {
            print::lines([Line::default()]);
        }
        let result = list_missing(&mut outbox, audit, as_json.then_some(&String::new));
        if let Err(error) = &result {
            if as_json {
                // The second `events` overrides the first, so that a partial list cannot pass for a complete one.
                let fields =
                    json!({ "consumer": audit.consumer, "error": error.to_string(), "events": null })
                        .to_string();
                print::line(format_args!("],{}", fields.trim_start_matches('{')));
            }
            print::error_line(
                Line::default().error(&error.clone().after(&format!("cannot audit {}", audit.consumer))),
            );
            failure.get_or_insert(Exit::from(error.kind()));
        }
        results.push(result.ok());
    }
    if as_json {
        print::line("]}");
    }
    let incomplete = results.iter().flatten().map(exit_of).find(|exit| *exit != Exit::Done);
    Ok(failure.or(incomplete).unwrap_or(Exit::Done))
}

fn warn_of_flags(outbox: &mut Outbox, audit: &Audit) -> Result<()> {
    filter::warn_of_unknown_types(outbox, &audit.filter)?;
    let goes_by_routes = !audit.routing_keys.is_empty() || !outbox.config.queues.is_empty();
    if goes_by_routes && peers::other_routes(outbox)?.is_some() {
        print::warning(
            "a running relay has different routes than this audit, so the audit may expect the wrong events; name the \
             relay's configuration with --config",
        );
    }
    Ok(())
}

/// Runs one audit, and prints the missing events and the summary. For JSON, `opening` returns the text that precedes
/// the first event. On an error, the JSON is left open, so that the caller can add the error and close it.
fn list_missing(outbox: &mut Outbox, audit: &Audit, opening: Option<&dyn Fn() -> String>) -> Result<Audited> {
    let progress = Progress::start("checked");
    let mut has_events = false;
    let mut table = None;
    let mut reached = None;
    let result = outbox.audit(audit, |missing, so_far| {
        if !missing.is_empty() {
            // Without a heading, the events would seem to belong to the previous consumer's summary.
            if audit.is_one_of_all && opening.is_none() && !has_events {
                let heading = Line::new(format_args!("{} has not handled these events:", audit.consumer));
                progress::above(|| print::lines([heading]));
            }
            progress::above(|| match (opening, print::terminal()) {
                (Some(opening), _) => {
                    print_as_json(missing, &if has_events { ",".into() } else { opening() + "\n " })
                }
                (None, None) => print_in_fixed_columns(missing, has_events),
                (None, Some(_)) => print_in_table(missing, &mut table),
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
        print::error(format_args!("the audit is not complete; continue with {}", continuation(audit, after)));
    }
    let audited = result?;

    if let Some(opening) = opening {
        let counts = counts_json(audit, &audited).to_string();
        let opening = if has_events { String::new() } else { opening() };
        print::line(format_args!("{opening}],{}", counts.trim_start_matches('{')));
    } else {
        let gap = has_events.then(Line::default);
        print::lines(gap.into_iter().chain(summary(audit, &audited)).collect::<Vec<_>>());
    }
    doubts::explain(audit, &audited);
    Ok(audited)
}

/// Returns the flags that continue an audit after a row.
fn continuation(audit: &Audit, after: i64) -> String {
    let consumer = if audit.is_one_of_all {
        format!("--consumer {} ", shell::word(&audit.consumer))
    } else {
        String::new()
    };
    format!("{consumer}--after {after}")
}

/// Prints one page of missing events as elements of the JSON array, after `opening`.
fn print_as_json(missing: &[Missing], opening: &str) {
    let events: Vec<_> = missing.iter().map(|event| event_json(event).to_string()).collect();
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

    let mut lines = Vec::new();
    if !audited.types.is_empty() {
        lines.push(format!("types{whose}: {}", audited.types.join(", ")));
    }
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
    lines
        .extend(audited.next_after.map(|after| format!("there may be more: {}", continuation(audit, after))));
    std::iter::once(counts).chain(lines.iter().map(Line::new)).collect()
}

fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at).to_string()
}
