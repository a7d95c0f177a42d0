//! The `outboxd retry` command, which makes events due again, so that a relay sends them.

use std::time::Duration;

use clap::{ArgMatches, Command};
use serde_json::json;

use super::change;
use super::filter;
use super::report::{self, refuse_if};
use crate::change::Operation;
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch, valued};
use crate::cli::layout::Line;
use crate::cli::print;
use crate::error::Error;
use crate::outbox::operate::RETRYABLE;
use crate::outbox::{Changes, Deadline, Filter, Outbox, Retry, Status};
use crate::text;

const ABOUT_SKIPPED: &str = "\
    To retry a skipped event, give its id or --status skipped. An event that is scheduled for later\n\
    keeps its time. Any other is sent as a possible duplicate, and arrives out of order if later\n\
    events of its key were published meanwhile. An event that the application has cancelled is\n\
    retried only by its id.";

const ABOUT_PUBLISHED: &str = "\
    With --status published, give the events' ids, or both --since and --until. If you give no\n\
    ids, --until must be a fixed time and not an age, so that a second run does not send the\n\
    same events again.";

const DUE_NOW: &str = "to make such an event due now, retry it by its id, without --rate";

pub(super) fn command() -> Command {
    let command = Command::new("retry")
        .about("Make DEAD and FAILED events due again now; --status selects other statuses");
    let command = filter::flags_except(command, &[])
        .arg(filter::ids())
        .arg(filter::all())
        .arg(filter::rate().help("spread the events' due times, so that N become due per second"))
        .arg(
            valued("retry_expires_in", "expires-in", "TIME")
                .value_parser(filter::duration)
                .help("give each event a new deadline, this long after it becomes due"),
        )
        .arg(
            switch("no-deadline", "remove the events' deadlines, so that they do not expire")
                .conflicts_with("retry_expires_in"),
        );
    let examples = examples(
        "outboxd retry --status dead --type 'order.*' --dry-run",
        "outboxd retry --status published --since 2026-01-31T10:00:00Z --until 2026-01-31T12:00:00Z",
    );
    filter::with_settings(change::flags(command), &[])
        .mut_args(|arg| match arg.get_long() {
            Some("until") => arg.help("only events published up to TIME, such as 2026-01-31T12:00:00Z"),
            _ => arg,
        })
        .after_help(format!("{ABOUT_SKIPPED}\n\n{ABOUT_PUBLISHED}\n\n{examples}"))
}

pub(super) fn retry(outbox: &mut Outbox, matches: &ArgMatches) -> Result<Exit, Error> {
    let filter = filter::read(matches);
    let deadline = match filter::one(matches, "retry_expires_in") {
        Some(life) => Deadline::Within(life),
        None if matches.get_flag("no-deadline") => Deadline::Drop,
        None => Deadline::Keep,
    };
    check(&filter, matches, deadline)?;
    if let Some(until) = filter.published_until {
        let now = outbox.now()?;
        let since = filter.published_since.map(|since| since.epoch(now));
        let until = until.epoch(now);
        refuse_if(until > now, "--until: this time is in the future; expected a time in the past")?;
        refuse_if(since > Some(until), "--until: this time is before --since, so no event can match")?;
    }

    let rate = filter::one(matches, "rate");
    let dry_run = matches.get_flag("dry-run");
    let retry = Retry { filter: filter.clone(), deadline, rate, limit: filter::limit(matches), dry_run };
    let retried = change::perform(outbox, "retry", matches, Operation::Retry(retry))?;
    let changes = &retried.performed.changes;
    let Changes { erased, scheduled, cancelled, due_too_late, .. } = changes;
    let _warning = print::Last::new(|| {
        if *due_too_late > 0 {
            warn_of_deadlines(*due_too_late, dry_run);
        }
    });

    let mut sentences = Vec::new();
    if *scheduled > 0 {
        let left = report::left(report::events(*scheduled));
        sentences.push(left.text(format_args!("already scheduled by an earlier retry; {DUE_NOW}")));
    }
    if *cancelled > 0 {
        let left = report::left(report::events(*cancelled));
        sentences.push(left.text("cancelled by the application; such an event is retried only by its id"));
    }
    if *erased > 0 {
        sentences.push(report::left(report::events(*erased)).text(report::ERASED));
    }
    if changes.overdue > 0 {
        let left = report::left(report::events(changes.overdue));
        sentences.push(left.text("past the deadline; give --expires-in or --no-deadline"));
    }
    let last_due = rate.map(|rate| retried.count().saturating_sub(1) as f64 / rate);
    if retried.count() > 0 {
        if let Some(Ok(wait)) = last_due.map(Duration::try_from_secs_f64) {
            sentences.push(Line::new(format_args!("the last retried event is due in {}", text::age(wait))));
        }
    }
    if filter.statuses.contains(&Status::Published) {
        let count = report::events(changes.matched);
        sentences.push(Line::new(format_args!("matched {count}; purged events cannot be matched")));
    }
    let undoes_skip =
        changes.examples.iter().any(|event| Status::parse(&event.status) == Some(Status::Skipped));
    if undoes_skip {
        sentences.push(Line::new(
            "a skipped event keeps a future schedule, and may arrive after later events of its key",
        ));
    }

    let why_left = |status| match status {
        _ if filter.statuses.contains(&status) => None,
        Status::Published => Some("add --status published to send it again"),
        Status::Expired => Some("add --status expired, with --expires-in TIME or --no-deadline"),
        _ => None,
    };
    let fields = json!({
        "last_due_in_seconds": last_due, "scheduled": scheduled, "erased": erased, "cancelled": cancelled
    });
    let exit = retried.report(why_left, sentences, fields);
    if let Some(retention) = retried.performed.exceeded_retention {
        print::error(format_args!(
            "--since reaches back further than the retention of {}, so events of that period may have been deleted",
            text::in_words(retention)
        ));
    }
    Ok(exit)
}

/// Warns of events that will expire while they wait for their turn. The warning goes to standard error, so that it also
/// appears with `--json`.
fn warn_of_deadlines(count: u64, dry_run: bool) {
    let count = report::events(count);
    if dry_run {
        print::warning(format_args!(
            "at this --rate, {count} would be due only after the deadline, and expire unsent; \
             give a higher --rate, --expires-in or --no-deadline"
        ));
    } else {
        print::warning(format_args!(
            "at this --rate, {count} will be due only after the deadline, and expire unsent; {DUE_NOW}"
        ));
    }
}

/// Returns a usage error if no events are selected, or if the chosen statuses cannot be retried with the given flags.
fn check(filter: &Filter, matches: &ArgMatches, deadline: Deadline) -> Result<(), Error> {
    let is_unfiltered = filter.is_empty() && !matches.get_flag("all");
    refuse_if(
        is_unfiltered,
        "retry: say which events to retry, or use --all for every DEAD event and every \
         FAILED event that is backing off",
    )?;
    filter::refuse(filter, &RETRYABLE, "events of this status cannot be retried")?;

    let is_futile = filter.statuses.contains(&Status::Expired) && deadline == Deadline::Keep;
    refuse_if(
        is_futile,
        "--status expired: these events would expire again; give --expires-in TIME or --no-deadline",
    )?;

    refuse_if(
        filter.lacks_bounds(),
        "--status published: name the events with --id, or give both --since and --until; --until must be a \
         fixed time in the past, such as 2026-01-31T12:00:00Z, \
         so that a second run does not send the same events again",
    )
}
