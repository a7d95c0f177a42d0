//! Marks events as SKIPPED, the highest ids first. Skipping the event that blocks an ordering key lets a relay send the
//! key's later events, so the selected ones among those must be skipped before it. If the process dies, the events that
//! remain are blocked as they were.

use std::collections::HashMap;

use super::change::{ChangeReport, ChangeScope, SKIPPABLE, Skip};
use super::edit::{Action, Edit, GoOn};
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
    go_on: GoOn<'_>,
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
        own: values![reason, skipped = SKIPPED],
        ..Selection::default()
    };
    let mut oldest = FilterCursor::open(outbox, selection.clone(), scope.began)?;
    let mut edit = Edit { outbox, action: Action::Skip, selection, dry_run: skip.dry_run, go_on, report };
    edit.check(&values![], None)?;
    if skip.dry_run {
        edit.walk(oldest, |edit, matches| edit.change(&ids_with(None, matches), |_| values![]))?;
    } else if skip.limit.is_some() {
        skip_oldest(&mut edit, &mut oldest, scope.began)?;
    } else {
        skip_range(&mut edit, (i64::MIN, scope.last), scope.began)?;
    }
    Ok(edit.report)
}

/// Skips as many of the oldest matches as the cursor's limit allows.
fn skip_oldest(edit: &mut Edit<'_>, oldest: &mut FilterCursor, began: f64) -> Result<()> {
    let limit = oldest.left;
    let Some((lowest, highest)) = range_of_matches(edit.outbox, oldest)? else { return Ok(()) };
    skip_range(edit, (lowest, highest), began)?;
    let is_interrupted = edit.is_stopped() && edit.report.changes.matched < limit;
    if oldest.left == 0 && !is_interrupted {
        edit.report.changes.stopped_at = Some(highest);
    }
    Ok(())
}

/// Runs the search until it is done, and returns the ids of its first and its last match.
fn range_of_matches(outbox: &mut Outbox, cursor: &mut FilterCursor) -> Result<Option<(i64, i64)>> {
    let (mut first, mut last) = (None, None);
    while let Some(ids) = cursor.next(outbox)? {
        first = first.or(ids.first().copied());
        last = ids.last().copied().or(last);
    }
    Ok(first.zip(last))
}

/// Skips the matches from the row `highest` down to the row `lowest`. The limit applies here too, because further rows
/// of that range may have begun to match.
fn skip_range(edit: &mut Edit<'_>, (lowest, highest): (i64, i64), began: f64) -> Result<()> {
    let selection = Selection {
        newest: true,
        after: highest.checked_add(1),
        last: Some(lowest),
        note: Some("{skip_note}"),
        ..edit.selection.clone()
    };
    let cursor = FilterCursor::open(edit.outbox, selection, began)?;
    let mut unskipped = Unskipped::default();
    edit.walk(cursor, |edit, matches| unskipped.skip_page(edit, matches))
}

/// For each ordering key, the highest id of a selected event that could not be skipped, because another session had
/// locked it or the table kept it. The events that hold it back must stay.
#[derive(Default)]
struct Unskipped(HashMap<String, i64>);

impl Unskipped {
    /// Skips the matches that block no key, and then those whose key need not stay blocked.
    fn skip_page(&mut self, edit: &mut Edit<'_>, matches: &[Match]) -> Result<()> {
        self.skip_rows(edit, &ids_with(None, matches))?;
        if edit.is_stopped() {
            return Ok(());
        }
        let mut blocking = ids_with(Some(Note::Blocking), matches);
        if !self.0.is_empty() {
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
            events.retain(|event| Status::parse(&event.status).is_some_and(|it| SKIPPABLE.contains(&it)));
            for event in events {
                let Some(key) = event.ordering_key else { continue };
                let highest = self.0.entry(key).or_insert(event.id);
                *highest = event.id.max(*highest);
            }
        }
        Ok(())
    }

    fn waits_for(&self, event: &Listed) -> bool {
        self.is_full() || event.ordering_key.as_ref().is_some_and(|key| self.0.get(key) > Some(&event.id))
    }

    fn is_full(&self) -> bool {
        self.0.len() >= BLOCKED_KEYS_MAX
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
    let head = outbox.head(key)?.filter(|it| it.standing.blocks_key()).map(|it| it.listed);
    Ok(head.filter(|it| filter.events.is_empty() || named.contains(&it.id)))
}
