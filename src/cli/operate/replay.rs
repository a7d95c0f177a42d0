//! The `outboxd replay` command, which sends PUBLISHED events again to one queue.

mod given_up;
mod guards;
pub(super) mod ids;
mod input;
mod lines;

use std::path::PathBuf;

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::filter;
use super::no_match;
use super::report::{self, events, fields};
use crate::audit::OvertakenKeys;
use crate::cli::environment::Environment;
use crate::cli::exit::Exit;
use crate::cli::flags::{self, examples, switch, valued};
use crate::cli::layout::{Line, Severity};
use crate::cli::progress::{Progress, WorkTotal};
use crate::cli::{inbox_url, print, settings};
use crate::config::read::Input;
use crate::config::{Problems, Settings};
use crate::diagnosis::peers;
use crate::error::{Error, Kind};
use crate::outbox::Outbox;
use crate::replay::{self, Replay, Replayed, Stopped};

/// The table does not record how an event was sent, so a replay cannot tell whether the relay has routes.
const NO_ROUTES: &str = "this replay has no routes, so it sends each payload as it is stored; if the \
    relay's routes set body, headers or content_type, name the file that has those routes with --config";

const OTHER_ROUTES: &str = "a running relay has different routes than this replay, so the consumer may get \
    other bodies from the two; name the relay's configuration with --config";

const SECRET: &str = "a secret payload is never replayed, so the application must write a new event";

pub(super) fn command() -> Command {
    let own =
        ["amqp_url", "window", "window_bytes", "publish_timeout", "payload_max", "on_dead", "retention"];
    let command = Command::new("replay")
        .about("Send PUBLISHED events again, to one queue only")
        .arg(
            valued("to", "to", "QUEUE")
                .required_unless_present("print-schema")
                .help("the queue that receives the events; it must exist"),
        )
        .arg(filter::rate().help("send at most N events per second"))
        .arg(switch("allow-nonempty", "start even if the queue holds messages"))
        .arg(
            switch("allow-overtaken", "also send the events of keys that the audit has found overtaken")
                .requires("ids"),
        )
        .arg(switch("no-deadline", "omit deadlines, and also send events past their deadline"))
        .arg(switch("restart", "start from the beginning instead of resuming an interrupted replay"))
        .arg(switch("dry-run", "count the events that would be sent, and send nothing"))
        .arg(
            switch("print-schema", "print the part of init's SQL that creates the table for checkpoints")
                .conflicts_with("to"),
        )
        .arg(filter::json());
    let ids = valued("ids", "ids", "FILE").value_parser(flags::path()).conflicts_with("filter_id");
    let command =
        filter::flags_except(command, &["status", "older-than", "newer-than", "cause", "error", "limit"])
            .arg(
                ids.help_heading("Which events")
                    .help("only the events in FILE (audit --json, one id per line, or CSV); - is stdin"),
            );
    filter::with_settings(command, &own).after_help(examples(
        "outboxd audit --consumer billing --json | outboxd replay --to billing --ids -",
        "outboxd replay --to search.history --type 'order.*' --rate 500",
    ))
}

pub(super) fn replay(matches: &ArgMatches, environment: &Environment) -> Result<Exit, Problems> {
    let Some(queue) = filter::one::<String>(matches, "to") else {
        let table = settings::gather("replay", matches, environment)
            .read(|input| input.for_database(&["table"]))?
            .table;
        print::line(replay::schema_sql(&table).trim_end());
        return Ok(Exit::Done);
    };
    let config = settings::gather("replay", matches, environment).read(Input::for_relay)?;
    let config = inbox_url::for_queues(config, matches, environment);
    let mut replay = Replay::to(queue);
    replay.filter = filter::read(matches);
    replay.rate = filter::one(matches, "rate");
    replay.allow_nonempty = matches.get_flag("allow-nonempty");
    replay.no_deadline = matches.get_flag("no-deadline");
    replay.restart = matches.get_flag("restart");
    replay.dry_run = matches.get_flag("dry-run");
    Ok(super::ended(perform(&config, replay, matches)))
}

fn perform(config: &Settings, mut replay: Replay, matches: &ArgMatches) -> Result<Exit, Error> {
    filter::refuse_times(&replay.filter)?;
    // Data on standard input suggests a forgotten `--ids -`. That check is skipped with `--id` or `--key`, because the
    // data then usually belongs to a shell's `while read` loop around this command.
    if !["ids", "filter_id", "filter_key"].iter().any(|flag| matches.contains_id(flag)) {
        guards::refuse_input();
    }
    if !replay.dry_run {
        guards::explain_signals();
    }

    let mut outbox = replay::open_outbox(config)?;
    let mut warnings = Vec::from_iter(config.routing.routes.is_empty().then_some(NO_ROUTES));
    warnings.extend(peers::other_routes(&mut outbox)?.map(|_| OTHER_ROUTES));
    for warning in &warnings {
        print::warning(warning);
    }

    filter::warn_of_unknown_types(&mut outbox, &replay.filter)?;
    let names = std::mem::take(&mut replay.filter.events);
    let path = filter::one::<PathBuf>(matches, "ids");
    let ids::FoundRows { rows, not_found, undecided, overtaken, .. } =
        ids::find(&mut outbox, &names, path.as_deref())?;
    if !matches.get_flag("allow-overtaken") {
        replay.overtaken = overtaken;
    }
    replay.rows = (path.is_some() || !names.is_empty()).then_some(rows);
    given_up::warn(&mut outbox, &replay);
    let replayed = send(outbox, &replay)?;

    let not_found = not_found + replayed.gone;
    let (stop_reason, stop_message) = replayed.stopped.map(|why| explain(why, &replay.queue)).unzip();
    if matches.get_flag("json") {
        let more = json!({
            "not_found": not_found,
            "undecided": undecided,
            "stopped": stop_reason,
            "warnings": warnings,
        });
        print::line(report::merged(as_json(&replay, &replayed), more));
    } else {
        print::lines(summary(&replay, &replayed, not_found, undecided));
    }

    let Replayed { sent, other, for_others, expired, erased, overtaken, refused, .. } = replayed;
    if sent + other + for_others + expired + erased + overtaken + refused == 0 && stop_reason.is_none() {
        for hint in no_match::hints_for_replay(&replay.filter) {
            print::note(hint);
        }
    }
    warn_of_drops(&replay.queue, &replayed);
    if let Some(message) = stop_message {
        print::error(message);
    }
    // A pipeline has the exit code of its last command, so the replay passes the audit's doubt on.
    Ok(match (replayed.leaves_work() || undecided > 0, not_found) {
        (true, _) => Exit::Incomplete,
        (false, 0) => Exit::Done,
        (false, _) => Exit::Missing,
    })
}

fn send(outbox: Outbox, replay: &Replay) -> Result<Replayed, Error> {
    let progress = Progress::start(if replay.dry_run { "counted" } else { "sent" });
    let mut sent = None;
    let result = replay.run_on(outbox, |so_far| {
        let is_first_report = sent.is_none();
        if is_first_report {
            if let (Some(progress), Some(rows)) = (&progress, &replay.rows) {
                let left = rows.iter().filter(|row| Some(*row) > so_far.resumed_after).count();
                progress.count().set_total(WorkTotal::About(left as u64));
            }
            say_if_resumed(so_far);
        }
        sent = Some(so_far.sent);
        if let Some(progress) = &progress {
            progress.count().set(so_far.sent);
        }
        true
    });
    drop(progress);

    match (&result, sent) {
        (Ok(replayed), None) => say_if_resumed(replayed),
        (Err(error), Some(sent)) if !replay.dry_run => {
            // A configuration error has its own advice on how to continue.
            let next = if error.kind() == Kind::Configuration {
                ""
            } else {
                "; the same command, without --restart, resumes it"
            };
            print::error(format_args!("sent {} before the replay failed{next}", events(sent)));
        }
        _ => {}
    }
    result
}

fn say_if_resumed(replayed: &Replayed) {
    if let Some(age) = replayed.resumed.map(humantime::format_duration) {
        let position = replayed.resumed_after.map_or("at its start".into(), |row| format!("after row {row}"));
        print::note(format_args!(
            "resuming an interrupted replay {position}; that replay began {age} ago, and a relative --since or \
             --until (such as 2h) counts back from then, not from now"
        ));
    }
}

fn warn_of_drops(queue: &str, Replayed { dropped, maybe_dropped, .. }: &Replayed) {
    if *dropped > 0 {
        print::error(format_args!(
            "queue {queue:?} dropped messages ({dropped}) while it had no consumer; possible causes are a \
             length limit, a TTL, a purged or replaced queue, or a reader that uses basic.get; start the \
             queue's consumer, then audit and replay again with --rate"
        ));
    } else if *maybe_dropped > 0 {
        print::warning(format_args!(
            "the consumers of queue {queue:?} fell behind; if the queue has a length limit or was \
             replaced, the broker may have dropped messages: audit again when the queue is empty"
        ));
    }
}

/// Returns why the replay stopped, as the value of the JSON field `stopped` and as a message for the user.
fn explain(stopped: Stopped, queue: &str) -> (&'static str, String) {
    let (word, why) = match stopped {
        Stopped::QueueNotEmpty(count) => (
            "queue_not_empty",
            format!(
                "still holds messages ({count}), which a replay might duplicate: wait until it is empty, \
                 or add --allow-nonempty"
            ),
        ),
        Stopped::QueueHidden => (
            "queue_hidden",
            "may hold messages, but the broker hides its length from this RabbitMQ user: give the user a \
             permission on the queue, or add --allow-nonempty"
                .into(),
        ),
        Stopped::AnotherReplay => {
            ("another_replay", "is being filled by another replay: wait until that replay has ended".into())
        }
        Stopped::QueueFull => (
            "queue_full",
            "accepted no message within publish_timeout; it is full or not available: the same command, \
             without --restart, resumes the replay"
                .into(),
        ),
        Stopped::Asked => (
            "other",
            "did not get all events: the same command, without --restart, resumes the replay".into(),
        ),
    };
    (word, format!("queue {queue:?} {why}"))
}

fn as_json(replay: &Replay, replayed: &Replayed) -> Value {
    let counts = fields!(
        replayed: sent, other, for_others, for_others_rows, expired, erased, erased_rows, overtaken, refused,
        held_back, dropped, maybe_dropped, postponed, skipped, unaccounted
    );
    let refusals: Vec<_> =
        replayed.refusals.iter().map(|(id, why)| json!({ "id": id, "reason": why })).collect();
    let about = json!({
        "command": "replay",
        "queue": replay.queue,
        "dry_run": replay.dry_run,
        "refusals": refusals,
        "overtaken_keys": replay.overtaken.named,
        "resumed": replayed.resumed.is_some(),
        "resumed_after": replayed.resumed_after,
    });
    report::merged(about, counts)
}

fn summary(replay: &Replay, replayed: &Replayed, not_found: u64, undecided: u64) -> Vec<Line> {
    let would = if replay.dry_run { "would have " } else { "" };
    let mut lines =
        vec![Line::new(format_args!("{would}sent {} to queue {}", events(replayed.sent), replay.queue))];
    let Replayed { skipped, unaccounted, .. } = *replayed;
    let left = [
        (not_found, "not in the outbox, or not PUBLISHED"),
        (undecided, "the audit could not decide whether they are missing; its messages say what to do"),
        (skipped - unaccounted, "already covered by the interrupted replay"),
        (
            unaccounted,
            "covered by the interrupted replay, but not found in the queue, so consumed or lost; an audit \
             tells which, and another replay sends them again",
        ),
        (replayed.postponed, "not part of the interrupted run; the next replay sends them"),
        (
            replayed.other,
            "their route names another queue; to send them too, give their exact type with --type",
        ),
        (replayed.expired, "past the deadline; --no-deadline sends them"),
        (
            replayed.held_back,
            "an earlier event with the same ordering key was refused; to send them anyway, \
             add --on-dead skip",
        ),
        (replayed.refused, "refused"),
    ];
    for (count, why) in left {
        if count > 0 {
            lines.push(report::left(events(count)).text(why));
        }
    }
    for (row, why) in &replayed.refusals {
        lines.push(Line::new(format_args!("  row {row}: {why}")).severity(Severity::Warning));
    }
    if replayed.overtaken > 0 {
        lines.extend(overtaken_lines(replayed.overtaken, &replay.overtaken));
    }
    if replayed.for_others > 0 {
        let rows = Vec::from_iter(replayed.for_others_rows.iter().map(|row| format!("row:{row}"))).join(" ");
        let why = format!(
            "by the configuration, they reach only other queues than this one, such as {rows}; that is fine \
             if --to names the right queue and no route has changed; to send them anyway, select only them, and \
             use a copy of the configuration without this queue's [[queue]]"
        );
        lines.push(report::left(events(replayed.for_others)).text(why));
    }
    if replayed.erased > 0 {
        lines.push(report::left(events(replayed.erased)).text(SECRET));
        let rows = Vec::from_iter(replayed.erased_rows.iter().map(|row| format!("row:{row}")));
        lines.push(Line::new(format_args!("the secret events include {}", rows.join(" "))));
    }
    lines
}

fn overtaken_lines(count: u64, keys: &OvertakenKeys) -> [Line; 2] {
    let has = if keys.are_all_named() { "has" } else { "may have" };
    let why = format!(
        "within their ordering keys, the consumer {has} handled a later event than a missing one, so it could end on \
         an old state; if it does a job for each event, add --allow-overtaken; otherwise see docs/audit.md"
    );
    let named = format!("the overtaken keys are {}", report::overtaken_keys(keys));
    [report::left(events(count)).text(why), Line::new(named)]
}
