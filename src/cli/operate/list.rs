//! The `outboxd list` command, which prints the events that match a filter.
//!
//! The list is printed page by page, so its memory does not grow with `--limit`. No transaction is open while a page is
//! printed, because a reader such as `less` may keep the command waiting, and with it a migration.

use clap::{ArgMatches, Command};
use serde_json::json;

use super::no_match;
use super::{filter, report};
use crate::cli::exit::Exit;
use crate::cli::flags::{examples, switch, valued};
use crate::cli::progress::Progress;
use crate::cli::{document, print};
use crate::error::Error;
use crate::outbox::operate::list::{Header, Pages};
use crate::outbox::operate::report_hidden_rows;
use crate::outbox::{self, Listed, Outbox};

/// The number of events that are listed if `--limit` is not given.
const LIMIT: u64 = 100;

/// Each page but the last has at least this many events.
const PAGE_EVENTS: usize = 1_000;

pub(super) fn command() -> Command {
    let command = Command::new("list").about("List events, without their payloads");
    let command = filter::flags_except(command, &[])
        .arg(
            valued("filter_header", "header", "NAME=VALUE")
                .value_parser(header)
                .help_heading("Which events")
                .help("only events with this header, such as order=7, as a number or a text"),
        )
        .arg(filter::after())
        .arg(switch("newest", "list the newest events (the highest row ids) first"))
        .arg(filter::json());
    filter::with_settings(command, &[])
        .after_help(examples("outboxd list --status dead", "outboxd list --header order=7 --since 1d --json"))
}

/// An empty value is refused, because it usually comes from a variable that is not set.
fn header(text: &str) -> Result<Header, &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok(Header { name: name.into(), value: value.into() })
        }
        _ => Err("expected a header's name and its value, such as order=7"),
    }
}

pub(super) fn list(outbox: &mut Outbox, matches: &ArgMatches) -> Result<Exit, Error> {
    let mut filter = filter::read(matches);
    let after = filter::one(matches, "after");
    let mut _errors = None;
    let (mut pages, first) = outbox.together(|outbox| {
        report_hidden_rows(outbox, &["select"])?;
        let missing = filter::look_up(outbox, &mut filter)?.missing;
        _errors = Some(print::Last::new(|| {
            for message in missing {
                print::error(message);
            }
        }));

        let limit = filter::limit(matches).unwrap_or(LIMIT);
        let list = outbox::List { filter: filter.clone(), limit, newest: matches.get_flag("newest"), after };
        let mut pages = Pages::open(outbox, &list, filter::one(matches, "filter_header"))?;
        let first = next_page(outbox, &mut pages)?;
        Ok::<_, Error>((pages, first))
    })?;
    if first.is_empty() && after.is_none() {
        for hint in no_match::hints(&filter) {
            print::note(hint);
        }
    }

    if matches.get_flag("json") {
        print_as_json(outbox, &mut pages, first)?;
    } else {
        print_as_table(outbox, &mut pages, first)?;
    }
    Ok(Exit::Done)
}

/// Returns the next page, which is empty only at the end of the list.
fn next_page(outbox: &mut Outbox, pages: &mut Pages) -> Result<Vec<Listed>, Error> {
    let progress = Progress::start("searched");
    let show = |rows| {
        if let Some(progress) = &progress {
            progress.count().add(rows);
        }
    };
    outbox.together(|outbox| pages.read(outbox, PAGE_EVENTS, show))
}

/// Prints the list as one line. After an error the document is still open, and [`document::fail`] closes it.
fn print_as_json(outbox: &mut Outbox, pages: &mut Pages, mut page: Vec<Listed>) -> Result<(), Error> {
    print::text(document::begin_bare_events());
    let mut separator = "";
    while !page.is_empty() {
        let events: Vec<_> = page.iter().map(|event| report::event(event).to_string()).collect();
        print::text(&format!("{separator}{}", events.join(",")));
        separator = ",";
        // A progress line would overwrite the unfinished line on a terminal.
        page = outbox.together(|outbox| pages.read(outbox, PAGE_EVENTS, drop))?;
    }
    print::line(format_args!(r#"],"next_after":{}}}"#, json!(pages.next_after())));
    document::finished();
    Ok(())
}

/// Each page has the widths that fit its own events. So a terminal, where columns may move below their row, gets the
/// head with each page. A program gets only one head.
fn print_as_table(outbox: &mut Outbox, pages: &mut Pages, mut page: Vec<Listed>) -> Result<(), Error> {
    let print_more = |after| print::line(format_args!("there may be more: --after {after}"));
    if page.is_empty() {
        print::line("no events");
    }

    let mut has_head = true;
    while let Some(last) = page.last().map(|event| event.id) {
        print::lines(report::table(&page).split_off(usize::from(!has_head)));
        has_head = print::terminal().is_some();
        page = next_page(outbox, pages).inspect_err(|_| print_more(last))?;
    }
    if let Some(after) = pages.next_after() {
        print_more(after);
    }
    Ok(())
}
