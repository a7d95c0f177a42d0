//! What `retry`, `skip` and `purge` share: find the named events, show progress, and report what was changed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::filter::{self, Resolved};
use super::no_match::{self, Flag};
use super::report::{self, events};
use crate::cli::exit::Exit;
use crate::cli::flags::switch;
use crate::cli::print;
use crate::cli::progress::{self, Progress, WorkTotal};
use crate::error::Result;
use crate::outbox::{Changes, Filter, Listed, Outbox, Reference, listed};

/// How long a command may count its events for the progress line.
const COUNT_MAX: Duration = Duration::from_secs(1);

/// Is told the changes after each batch, and says whether to go on.
type GoOn<'a> = &'a mut dyn FnMut(&Changes) -> bool;

/// A command that has run, and is not reported yet.
pub(super) struct Performed<'a> {
    command: &'static str,
    done: &'static str,
    asked: &'a ArgMatches,
    pub(super) changes: Changes,
    /// Events that `--id` named and the command did not apply to.
    pub(super) left: Vec<Listed>,
    names: Resolved,
    /// If no event matched, these sentences say which filters are the cause.
    hints: Vec<String>,
}

/// Adds the flags that all three commands have.
pub(super) fn flags(command: Command) -> Command {
    command.arg(switch("dry-run", "show what would be changed, and change nothing")).arg(filter::json())
}

/// Runs `change`, which gets the filter with its names resolved and whether it is a dry run. `done` is the command's past tense.
pub(super) fn perform<'a>(
    outbox: &mut Outbox,
    (command, done): (&'static str, &'static str),
    asked: &'a ArgMatches,
    mut filter: Filter,
    change: impl Fn(&mut Outbox, Filter, bool, GoOn<'_>) -> Result<Changes>,
) -> Result<Performed<'a>> {
    let names = filter::resolve(outbox, &mut filter)?;
    let rows =
        filter.events.iter().filter_map(|it| if let Reference::Row(id) = it { Some(*id) } else { None });
    let mut left = listed(outbox, &Vec::from_iter(BTreeSet::from_iter(rows)))?;
    let dry_run = asked.get_flag("dry-run");
    let mut progress = None;
    if !dry_run && progress::is_wanted() {
        progress = start_progress(done, |go_on| change(outbox, filter.clone(), true, go_on));
    }
    let mut changed = 0;
    let result = change(outbox, filter.clone(), dry_run, &mut |so_far| {
        changed = so_far.changed;
        progress.iter().for_each(|it| it.count().set(changed));
        log::debug!("{command}: {changed} events so far, {} matched", so_far.matched);
        true
    });
    drop(progress);
    if result.is_err() && changed > 0 {
        print::error(format_args!(
            "{done} {changed} events before the command failed; the rest is unchanged"
        ));
    }
    let changes = result?;
    // Which events were left is known only if the examples hold all that matched.
    let is_known = changes.matched <= changes.overdue + changes.examples.len() as u64;
    left.retain(|event| is_known && changes.examples.iter().all(|it| it.id != event.id));
    let mut hints = Vec::new();
    if changes.matched == 0 {
        hints = no_match::hints(&filter, &Flag::ALL, |wider, until| {
            let go_on = &mut |so_far: &Changes| so_far.examples.is_empty() && Instant::now() < until;
            Ok(change(outbox, wider, true, go_on)?.examples.into_iter().next())
        });
    }
    Ok(Performed { command, done, asked, changes, left, names, hints })
}

/// Starts the progress line, with a total from a short dry run.
fn start_progress(done: &'static str, count: impl FnOnce(GoOn<'_>) -> Result<Changes>) -> Option<Progress> {
    let (began, mut in_time) = (Instant::now(), true);
    let counted = count(&mut |_| {
        in_time = began.elapsed() < COUNT_MAX;
        in_time
    });
    let progress = Progress::start(done)?;
    match counted.map(|it| it.matched.saturating_sub(it.overdue)) {
        Ok(count) if in_time => progress.count().is_of(WorkTotal::Exactly(count)),
        Ok(count) => progress.count().is_of(WorkTotal::MoreThan(count)),
        // The change itself will say why.
        Err(_) => {}
    }
    Some(progress)
}

impl Performed<'_> {
    /// How many events were changed, or would be.
    pub(super) fn count(&self) -> u64 {
        let Changes { matched, overdue, changed, .. } = self.changes;
        if self.asked.get_flag("dry-run") { matched.saturating_sub(overdue) } else { changed }
    }

    /// Prints the result, with the command's own `sentences` or JSON `fields`.
    pub(super) fn report(
        &self,
        why_left: impl Fn(&Listed) -> String,
        sentences: &[String],
        fields: Value,
    ) -> Exit {
        if self.asked.get_flag("json") {
            print::line(report::merged(self.json(why_left), fields));
            self.hints.iter().for_each(print::error);
        } else {
            self.print(why_left, sentences);
        }
        self.names.missing.iter().for_each(print::error);
        if self.names.missing.is_empty() { Exit::Done } else { Exit::Missing }
    }

    fn json(&self, why_left: impl Fn(&Listed) -> String) -> Value {
        let (changes, dry_run) = (&self.changes, self.asked.get_flag("dry-run"));
        json!({
            "command": self.command,
            "dry_run": dry_run,
            "matched": changes.matched,
            "changed": changes.changed,
            "past_deadline": changes.overdue,
            "kept": changes.kept,
            "being_sent": (!dry_run).then(|| changes.being_sent()),
            "stopped_at": changes.stopped_at,
            "examples": changes.examples.iter().map(report::event).collect::<Value>(),
            "left": self.left.iter().map(|it| json!({ "id": it.id, "reason": why_left(it) })).collect::<Value>(),
        })
    }

    fn print(&self, why_left: impl Fn(&Listed) -> String, sentences: &[String]) {
        let (changes, dry_run) = (&self.changes, self.asked.get_flag("dry-run"));
        self.names.numeric_event_ids.iter().for_each(print::line);
        let would = if dry_run { "would have " } else { "" };
        print::line(format_args!("{would}{} {}", self.done, events(self.count())));
        let locked = "being sent right now, or finished meanwhile";
        let locked =
            if self.command == "purge" { "locked by another session, or gone meanwhile" } else { locked };
        let kept = "the table kept them as they were (a foreign key, a trigger, a rule, a damaged value, or an id that rows share)";
        for (count, why) in [(changes.being_sent(), locked), (changes.kept, kept)] {
            if count > 0 && !dry_run {
                print::line(format_args!("left {}: {why}", events(count)));
            }
        }
        for event in &self.left {
            print::line(format_args!("left event {}: {}", event.id, print::one_line(&why_left(event))));
        }
        sentences.iter().chain(&self.hints).for_each(print::line);
        if dry_run && !changes.examples.is_empty() {
            print::line("");
            report::table(&changes.examples);
            let more = self.count().saturating_sub(changes.examples.len() as u64);
            if more > 0 {
                print::line(format_args!("and {more} more"));
            }
        }
    }
}
