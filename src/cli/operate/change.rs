//! The steps that `retry`, `skip` and `purge` share: finding the named events, showing progress, and reporting the
//! changes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::filter::{self, Resolved};
use super::no_match;
use super::report::{self, events};
use crate::change::{Change, Operation, Performed};
use crate::cli::exit::Exit;
use crate::cli::flags::switch;
use crate::cli::layout::Line;
use crate::cli::print;
use crate::cli::progress::{self, Progress, WorkTotal};
use crate::config::TableName;
use crate::error::Result;
use crate::error::remedy::Remedy;
use crate::outbox::operate::{ShouldContinue, erased_among, warn_of_hidden_rows};
use crate::outbox::{Changes, Listed, Outbox, Reference, Status};
use crate::shell;

/// A command spends about this long at most on counting its events, to get a total for the progress line.
const COUNT_MAX: Duration = Duration::from_secs(1);

/// The result of a `retry`, `skip` or `purge` that has run but has not been printed yet.
pub(super) struct Report<'a> {
    /// The command's name.
    name: &'static str,
    matches: &'a ArgMatches,
    table: TableName,
    pub(super) change: Change,
    pub(super) performed: Performed,
    /// The named rows that no retry can send, because their payload has been erased.
    erased: BTreeSet<i64>,
    names: Resolved,
    /// If no event matched, these sentences say how the flags match.
    hints: Vec<&'static str>,
    /// True if the user has selected events by flags such as `--type`, and none matched.
    pub(super) is_filtered_out: bool,
}

/// Adds `--dry-run` and `--json`, which `retry`, `skip` and `purge` all have.
pub(super) fn flags(command: Command) -> Command {
    command.arg(switch("dry-run", "show what would be changed, and change nothing")).arg(filter::json())
}

/// Resolves the ids in the operation's filter to rows, and performs it as the command `name`.
pub(super) fn perform<'a>(
    outbox: &mut Outbox,
    name: &'static str,
    matches: &'a ArgMatches,
    operation: Operation,
) -> Result<Report<'a>> {
    let mut change = Change::begin(outbox, operation)?;
    if change.may_hide_rows {
        warn_of_hidden_rows(outbox);
    }
    let mut names = filter::resolve(outbox, change.operation.filter_mut())?;
    let filter = change.operation.filter().clone();
    let rows: BTreeSet<i64> = filter
        .events
        .iter()
        .filter_map(|event| if let Reference::Row(id) = event { Some(*id) } else { None })
        .collect();

    let done = change.operation.past_tense();
    let mut progress = None;
    if !change.operation.is_dry_run() && progress::is_wanted() {
        progress =
            start_progress(done, |should_continue| Ok(change.apply(outbox, true, should_continue)?.tried()));
    }
    let mut changed = 0;
    change.scope.looks_past_limit = !change.operation.is_purge();
    let result = change.perform(outbox, rows, &mut |so_far| {
        changed = so_far.changed;
        if let Some(progress) = &progress {
            progress.count().set(changed);
        }
        log::debug!("{name}: so far, changed {changed} of {} matching events", so_far.matched);
        true
    });
    drop(progress);
    if result.is_err() && changed > 0 {
        print::error(format_args!("{done} at least {} before the command failed", events(changed)));
    }
    let performed = result?;

    names.missing.extend(performed.missing.iter().map(|row| report::missing(outbox, &row.to_string())));
    let erased = match change.operation {
        Operation::Retry(_) => erased_among(outbox, performed.undone.iter().map(|event| event.id))?,
        _ => BTreeSet::new(),
    };

    let Changes { matched, scheduled, cancelled, .. } = performed.changes;
    let has_no_match = matched + scheduled + cancelled == 0;
    let is_filtered_out = has_no_match && !filter.is_empty() && filter.events.is_empty();
    let hints = if has_no_match { no_match::hints(&filter) } else { Vec::new() };
    let table = outbox.table().clone();
    Ok(Report { name, matches, table, change, performed, erased, names, hints, is_filtered_out })
}

/// Starts the progress line. Its total comes from `count`, a dry run that is stopped after [`COUNT_MAX`].
fn start_progress(
    done: &'static str,
    count: impl FnOnce(ShouldContinue<'_>) -> Result<u64>,
) -> Option<Progress> {
    let began = Instant::now();
    let mut in_time = true;
    let counted = count(&mut |_| {
        in_time = began.elapsed() < COUNT_MAX;
        in_time
    });
    let progress = Progress::start(done)?;
    match counted {
        Ok(count) if in_time => progress.count().set_total(WorkTotal::Exactly(count)),
        Ok(count) => progress.count().set_total(WorkTotal::MoreThan(count)),
        // The error of the dry run is ignored, because the real run will hit the same problem and report it.
        Err(_) => {}
    }
    Some(progress)
}

impl Report<'_> {
    /// Returns the number of events that were changed, or that a dry run would change.
    pub(super) fn count(&self) -> u64 {
        if self.change.operation.is_dry_run() {
            self.performed.changes.tried()
        } else {
            self.performed.changes.changed
        }
    }

    /// Prints the result and returns the exit code. The command adds its own `sentences` to the text output, or its own
    /// `fields` to the JSON output. `why_left` returns the reason why a named event of a status was not changed, if
    /// that status alone decides it.
    pub(super) fn report(
        &self,
        why_left: impl Fn(Status) -> Option<&'static str>,
        sentences: Vec<Line>,
        fields: Value,
    ) -> Exit {
        let why_left = |line: Line, event: &Listed| {
            let line = line.text(format_args!("it is {}", event.status));
            if self.erased.contains(&event.id) {
                return line.text(format_args!(": {}", report::ERASED));
            }
            match Status::parse(&event.status).and_then(&why_left) {
                Some(why) => line.text(format_args!(": {why}")),
                None => line.advice(&self.see(event)),
            }
        };
        if self.matches.get_flag("json") {
            print::line(report::merged(self.json(why_left), fields));
            for hint in &self.hints {
                print::note(hint);
            }
        } else {
            print::lines(self.lines(why_left, sentences));
        }
        for message in &self.names.missing {
            print::error(message);
        }
        if !self.names.missing.is_empty() {
            return Exit::Missing;
        }
        let is_complete = self.performed.reasons(self.change.operation.is_dry_run()).is_empty();
        if is_complete && !self.performed.changes.is_cut_short { Exit::Done } else { Exit::Incomplete }
    }

    fn see(&self, event: &Listed) -> Remedy {
        Remedy::step("; see:", shell::outboxd("show", &self.table).value(shell::row(event.id)))
    }

    fn json(&self, why_left: impl Fn(Line, &Listed) -> Line) -> Value {
        let changes = &self.performed.changes;
        let dry_run = self.change.operation.is_dry_run();
        let left = self
            .performed
            .undone
            .iter()
            .map(|event| json!({ "id": event.id, "reason": why_left(Line::default(), event).plain() }));
        json!({
            "command": self.name,
            "dry_run": dry_run,
            "matched": changes.matched,
            "changed": changes.changed,
            "past_deadline": changes.overdue,
            "kept": changes.kept_by_table(),
            "being_sent": (!dry_run).then(|| changes.being_sent()),
            "stopped_at": changes.stopped_at,
            "examples": changes.examples.iter().map(report::event).collect::<Value>(),
            "left": left.collect::<Value>(),
            "unchanged": changes.unchanged_rows,
        })
    }

    fn lines(&self, why_left: impl Fn(Line, &Listed) -> Line, sentences: Vec<Line>) -> Vec<Line> {
        let changes = &self.performed.changes;
        let dry_run = self.change.operation.is_dry_run();
        let mut lines: Vec<_> = self.names.numeric_event_ids.iter().map(Line::new).collect();
        let would = if dry_run { "would have " } else { "" };
        lines.push(Line::new(format_args!(
            "{would}{} {}",
            self.change.operation.past_tense(),
            events(self.count())
        )));

        let locked = if self.change.operation.is_purge() {
            "locked by another session, or changed meanwhile"
        } else {
            "locked by a relay or another session, or changed meanwhile"
        };
        let kept = "the table rejected or ignored the change; look for a foreign key, a trigger, a rule, a \
            damaged value, or a duplicate id";
        let blocking = "a later event of the same key could not be skipped, and must not arrive alone";
        let being_sent = changes.being_sent().saturating_sub(changes.blocking);
        let kept_by_table = changes.kept_by_table();
        for (count, why) in [(being_sent, locked), (kept_by_table, kept), (changes.blocking, blocking)] {
            if count > 0 && !dry_run {
                lines.push(report::left(events(count)).text(why));
            }
        }
        for event in &self.performed.undone {
            lines.push(why_left(report::left(format_args!("event {}", event.id)), event));
        }
        for event in &self.performed.done {
            let name = self.name;
            let line = Line::new(format_args!("event {} needs no {name}: it is {}", event.id, event.status));
            // A user who retries a WAITING event wants to know what it waits for.
            let is_waiting = Status::parse(&event.status) == Some(Status::Waiting);
            lines.push(if is_waiting { line.advice(&self.see(event)) } else { line });
        }
        if changes.is_cut_short {
            lines.push(report::left("further events").text("--limit was reached"));
        }

        lines.extend(sentences);
        let unchanged = &changes.unchanged_rows;
        if self.performed.undone.is_empty() && !unchanged.is_empty() && !self.change.operation.is_purge() {
            let rows = Vec::from_iter(unchanged.iter().map(|row| format!("row:{row}")));
            lines.push(Line::new(format_args!("the events that were left include {}", rows.join(" "))));
        }
        lines.extend(self.hints.iter().map(Line::new));
        if self.is_filtered_out {
            let status = shell::outboxd("status", &self.table);
            lines.push(
                Line::default().advice(&Remedy::step("to see which events the outbox has, run:", status)),
            );
        }
        if dry_run && !changes.examples.is_empty() {
            lines.push(Line::default());
            lines.extend(report::table(&changes.examples));
            let more = self.count().saturating_sub(changes.examples.len() as u64);
            if more > 0 {
                lines.push(Line::new(format_args!("and {more} more")));
            }
        }
        lines
    }
}
