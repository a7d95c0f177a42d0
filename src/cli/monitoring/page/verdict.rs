//! The problems in the page's words, each with the commands to run. Pure.

use std::time::SystemTime;

use outboxd::error::Server;
use outboxd::problem::Problem;

use super::words::{ago, count};
use crate::cli::monitoring::numbers::{Became, Numbers, ServerRecord};
use crate::config::TableName;
use crate::{shell, text};

/// From the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Good,
    /// A person is needed, but not now.
    Attention,
    /// Events do not get through.
    Bad,
}

impl Severity {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Attention => "warn",
            Self::Bad => "bad",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Banner {
    pub(super) level: Severity,
    pub(super) text: String,
    pub(super) why: Option<String>,
    /// What it means for the reader.
    pub(super) advice: Option<&'static str>,
    pub(super) commands: Vec<String>,
}

/// At least one verdict. `illness` says why the relay is not alive.
pub(super) fn of(
    numbers: &Numbers,
    illness: Option<String>,
    table: &TableName,
    now: SystemTime,
) -> Vec<Banner> {
    let plain =
        |level, text: &str, why| Banner { level, text: text.into(), why, advice: None, commands: Vec::new() };
    let mut verdicts = Vec::new();
    if illness.is_some() {
        verdicts.push(plain(Severity::Bad, "The relay is stuck: restart it, which loses nothing", illness));
    }
    verdicts.extend(numbers.split.clone().map(|(is_certain, why)| match is_certain {
        true => plain(Severity::Bad, "Events are split between two brokers", Some(why)),
        false => plain(Severity::Attention, "Events may be split between two brokers", Some(why)),
    }));
    verdicts.extend(numbers.problems().iter().filter_map(|it| in_words(it, numbers, table, now)));
    verdicts.extend(numbers.findings.values().flatten().map(|it| {
        plain(if it.is_error() { Severity::Bad } else { Severity::Attention }, &it.text, it.remedy.clone())
    }));
    if numbers.not_gathered.is_some() && !numbers.database.is_down() {
        let why = numbers.not_gathered.clone();
        verdicts.push(plain(Severity::Attention, "A part of the backlog is not known", why));
    }
    if verdicts.is_empty() {
        let text = numbers.last_tick.map_or("The first tick has not ended yet", |_| "All is well");
        verdicts.push(plain(Severity::Good, text, None));
    }
    verdicts
}

fn in_words(problem: &Problem, numbers: &Numbers, table: &TableName, now: SystemTime) -> Option<Banner> {
    let lasts = |it: &ServerRecord| it.since.map_or(String::new(), |at| format!(" for {}", ago(at, now)));
    let counted = |number, one, many| format!("{} {}", count(number), if number == 1 { one } else { many });
    let mut commands = vec![shell::outboxd(problem.command(), table)];
    let (text, why) = match problem {
        Problem::Blocked(reason) => {
            commands = vec!["rabbitmq-diagnostics alarms".into()];
            (format!("The broker has blocked publishers{}", lasts(&numbers.broker)), Some(reason))
        }
        Problem::Unusable(server, reason) => {
            let record = if *server == Server::Broker { &numbers.broker } else { &numbers.database };
            (format!("The {server} has not been usable{}", lasts(record)), Some(reason))
        }
        Problem::TickFailed(reason) => ("The last tick met trouble".into(), Some(reason)),
        Problem::Overdue(age) => (format!("The oldest due event has been due for {}", text::age(*age)), None),
        Problem::Refused(age) => {
            let latest = numbers.failures.iter().find(|it| it.became == Became::Failed).map(|it| &it.reason);
            (
                format!("Events were refused and are tried again, the oldest is {} old", text::age(*age)),
                latest,
            )
        }
        Problem::Unmarked(events) => {
            let one = "event is confirmed, and the table refuses to have it marked";
            let many = "events are confirmed, and the table refuses to have them marked";
            (counted(*events, one, many), numbers.not_marked.as_ref())
        }
        Problem::Dead(events) => {
            commands.push(shell::outboxd("retry --status dead", table));
            (
                counted(*events, "dead event waits", "dead events wait") + " for a person",
                numbers.dead_cause.as_ref(),
            )
        }
        Problem::BlockedKeys(keys) => {
            commands.clear();
            (
                counted(*keys, "key is blocked by its", "keys are blocked by their")
                    + " first event, see below",
                None,
            )
        }
        // `Refused` covers the first, and the page is served by a relay that runs.
        Problem::BackingOff(_) | Problem::Unattended { .. } => return None,
    };
    let advice = match problem {
        Problem::Blocked(_) | Problem::Unusable(..) => {
            Some("Nothing is lost. The relay goes on by itself as soon as the server can be used.")
        }
        Problem::Dead(_) => Some("Fix the cause first, then retry."),
        _ => None,
    };
    let level = if problem.is_urgent() { Severity::Bad } else { Severity::Attention };
    Some(Banner { level, text, why: why.cloned(), advice, commands })
}

/// What a browser's tab shows.
pub(super) fn title(verdicts: &[Banner]) -> &'static str {
    match verdicts.iter().map(|it| it.level).max() {
        Some(Severity::Bad) => "outboxd: trouble",
        Some(Severity::Attention) => "outboxd: needs a look",
        _ => "outboxd: well",
    }
}
