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
use crate::outbox::operate::SKIPPABLE;
use crate::outbox::{self, Changes, Filter, Outbox, Status};
use crate::source::{self, Counting};

const RELAYS_GO_ON: &str =
    "Relays go on sending while skip runs. Stop them first if no selected event may be sent.";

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
    let is_unfiltered = filter.is_empty() && !matches.get_flag("all");
    report::refuse_if(
        is_unfiltered,
        "skip: say which events to skip, or use --all for every WAITING, FAILED and DEAD event",
    )?;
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
            outbox::operate::skip(outbox, &skip, scope, should_continue)
        },
    )?;

    let mut head = None;
    if let (true, Some(key)) = (head_only, &filter.ordering_key) {
        skipped.is_filtered_out = false;
        head = Some(about_head(outbox, key, &skipped.changes)?);
    }
    let mut leaves_work = head.as_ref().is_some_and(|head| head.is_left);
    let why_left = |status| (!SKIPPABLE.contains(&status)).then_some("finished events cannot be skipped");
    let exit = skipped.report(why_left, Vec::from_iter(head.map(|head| head.line)), Value::Null);

    if !head_only {
        for sentence in rows_in_sources(outbox, &filter)? {
            print::error(sentence);
            leaves_work = true;
        }
    }
    Ok(if exit == Exit::Done && leaves_work { Exit::Incomplete } else { exit })
}

/// What `--head` has done.
struct AboutHead {
    /// This sentence says which event was skipped, or why none was.
    line: Line,
    /// True if the key's first event was not skipped, although it blocks the key or may do so again.
    is_left: bool,
}

fn about_head(outbox: &mut Outbox, key: &str, changes: &Changes) -> Result<AboutHead, Error> {
    if let Some(head) = changes.examples.first() {
        let line = Line::new(format_args!("event {}: {}", head.id, head.event_id));
        return Ok(AboutHead { line, is_left: false });
    }
    let line = Line::new(format_args!("key {key} "));
    let Some(head) = outbox.head(key.into())? else {
        return Ok(AboutHead {
            line: line.text("is not blocked: it has no unfinished event"),
            is_left: false,
        });
    };

    let id = head.listed.id;
    if head.standing.blocks_key() {
        let line = line.text(format_args!("is blocked by event {id}, which was not skipped"));
        return Ok(AboutHead { line, is_left: true });
    }
    let why = head.standing.explanation(Some(outbox.table()));
    let line = line.text(format_args!("is not blocked: its first event, {id}, is ")).advice(&why);
    // An event that has failed is between two back-offs, and is probably the one that the user meant.
    Ok(AboutHead { line, is_left: head.listed.fail_count > 0 })
}

/// Returns a sentence for each source with pending rows that the filter may select once they are in the outbox.
fn rows_in_sources(outbox: &mut Outbox, filter: &Filter) -> Result<Vec<String>, Error> {
    let takes_waiting = filter.statuses.is_empty() || filter.statuses.contains(&Status::Waiting);
    if outbox.config.sources.is_empty()
        || !takes_waiting
        || !filter.events.is_empty()
        || filter.cause.is_some()
        || filter.error.is_some()
    {
        return Ok(Vec::new());
    }

    let counting = filter.older_than.map_or(Counting::Pending, Counting::PendingAndLate);
    let mut sentences = Vec::new();
    let sources = Vec::from_iter(outbox.config.sources.iter().map(|source| filter.narrow(source)));
    for survey in source::survey(outbox, &sources, counting)? {
        let rows = match survey.pending {
            _ if filter.older_than.is_some() && survey.late == Some(0) => continue,
            Some(0) => continue,
            Some(count) => format!("the matching pending rows of source {} ({count})", survey.name),
            None => format!("any pending rows of source {}, which could not be counted", survey.name),
        };
        sentences.push(format!(
            "skip has left {rows}; a relay will send them, unless you mark them as done in that table"
        ));
    }
    Ok(sentences)
}
