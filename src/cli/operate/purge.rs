//! The `outboxd purge` command, which deletes old finished events, and DEAD ones on request.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use clap::{ArgMatches, Command};
use serde_json::Value;

use super::change;
use super::filter;
use crate::change::Operation;
use crate::cli::exit::Exit;
use crate::cli::flags::examples;
use crate::cli::layout::Line;
use crate::config::settings::form::ambiguous_age;
use crate::error::{Error, Kind};
use crate::outbox::operate::PURGEABLE;
use crate::outbox::{Outbox, Purge, Status};
use crate::text;

pub(super) fn command() -> Command {
    let command = Command::new("purge")
        .about("Delete old PUBLISHED, EXPIRED and SKIPPED events; DEAD ones only with --status dead");
    let command = filter::flags_except(command, &["newer-than", "since", "until"]).mut_arg(
        "filter_older_than",
        |arg| {
            arg.value_parser(age).help("only events finished at least this long ago; overrides --retention")
        },
    );
    filter::with_settings(change::flags(command), &["retention"]).after_help(examples(
        "outboxd purge --older-than 30d",
        "outboxd purge --older-than 90d --status dead --limit 10000 --dry-run",
    ))
}

fn age(text: &str) -> Result<Duration, String> {
    match ambiguous_age(text) {
        Some(why) => Err(why),
        None => filter::duration(text),
    }
}

pub(super) fn purge(
    outbox: &mut Outbox,
    retention: Option<Duration>,
    matches: &ArgMatches,
) -> Result<Exit, Error> {
    let mut filter = filter::read(matches);
    let is_by_retention = filter.older_than.is_none();
    // For `purge`, `--older-than` counts from when the event was finished, not from when it was created.
    let Some(finished_before) = filter.older_than.take().or(retention) else {
        return Err(Error::new(
            Kind::Invalid,
            "purge: say how old the events must be, with --older-than TIME or the setting retention",
        ));
    };
    filter::refuse(&filter, &PURGEABLE, "unfinished events are never purged")?;

    let takes_dead = filter.statuses.contains(&Status::Dead);
    let why_left = |status| match status {
        Status::Waiting | Status::Failed => Some("unfinished events are never purged"),
        Status::Dead if !takes_dead => Some("add --status dead"),
        Status::Expired if is_by_retention => {
            Some("the retention keeps it for a day at least; give --older-than")
        }
        _ => None,
    };
    let dry_run = matches.get_flag("dry-run");
    let purge = Purge { filter, finished_before, limit: filter::limit(matches), after: None, dry_run };
    let operation =
        if is_by_retention { Operation::PurgeByRetention(purge) } else { Operation::Purge(purge) };
    let purged = change::perform(outbox, "purge", matches, operation)?;

    if let Some(why) = &purged.performed.changes.why_kept {
        log::warn!("{why}");
    }
    let cutoff = cutoff(purged.change.scope.began, finished_before);
    Ok(purged.report(why_left, vec![Line::new(cutoff)], Value::Null))
}

/// Returns a sentence that states the cutoff in words and as a timestamp. `now` is in seconds since 1970.
fn cutoff(now: f64, age: Duration) -> String {
    let moment = DateTime::from_timestamp((now - age.as_secs_f64()) as i64, 0);
    let moment = moment.map(|moment| format!(", at {}", moment.to_rfc3339_opts(SecondsFormat::Secs, true)));
    format!("the cutoff was {} ago{}", text::in_words(age), moment.unwrap_or_default())
}
