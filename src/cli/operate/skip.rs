//! The `outboxd skip` command, which marks WAITING, FAILED or DEAD events as SKIPPED, and ends the alert about
//! EXPIRED ones.

use clap::{ArgMatches, Command};
use serde_json::Value;

use super::change;
use super::{filter, give_up, report};
use crate::change::{Operation, Performed};
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch, valued};
use crate::cli::layout::Line;
use crate::cli::print;
use crate::config::TableName;
use crate::error::Error;
use crate::outbox::operate::SKIPPABLE;
use crate::outbox::{Outbox, Skip, Status};

const RELAYS_GO_ON: &str =
    "Relays go on sending while skip runs. Stop them first if no selected event may be sent.";

const ABOUT_EXPIRED: &str = "\
    To end the alert about an expired event, give its id or --status expired. The event stays EXPIRED.";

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
                .help("why the events are skipped; stored in their last_error, or in the inbox"),
        )
        .args(give_up::flags());
    let examples = examples(
        "outboxd skip --key order-7 --head --reason 'cancelled by hand'",
        "outboxd skip 4711 --consumer billing --reason 'booked by hand'",
    );
    filter::with_settings(change::flags(command), &["on_dead"])
        .after_help(format!("{RELAYS_GO_ON}\n\n{ABOUT_EXPIRED}\n\n{examples}"))
}

pub(super) fn skip(outbox: &mut Outbox, matches: &ArgMatches) -> Result<Exit, Error> {
    let filter = filter::read(matches);
    let is_unfiltered = filter.is_empty() && !matches.get_flag("all");
    report::refuse_if(
        is_unfiltered,
        "skip: say which events to skip, or use --all for every WAITING, FAILED and DEAD event",
    )?;
    filter::refuse(&filter, &SKIPPABLE, "events of this status are finished and cannot be skipped")?;

    let head_only = matches.get_flag("head");
    let key = filter.ordering_key.clone();
    let reason = filter::one(matches, "reason");
    let skip = Skip {
        filter,
        head_only,
        reason,
        limit: filter::limit(matches),
        dry_run: matches.get_flag("dry-run"),
    };
    let mut skipped = change::perform(outbox, "skip", matches, Operation::Skip(skip))?;

    let mut sentences = Vec::new();
    if let (true, Some(key)) = (head_only, key) {
        skipped.is_filtered_out = false;
        sentences.push(about_head(&key, &skipped.performed, outbox.table()));
    }
    if skipped.performed.changes.examples.iter().any(|event| event.status == Status::Expired.name()) {
        sentences.push(Line::new("an expired event stays EXPIRED, and raises no alert once it is skipped"));
    }
    let why_left = |status| (!SKIPPABLE.contains(&status)).then_some("finished events cannot be skipped");
    let exit = skipped.report(why_left, sentences, Value::Null);
    for sentence in &skipped.performed.in_sources {
        print::error(sentence);
    }
    match skipped.performed.source_error {
        Some(error) => Err(error),
        None => Ok(exit),
    }
}

/// Returns the sentence that says which event `--head` has skipped, or why it has skipped none.
fn about_head(key: &str, Performed { changes, head, .. }: &Performed, table: &TableName) -> Line {
    if let Some(skipped) = changes.examples.first() {
        return Line::new(format_args!("event {}: {}", skipped.id, skipped.event_id));
    }
    let line = Line::new(format_args!("key {key} "));
    let Some(head) = head else { return line.text("is not blocked: it has no unfinished event") };

    let id = head.listed.id;
    if head.standing.blocks_key() {
        return line.text(format_args!("is blocked by event {id}, which was not skipped"));
    }
    let why = head.standing.explanation(Some(table));
    line.text(format_args!("is not blocked: its first event, {id}, is ")).advice(&why)
}
