//! The `outboxd skip` command, which marks WAITING, FAILED or DEAD events as SKIPPED.

use clap::{ArgMatches, Command};
use serde_json::Value;

use super::change::{self, Verb};
use super::{filter, report};
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch, valued};
use crate::cli::layout::Line;
use crate::cli::print;
use crate::error::Error;
use crate::outbox::{self, Changes, Outbox, SKIPPABLE};

const RELAYS_GO_ON: &str = "Relays go on sending while skip runs. Stop them first if no selected event may be sent.\n\
     A running relay can even send one after an earlier event of its ordering key was skipped.";

const LEAVES_SOURCES: &str =
    "skip leaves the rows that are still pending in a source, and a relay will send those";

pub(super) fn command() -> Command {
    let command =
        Command::new("skip").about("Mark WAITING, FAILED or DEAD events SKIPPED, so they are not sent");
    let command = filter::flags_except(command, &["since", "until"])
        .arg(filter::ids())
        .arg(filter::all())
        .arg(
            switch("head", "only the event that blocks the ordering key given with --key")
                .requires("filter_key")
                .help_heading("Which events"),
        )
        .arg(
            valued("reason", "reason", "TEXT")
                .help("why the events are skipped; stored in their last_error column"),
        );
    let examples = examples(
        "outboxd skip --key order-7 --head --reason 'cancelled by hand'",
        "outboxd skip --status dead --cause unroutable --dry-run",
    );
    filter::with_settings(change::flags(command), &["on_dead"])
        .after_help(format!("{RELAYS_GO_ON}\n\n{examples}"))
}

pub(super) fn skip(outbox: &mut Outbox, matches: &ArgMatches) -> Result<Exit, Error> {
    let filter = filter::read(matches);
    let may_be_reason =
        matches.index_of("reason").is_some_and(|reason| matches.index_of("filter_ids") > Some(reason));
    report::refuse_if(
        may_be_reason,
        "skip: put the ids before --reason, and quote a reason of several words",
    )?;
    let is_unfiltered = filter.is_empty() && filter::cause(matches).is_none() && !matches.get_flag("all");
    report::refuse_if(
        is_unfiltered,
        "skip: say which events to skip, or use --all for every WAITING, FAILED and DEAD event",
    )?;
    filter::refuse_blank_error(&filter)?;
    filter::refuse(&filter, &SKIPPABLE, "events of this status are finished and cannot be skipped")?;

    let verb = Verb::Skip;
    let limit = filter::limit(matches);
    let head_only = matches.get_flag("head");
    let mut skipped = change::perform(
        outbox,
        verb,
        matches,
        filter.clone(),
        |outbox, filter, scope, dry_run, should_continue| {
            let reason = filter::one(matches, "reason");
            let skip = outbox::Skip { filter, head_only, reason, limit, dry_run };
            outbox::skip(outbox, &skip, scope, should_continue)
        },
    )?;

    let mut head = None;
    if head_only {
        if let Some(key) = filter.ordering_key {
            skipped.left.clear();
            skipped.is_filtered_out = false;
            head = about_head(outbox, key, &skipped.result.changes);
        }
    }
    let why_left = |status| (!SKIPPABLE.contains(&status)).then_some("finished events cannot be skipped");
    let exit = skipped.report(why_left, Vec::from_iter(head), Value::Null);
    let is_by_filter = filter.events.is_empty() && !head_only;
    if is_by_filter && !outbox.config.sources.is_empty() {
        print::note(LEAVES_SOURCES);
    }
    Ok(exit)
}

/// Returns a sentence that says which event `--head` skipped, or why it skipped none.
fn about_head(outbox: &mut Outbox, key: String, changes: &Changes) -> Option<Line> {
    if let Some(head) = changes.examples.first() {
        return Some(Line::new(format_args!("event {}: {}", head.id, head.event_id)));
    }
    let line = Line::new(format_args!("key {key} "));
    // This query only serves the explanation, so its error is ignored and does not fail the command.
    let head = outbox.head(key).ok()?;
    Some(match head.map(|head| (head.listed.id, head.standing)) {
        Some((id, standing)) if standing.blocks_key() => {
            line.text(format_args!("is blocked by event {id}, which was not skipped"))
        }
        Some((id, standing)) => {
            let why = standing.explanation(Some(outbox.table()));
            line.text(format_args!("is not blocked: its first event, {id}, is ")).advice(&why)
        }
        None => line.text("is not blocked: it has no unfinished event"),
    })
}
