//! `outboxd skip --consumer`, which gives published events up for one consumer.

use std::path::PathBuf;

use clap::{Arg, ArgMatches};
use serde_json::json;

use super::filter;
use super::replay::ids::{self, BATCH, FoundRows};
use super::report::{self, events, refuse_if};
use crate::audit::give_up::{ConsumerInbox, GivenUp};
use crate::cli::exit::Exit;
use crate::cli::flags::{self, valued};
use crate::cli::layout::Line;
use crate::cli::{inbox_url, print};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::operate::listed;
use crate::shell;

/// The result names at most this many events that the consumer has handled.
const NAMED_MAX: usize = 10;

pub(super) fn flags() -> [Arg; 3] {
    // An event is given up only by its id, because a filter would also take the events that are merely on their way.
    let filters = ["type", "key", "status", "older_than", "newer_than", "cause", "error", "limit"];
    let filters = filters.map(|name| &*format!("filter_{name}").leak());
    let consumer = valued("consumer", "consumer", "NAME").requires("reason").conflicts_with_all(filters);
    let ids = valued("ids", "ids", "FILE")
        .value_parser(flags::path())
        .conflicts_with_all(["filter_id", "filter_ids"]);
    [
        consumer
            .conflicts_with_all(["all", "head"])
            .help("give PUBLISHED events up for this consumer, in its inbox"),
        ids.requires("consumer").help("with --consumer, the events in FILE, as for replay; - is stdin"),
        inbox_url::flag().requires("consumer"),
    ]
}

pub(super) fn give_up(outbox: &mut Outbox, consumer: &str, matches: &ArgMatches) -> Result<Exit> {
    let reason: String = filter::one(matches, "reason").unwrap_or_default();
    refuse_if(
        reason.trim().is_empty(),
        "skip: --reason is empty; say why the consumer need not handle these events",
    )?;
    let mut filter = filter::read(matches);
    let names = filter.events.clone();
    let path = filter::one::<PathBuf>(matches, "ids");
    refuse_if(
        names.is_empty() && path.is_none(),
        "skip: with --consumer, name the events by their ids, or with --ids",
    )?;
    filter::resolve(outbox, &mut filter)?;
    let FoundRows { rows, not_found, audited_consumer, .. } = ids::find(outbox, &names, path.as_deref())?;
    refuse_if(
        audited_consumer.is_some_and(|audited| audited != consumer),
        "skip: the input is the audit of another consumer; give both commands the same --consumer",
    )?;

    let mut inbox = ConsumerInbox::open(&outbox.config, consumer)?;
    inbox.require_usable(&outbox.config)?;
    let is_dry_run = matches.get_flag("dry-run");
    let mut counts = Counts { not_found, ..Counts::default() };
    let mut rows = rows.iter().peekable();
    while rows.peek().is_some() {
        let batch = Vec::from_iter(rows.by_ref().take(BATCH));
        counts.add(outbox, &mut inbox, &batch, &reason, is_dry_run).inspect_err(|_| {
            if counts.given_up > 0 && !is_dry_run {
                print::error(format_args!("gave up {} before the command failed", events(counts.given_up)));
            }
        })?;
    }

    if matches.get_flag("json") {
        let about = json!({ "command": "skip", "consumer": consumer, "dry_run": is_dry_run });
        let counted = report::fields!(counts: given_up, given_up_before, handled, handled_rows, not_found);
        print::line(report::merged(about, counted));
    } else {
        print::lines(counts.lines(consumer, is_dry_run));
    }
    Ok(match counts {
        Counts { handled: 1.., .. } => Exit::Incomplete,
        Counts { not_found: 1.., .. } => Exit::Missing,
        _ => Exit::Done,
    })
}

#[derive(Default)]
struct Counts {
    given_up: u64,
    given_up_before: u64,
    handled: u64,
    handled_rows: Vec<i64>,
    not_found: u64,
}

impl Counts {
    /// Gives the events of these rows up, and counts the outcomes.
    fn add(
        &mut self,
        outbox: &mut Outbox,
        inbox: &mut ConsumerInbox,
        rows: &[i64],
        reason: &str,
        is_dry_run: bool,
    ) -> Result<()> {
        let events = listed(outbox, rows)?;
        self.not_found += rows.len().saturating_sub(events.len()) as u64;
        let event_ids = Vec::from_iter(events.iter().map(|event| event.event_id.clone()));
        for (event, outcome) in events.iter().zip(inbox.give_up(&event_ids, reason, is_dry_run)?) {
            match outcome {
                GivenUp::Now => self.given_up += 1,
                GivenUp::Before => self.given_up_before += 1,
                GivenUp::TooLate => {
                    self.handled += 1;
                    self.handled_rows.extend((self.handled_rows.len() < NAMED_MAX).then_some(event.id));
                }
            }
        }
        Ok(())
    }

    fn lines(&self, consumer: &str, is_dry_run: bool) -> Vec<Line> {
        let gave_up = if is_dry_run { "would have given up" } else { "gave up" };
        let mut lines =
            vec![Line::new(format_args!("{gave_up} {} for consumer {consumer}", events(self.given_up)))];
        let rows = Vec::from_iter(self.handled_rows.iter().map(|row| shell::row(*row))).join(" ");
        for (count, why) in [
            (self.given_up_before, "given up before".into()),
            (self.handled, format!("already handled by the consumer, such as {rows}")),
            (self.not_found, "not in the outbox, or not PUBLISHED".into()),
        ] {
            if count > 0 {
                lines.push(report::left(events(count)).text(why));
            }
        }
        lines
    }
}
