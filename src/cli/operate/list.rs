//! The `outboxd list` command, which prints the events that match a filter.

use clap::{ArgMatches, Command};
use serde_json::json;

use super::no_match;
use super::{filter, report};
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch};
use crate::cli::print;
use crate::error::Error;
use crate::outbox::operate::report_hidden_rows;
use crate::outbox::{self, Outbox};

/// The number of events that are listed if `--limit` is not given.
const LIMIT: u64 = 100;

pub(super) fn command() -> Command {
    let command = Command::new("list").about("List events, without their payloads");
    let command = filter::flags_except(command, &[])
        .arg(filter::after())
        .arg(switch("newest", "list the newest events (the highest row ids) first"))
        .arg(filter::json());
    filter::with_settings(command, &[]).after_help(examples(
        "outboxd list --status dead",
        "outboxd list --type 'order.*' --newer-than 1h --json",
    ))
}

pub(super) fn list(outbox: &mut Outbox, matches: &ArgMatches) -> Result<Exit, Error> {
    report_hidden_rows(outbox, &["select"])?;
    let mut filter = filter::read(matches);
    let missing = filter::look_up(outbox, &mut filter)?.missing;
    let _errors = print::Last::new(|| {
        for message in missing {
            print::error(message);
        }
    });

    let limit = filter::limit(matches).unwrap_or(LIMIT);
    let after = filter::one(matches, "after");
    let list = outbox::List { filter: filter.clone(), limit, newest: matches.get_flag("newest"), after };
    let listing = outbox.list(&list)?;
    if listing.events.is_empty() && after.is_none() {
        for hint in no_match::hints(&filter) {
            print::note(hint);
        }
    }

    if matches.get_flag("json") {
        let events: Vec<_> = listing.events.iter().map(report::event).collect();
        print::line(json!({ "events": events, "next_after": listing.next_after }));
        return Ok(Exit::Done);
    }
    if listing.events.is_empty() {
        print::line("no events");
    } else {
        print::lines(report::table(&listing.events));
    }
    if let Some(after) = listing.next_after {
        print::line(format_args!("there may be more: --after {after}"));
    }
    Ok(Exit::Done)
}
