//! Marks events as SKIPPED, in two passes.
//!
//! The first pass takes the events without an ordering key, the oldest first, because a relay sends those next. The
//! second takes the others, the newest first. So at any moment, the selected events that remain of a key are its first
//! ones. Neither a running relay nor the death of this process can then leave a gap in a key, and no relay has to
//! pause.

use super::change::{ChangeScope, Changes, SKIPPABLE, Skip, UNSENT};
use super::edit::{Action, Edit, ShouldContinue, Unskipped};
use super::filter::{Filter, Reference, Status};
use super::list::Listed;
use super::named::rows_of;
use super::walk::{FilterCursor, Match, Note, Selection, ids_with};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{parts, values};

impl Skip {
    /// Returns true if a skip has nothing left to do for this event.
    pub(crate) fn is_done(event: &Listed) -> bool {
        match Status::parse(&event.status) {
            Some(Status::Skipped) => true,
            Some(Status::Expired) => event.is_given_up,
            _ => false,
        }
    }
}

pub(crate) fn skip(
    outbox: &mut Outbox,
    skip: &Skip,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    let changes = Changes::default();
    let Some(filter) = filter_of(outbox, skip)? else { return Ok(changes) };
    let reason = skip.reason.as_ref().map(|reason| reason.replace('\0', "\u{FFFD}"));
    let selection = Selection {
        what: "skipping events",
        filter,
        last: Some(scope.last),
        limit: skip.limit,
        note: (!skip.dry_run).then_some(parts::SKIP_NOTE),
        applies: Some(parts::SKIPPABLE),
        own: values![reason],
        ..Selection::default()
    };
    let oldest = FilterCursor::open(outbox, selection.clone(), scope.began)?;
    let mut edit = Edit {
        outbox,
        action: Action::Skip,
        selection,
        dry_run: skip.dry_run,
        should_continue,
        changes,
        rest: None,
    };
    edit.check(&values![], None)?;
    if skip.dry_run {
        edit.walk(oldest, |edit, matches| edit.change(&ids_with(None, matches), |_| values![]))?;
        return edit.finish(scope);
    }

    let mut ordered = Ordered::default();
    edit.walk(oldest, |edit, matches| {
        ordered.add(matches);
        edit.change(&ids_with(None, matches), |_| values![])
    })?;
    let selected = edit.changes.matched + ordered.count - edit.changes.rejected;
    let is_interrupted = edit.is_stopped() && Some(selected) != skip.limit;
    if !is_interrupted {
        ordered.skip(&mut edit, scope.began)?;
    }
    edit.finish(scope)
}

/// The selected events of ordering keys, which the first pass leaves to the second.
#[derive(Default)]
struct Ordered {
    count: u64,
    lowest_id: Option<i64>,
    highest_id: i64,
}

impl Ordered {
    fn add(&mut self, ascending_matches: &[Match]) {
        for found in ascending_matches.iter().filter(|found| found.note.is_some()) {
            self.count += 1;
            self.lowest_id.get_or_insert(found.id);
            self.highest_id = found.id;
        }
    }

    /// Runs the second pass.
    fn skip(self, edit: &mut Edit<'_>, began: f64) -> Result<()> {
        if self.count == 0 {
            return Ok(());
        }
        let selection = Selection {
            newest: true,
            after: self.highest_id.checked_add(1),
            last: self.lowest_id,
            applies: Some(parts::HAS_SKIP_NOTE),
            // A limit applies here too, because further rows of the range may have begun to match.
            limit: edit.selection.limit.and(Some(self.count)),
            ..edit.selection.clone()
        };
        let cursor = FilterCursor::open(edit.outbox, selection, began)?;
        let end_of_limit = edit.changes.stopped_at.take();
        let rest = edit.rest.take();
        let selected = edit.changes.matched + self.count;
        let mut unskipped = Unskipped::default();
        edit.walk(cursor, |edit, matches| {
            edit.skip_without_gaps(&ids_with(Some(Note::Ordered), matches), &mut unskipped)
        })?;
        edit.rest = rest;

        let is_interrupted = edit.is_stopped() && edit.changes.matched < selected;
        if !is_interrupted {
            let changes = &mut edit.changes;
            // An event that was sent since the first pass counts as left.
            changes.matched = changes.matched.max(selected);
            changes.stopped_at = end_of_limit;
        }
        Ok(())
    }
}

/// Returns the filter for the events to skip, or `None` if no event can match.
fn filter_of(outbox: &mut Outbox, skip: &Skip) -> Result<Option<Filter>> {
    if !skip.head_only {
        let usual: &[Status] = if skip.filter.events.is_empty() { &UNSENT } else { &SKIPPABLE };
        return Ok(skip.filter.within(&SKIPPABLE, usual));
    }
    let Some(head) = blocking_head(outbox, &skip.filter)? else { return Ok(None) };
    // The skip requires the status that was just read. If someone retries a DEAD event in the meantime, that event no
    // longer blocks its key and must not be skipped.
    let filter = skip.filter.within(Status::parse(&head.status).as_slice(), &UNSENT);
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
