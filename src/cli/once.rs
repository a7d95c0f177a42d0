//! `outboxd once`: publishes the due events, and prints a one-line summary.

mod run;

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use chrono::{DateTime, SecondsFormat, Utc};
use clap::{ArgMatches, Command, value_parser};
use humantime::format_duration;
use serde_json::{Value, json};

use super::exit::Exit;
use super::flags::{duration, switch, valued};
use super::layout::Line;
use super::operate::merged;
use super::print;
use super::progress::{Progress, WorkTotal};
use super::signals;
use super::systemd::Manager;
use crate::config::Settings;
use crate::event::Tally;
use crate::monitoring::{self, LastRun};
use crate::outbox::{Backlog, Outbox};
use crate::relay::Trouble;
use crate::shell;
use crate::text::at_least;
use run::RunSummary;

const MAX_DURATION: &str = "max_duration";
const MAX_EVENTS: &str = "max_events";

/// The options of `outboxd once`: the limits of the run, and how it reports.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Once {
    /// The run claims no more events after it has lasted this long.
    pub(crate) max_duration: Option<Duration>,
    /// The run claims at most this many events.
    pub(crate) max_events: Option<u64>,
    /// This is true if the summary is printed as JSON.
    pub(crate) json: bool,
}

/// Adds the flags that only `once` has.
pub(super) fn flags(command: Command) -> Command {
    let time = valued(MAX_DURATION, "max-duration", "TIME").value_parser(duration);
    let events = valued(MAX_EVENTS, "max-events", "N").value_parser(value_parser!(u64).range(1..));
    let preview = switch("dry-run", "show what would be published, without sending or changing anything");
    command
        .arg(time.help("stop taking new events after this time, such as 50s"))
        .arg(events.help("process at most N events"))
        .arg(switch("json", "print the summary as JSON"))
        .arg(preview.conflicts_with_all([MAX_DURATION, MAX_EVENTS]))
        .arg(
            switch("payload", "with --dry-run: print whole messages (a sample for an idle source)")
                .requires("dry-run"),
        )
}

/// Returns the options that the flags of `once` set.
pub(super) fn read(matches: &ArgMatches) -> Once {
    Once {
        max_duration: matches.get_one(MAX_DURATION).copied(),
        max_events: matches.get_one(MAX_EVENTS).copied(),
        json: matches.get_flag("json"),
    }
}

/// Publishes the due events, writes the metrics file if one is configured, and prints the summary.
pub(crate) fn once(config: Settings, options: &Once) -> Exit {
    let began = Instant::now();
    let metrics_file = config.metrics_file.clone();
    let Settings { min_age, grace, .. } = config;
    let run = relay(config, options);
    let Ending { error, exit } = match &run {
        Some(run) => run.ending(grace),
        None => Ending { error: None, exit: Exit::Internal },
    };

    // The metrics file is written before the summary is printed, because printing may block on a slow reader.
    if let Some(path) = metrics_file {
        let run = run.as_ref();
        let last = LastRun {
            ended: SystemTime::now(),
            took: began.elapsed(),
            tally: run.map(|run| run.tally).unwrap_or_default(),
            succeeded: run.is_some_and(|run| run.ended && run.trouble.is_none() && run.unusable.is_none()),
            exit_code: exit.code(),
            silent: run.map(|run| run.silent.clone()).unwrap_or_default(),
            figures: run.and_then(|run| run.figures.clone()),
        };
        // A failure does not change the exit code, which describes the run.
        if let Err(error) = monitoring::write_last_run(&path, &last) {
            print::error(error);
        }
    }

    match run {
        Some(run) if options.json => print::line(run.json(options, error.as_ref().map(Line::plain), exit)),
        Some(run) if run.tally.claimed > 0 || error.is_none() => print::line(run.text(options, min_age)),
        _ => {}
    }
    if let Some(error) = error {
        print::error_line(error);
    }
    exit
}

/// Runs the relay once. Returns `None` if the run could not start or panicked; the reason has then been printed.
fn relay(config: Settings, options: &Once) -> Option<RunSummary> {
    let (over, grace_is_over) = crossbeam_channel::bounded(1);
    let stop = signals::listen(config.grace, Manager::default(), Some(over))?;
    let progress = start_progress(&config, options);
    match run::run(config, options, stop, grace_is_over, progress.as_ref().map(Progress::count)) {
        Ok(summary) => summary,
        Err(error) => {
            print::error(format_args!("starting a thread failed: {error}"));
            None
        }
    }
}

fn overdue(grace: Duration, was_signalled: bool) -> String {
    if was_signalled {
        format!(
            "the run did not stop within its grace period of {grace:?} after the signal. \
             Events that were in flight will be sent again"
        )
    } else {
        format!(
            "the run did not stop within its grace period of {grace:?} after --max-duration. \
             Events that were in flight will be sent again"
        )
    }
}

/// Starts the progress line if standard error is a terminal. A second database session counts the due events in the
/// background, to give the line its total.
fn start_progress(config: &Settings, options: &Once) -> Option<Progress> {
    let progress = Progress::start("relayed")?;
    let count = progress.count();
    let max_events = options.max_events.unwrap_or(u64::MAX);
    let mut outbox = Outbox::with(config);
    // If the thread cannot start or the count fails, the progress line shows no total.
    let _ = thread::Builder::new().name("outboxd-count".into()).spawn(move || {
        if let Ok(backlog) = outbox.backlog() {
            count.set_total(WorkTotal::About(count.done().saturating_add(backlog.due).min(max_events)));
        }
    });
    Some(progress)
}

fn since(trouble: &Trouble) -> Line {
    let Trouble { error, since, .. } = trouble;
    let since = DateTime::<Utc>::from(*since).to_rfc3339_opts(SecondsFormat::Secs, true);
    Line::default().error(error).text(format_args!(" (since {since})"))
}

/// The limit that has ended a run.
struct Limit {
    /// The flag with its value, such as `--max-events 100`.
    flag: String,
    /// The limit's name in the JSON summary.
    name: &'static str,
}

/// The error message and the exit code with which `once` ends.
struct Ending {
    /// The error to print, if there is one.
    error: Option<Line>,
    exit: Exit,
}

impl Once {
    fn limit(&self, tally: &Tally) -> Limit {
        let of_events = |events| Limit { flag: format!("--max-events {events}"), name: MAX_EVENTS };
        match (self.max_events, self.max_duration) {
            (Some(events), None) => of_events(events),
            (Some(events), _) if tally.claimed >= events => of_events(events),
            (_, time) => {
                let time = format_duration(time.unwrap_or_default());
                Limit { flag: format!("--max-duration {time}"), name: MAX_DURATION }
            }
        }
    }
}

impl RunSummary {
    fn ending(&self, grace: Duration) -> Ending {
        let error =
            self.backlog.as_ref().and_then(|backlog| backlog.as_ref().err()).or(self.unusable.as_ref());
        match (&self.trouble, error) {
            (Some(trouble), _) => Ending { error: Some(since(trouble)), exit: trouble.error.kind().into() },
            (None, Some(error)) => {
                Ending { error: Some(Line::default().error(error)), exit: error.kind().into() }
            }
            _ if !self.ended => {
                Ending { error: Some(Line::new(overdue(grace, self.stopped))), exit: Exit::Unavailable }
            }
            _ if self.leaves_work => Ending { error: None, exit: Exit::Incomplete },
            _ => Ending { error: None, exit: Exit::Done },
        }
    }

    fn text(&self, options: &Once, min_age: Duration) -> String {
        let left = if self.drained { "no more events are due" } else { "more events are due" };
        match &self.backlog {
            Some(Ok(backlog)) => nothing_due(backlog, min_age, &self.backoff_note),
            _ if self.is_uncounted => format!(
                "0 due; many scheduled, backing off or held back: to count these events, run {}",
                shell::command("status", None)
            ),
            _ if self.at_bound => {
                let flag = options.limit(&self.tally).flag;
                format!("{}; stopped by {flag}, {left}", self.tally)
            }
            _ => self.tally.to_string(),
        }
    }

    fn json(&self, options: &Once, error: Option<&str>, exit: Exit) -> Value {
        let backlog = self.backlog.as_ref().and_then(|backlog| backlog.as_ref().ok());
        let not_due = backlog.map(|backlog| {
            json!({
                "young": backlog.young,
                "backing_off": backlog.backing_off,
                "scheduled": backlog.scheduled,
                "held_back": backlog.held_back,
                "being_sent": backlog.due,
            })
        });
        let limit = options.limit(&self.tally).name;
        let summary = json!({
            "seconds": self.took.as_secs_f64(),
            "stopped": self.stopped,
            "limit": self.at_bound.then_some(limit),
            "leaves_work": self.leaves_work,
            "not_due": not_due,
            "not_due_more": backlog.map(|backlog| backlog.more),
            "error": error,
            "exit_code": exit.code(),
        });
        merged(self.tally.all_counts().into_iter().collect(), summary)
    }
}

/// Returns the summary for a run that found no due event: how many events wait for each reason, with a hint where a
/// command helps. `backoff_note` is appended to the part about events that back off.
pub(super) fn nothing_due(backlog: &Backlog, min_age: Duration, backoff_note: &str) -> String {
    let at_least = at_least(backlog.more);
    let young = match min_age {
        Duration::ZERO => "dated up to a minute ahead of the database's clock".into(),
        _ => format!(
            "younger than min_age {}: to send without waiting, use --min-age 0s",
            format_duration(min_age)
        ),
    };
    let reasons = [
        (backlog.young, young),
        (backlog.backing_off, format!("failed and backing off{backoff_note}")),
        (backlog.scheduled, "scheduled for later".into()),
        (
            backlog.held_back,
            format!(
                "held back by the first event of their key: {} shows that event",
                shell::command("status", None)
            ),
        ),
        (backlog.due, "locked by another session, or due only since this run".into()),
    ];

    let mut text = String::from("0 due");
    for (count, reason) in reasons.iter().filter(|(count, _)| *count > 0) {
        text += &format!("; {at_least}{count} {reason}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Backlog;

    #[test]
    fn the_summary_says_why_waiting_events_are_not_due() {
        let backlog = Backlog { young: 1, ..Backlog::default() };
        assert_eq!(
            nothing_due(&backlog, Duration::from_secs(30), ""),
            "0 due; 1 younger than min_age 30s: to send without waiting, use --min-age 0s"
        );
        let backlog = Backlog { due: 4, backing_off: 2, scheduled: 3, ..Backlog::default() };
        assert_eq!(
            nothing_due(&Backlog { more: true, ..backlog }, Duration::from_secs(30), ""),
            "0 due; at least 2 failed and backing off; at least 3 scheduled for later; at least 4 locked by another \
             session, or due only since this run"
        );
    }

    #[test]
    fn a_run_exits_with_0_only_if_it_has_ended_and_leaves_no_work() {
        let ended = || RunSummary { ended: true, ..RunSummary::default() };
        for (run, exit) in [
            (ended(), Exit::Done),
            (RunSummary { leaves_work: true, ..ended() }, Exit::Incomplete),
            (RunSummary::default(), Exit::Unavailable),
        ] {
            assert_eq!(run.ending(Duration::ZERO).exit, exit);
        }
    }
}
