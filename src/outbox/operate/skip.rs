//! Marks events as SKIPPED, in two passes.
//!
//! The first pass takes the events that block no ordering key, the oldest first, because a relay sends those next. The
//! second takes the blocking events, the newest first, because skipping one lets a relay send its key's later events.
//! If the process dies, the events that remain are blocked as they were.

use std::collections::HashMap;

use super::change::{ChangeReport, ChangeScope, SKIPPABLE, Skip};
use super::edit::{Action, Edit, ShouldContinue};
use super::filter::{Filter, Reference, Status};
use super::list::{Listed, listed};
use super::named::rows_of;
use super::walk::{FilterCursor, Match, Note, Selection, ids_with};
use crate::error::Result;
use crate::event::last_error::SKIPPED;
use crate::outbox::Outbox;
use crate::outbox::sql::values;

/// A skip remembers about this many ordering keys that must stay blocked. Beyond that, it keeps every key blocked.
const BLOCKED_KEYS_MAX: usize = 100_000;

pub(crate) fn skip(
    outbox: &mut Outbox,
    skip: &Skip,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<ChangeReport> {
    let report = ChangeReport::default();
    let Some(filter) = filter_of(outbox, skip)? else { return Ok(report) };
    let reason = skip.reason.as_ref().map(|reason| reason.replace('\0', "\u{FFFD}"));
    let selection = Selection {
        what: "skipping events",
        filter,
        cause: scope.cause,
        last: Some(scope.last),
        limit: skip.limit,
        note: (!skip.dry_run).then_some("{skip_note}"),
        own: values![reason, skipped = SKIPPED],
        ..Selection::default()
    };
    let oldest = FilterCursor::open(outbox, selection.clone(), scope.began)?;
    let mut edit =
        Edit { outbox, action: Action::Skip, selection, dry_run: skip.dry_run, should_continue, report };
    edit.check(&values![], None)?;
    if skip.dry_run {
        edit.walk(oldest, |edit, matches| edit.change(&ids_with(None, matches), |_| values![]))?;
        return Ok(edit.report);
    }

    let mut unskipped = Unskipped::default();
    let mut blocking = Blocking::default();
    edit.walk(oldest, |edit, matches| {
        blocking.add(matches);
        unskipped.skip_rows(edit, &ids_with(None, matches))
    })?;
    let selected = edit.report.changes.matched + blocking.count - edit.report.rejected;
    let is_interrupted = edit.is_stopped() && Some(selected) != skip.limit;
    if !is_interrupted {
        blocking.skip(&mut edit, &mut unskipped, scope.began)?;
    }
    Ok(edit.report)
}

/// The selected events that may block a key, which the first pass leaves to the second.
#[derive(Default)]
struct Blocking {
    count: u64,
    lowest_id: Option<i64>,
    highest_id: i64,
}

impl Blocking {
    fn add(&mut self, ascending_matches: &[Match]) {
        for found in ascending_matches.iter().filter(|found| found.note.is_some()) {
            self.count += 1;
            self.lowest_id.get_or_insert(found.id);
            self.highest_id = found.id;
        }
    }

    /// Runs the second pass.
    fn skip(self, edit: &mut Edit<'_>, unskipped: &mut Unskipped, began: f64) -> Result<()> {
        if self.count == 0 {
            return Ok(());
        }
        let selection = Selection {
            newest: true,
            after: self.highest_id.checked_add(1),
            last: self.lowest_id,
            applies: Some("{skip_note} is not null"),
            // A limit applies here too, because further rows of the range may have begun to match.
            limit: edit.selection.limit.and(Some(self.count)),
            ..edit.selection.clone()
        };
        let cursor = FilterCursor::open(edit.outbox, selection, began)?;
        let end_of_limit = edit.report.changes.stopped_at.take();
        let selected = edit.report.changes.matched + self.count;
        edit.walk(cursor, |edit, matches| unskipped.skip_blocking(edit, matches))?;

        let is_interrupted = edit.is_stopped() && edit.report.changes.matched < selected;
        if !is_interrupted {
            let changes = &mut edit.report.changes;
            // An event that has become due and was sent since the first pass counts as left.
            changes.matched = changes.matched.max(selected);
            changes.stopped_at = end_of_limit;
        }
        Ok(())
    }
}

/// For each ordering key, the highest id of a selected event that could not be skipped, because another session had
/// locked it or the table kept it. The events that hold it back must stay.
#[derive(Default)]
struct Unskipped {
    highest_ids: HashMap<String, i64>,
}

impl Unskipped {
    /// Skips the due events among `matches`, and then the blocking ones whose key need not stay blocked.
    fn skip_blocking(&mut self, edit: &mut Edit<'_>, matches: &[Match]) -> Result<()> {
        self.skip_rows(edit, &ids_with(Some(Note::Attempted), matches))?;
        if edit.is_stopped() {
            return Ok(());
        }
        let mut blocking = ids_with(Some(Note::Blocking), matches);
        if !self.highest_ids.is_empty() {
            for event in listed(edit.outbox, &blocking)?.iter().filter(|event| self.waits_for(event)) {
                blocking.retain(|id| *id != event.id);
                edit.report.changes.matched += 1;
                edit.report.blocking += 1;
            }
        }
        self.skip_rows(edit, &blocking)
    }

    /// Skips `rows`, and remembers the keys of those that remain.
    fn skip_rows(&mut self, edit: &mut Edit<'_>, rows: &[i64]) -> Result<()> {
        let expected = edit.report.changes.changed + rows.len() as u64;
        edit.change(rows, |_| values![])?;
        if edit.report.changes.changed < expected && !self.is_full() {
            let mut events = listed(edit.outbox, rows)?;
            events.retain(|event| {
                Status::parse(&event.status).is_some_and(|status| SKIPPABLE.contains(&status))
            });
            for event in events {
                let Some(key) = event.ordering_key else { continue };
                let highest = self.highest_ids.entry(key).or_insert(event.id);
                *highest = event.id.max(*highest);
            }
        }
        Ok(())
    }

    fn waits_for(&self, event: &Listed) -> bool {
        self.is_full()
            || event.ordering_key.as_ref().is_some_and(|key| self.highest_ids.get(key) > Some(&event.id))
    }

    fn is_full(&self) -> bool {
        self.highest_ids.len() >= BLOCKED_KEYS_MAX
    }
}

/// Returns the filter for the events to skip, or `None` if no event can match.
fn filter_of(outbox: &mut Outbox, skip: &Skip) -> Result<Option<Filter>> {
    if !skip.head_only {
        return Ok(skip.filter.within(&SKIPPABLE, &SKIPPABLE));
    }
    let Some(head) = blocking_head(outbox, &skip.filter)? else { return Ok(None) };
    // The skip requires the status that was just read. If someone retries a DEAD event in the meantime, that event no
    // longer blocks its key and must not be skipped.
    let filter = skip.filter.within(Status::parse(&head.status).as_slice(), &SKIPPABLE);
    Ok(filter.map(|filter| Filter { events: vec![Reference::Row(head.id)], ..filter }))
}

/// Returns the event that blocks the filter's ordering key. Returns `None` if the key is not blocked, or if the filter
/// lists event ids and the blocking event is not among them.
fn blocking_head(outbox: &mut Outbox, filter: &Filter) -> Result<Option<Listed>> {
    let Some(key) = filter.ordering_key.clone() else { return Ok(None) };
    let named = rows_of(outbox, &filter.events)?.concat();
    let Some(head) = outbox.head(key)? else { return Ok(None) };
    let is_selected = filter.events.is_empty() || named.contains(&head.listed.id);
    if head.standing.blocks_key() && is_selected { Ok(Some(head.listed)) } else { Ok(None) }
}
