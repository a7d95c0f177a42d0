//! `outboxd alerts`: prints each problem that needs a person now, and nothing if there is none.

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::exit::Exit;
use super::flags::{duration, examples, settings, switch, valued};
use super::layout::{Line, Severity, Tone};
use super::print;
use crate::config::Settings;
use crate::config::queue::WAIT_MAX;
use crate::diagnosis::{Alert, Verdict};

const MAX_WAIT: &str = "max_wait";

/// The settings that say where the servers are, when an event should have been sent, and what else is looked at.
const SETTINGS: [&str; 14] = [
    "database_url",
    "amqp_url",
    "table",
    "time_zone",
    "open_timeout",
    "interval",
    "min_age",
    "max_age",
    "max_failures",
    "on_dead",
    "retention",
    "alert_queues",
    "alert_queue_max",
    "alert_ignore",
];

/// Returns the definition of the `alerts` command and its flags.
pub(super) fn command() -> Command {
    let max_wait = valued(MAX_WAIT, "max-wait", "TIME").value_parser(duration);
    settings(Command::new("alerts"), &SETTINGS)
        .about("Print the problems that need a person now, or nothing (for cron)")
        .arg(max_wait.help("how long an event may wait for the relay, and for its consumer [5m]"))
        .arg(switch("json", "print JSON"))
        .after_help(examples(
            "outboxd alerts",
            "outboxd alerts --max-wait 1h --config /etc/outboxd/outboxd.toml",
        ))
}

/// Prints the alerts. A server that could not be looked at decides the exit code.
pub(super) fn alerts(config: &Settings, matches: &ArgMatches) -> Exit {
    let wait_max = matches.get_one(MAX_WAIT).copied().unwrap_or(WAIT_MAX);
    let Verdict { alerts, failures } = Verdict::of(config, wait_max);
    if matches.get_flag("json") {
        let alerts: Vec<Value> = alerts.iter().map(as_json).collect();
        print::line(json!({ "alerts": alerts }));
    } else {
        let line = |alert: &Alert| {
            Line::default().finding(&alert.finding).headed(Tone::Bad, "alert:").severity(Severity::Alert)
        };
        print::lines(alerts.iter().map(line).collect::<Vec<_>>());
    }

    match failures.first() {
        Some(error) => error.kind().into(),
        None if alerts.is_empty() => Exit::Done,
        None => Exit::Incomplete,
    }
}

fn as_json(Alert { finding, queue }: &Alert) -> Value {
    json!({ "item": finding.item, "text": finding.text, "remedy": finding.remedy, "queue": queue })
}
