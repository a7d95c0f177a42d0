//! Deletes old events, the lowest ids first.

use super::change::{ChangeScope, Changes, PURGEABLE, Purge};
use super::edit::{Action, Edit, ShouldContinue};
use super::filter::Status;
use super::walk::{FilterCursor, Selection, ids_with};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::sql::{Statement, parts, seconds, values};

pub(crate) const PURGE_GRANT: &str =
    "to purge, the role needs these privileges: grant select, delete, update (last_error) on the table";

pub(crate) fn purge(
    outbox: &mut Outbox,
    purge: &Purge,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    delete(outbox, purge, parts::FINISHED_BEFORE, scope, should_continue)
}

/// Works like [`purge`] for an age that comes from the setting `retention`, which keeps EXPIRED events for a day at
/// least.
pub(crate) fn purge_by_retention(
    outbox: &mut Outbox,
    purge: &Purge,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    delete(outbox, purge, parts::PAST_RETENTION, scope, should_continue)
}

/// Deletes the selected rows that meet the SQL condition `is_old`.
fn delete(
    outbox: &mut Outbox,
    purge: &Purge,
    is_old: Statement,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    let changes = Changes::default();
    let usual = [Status::Published, Status::Expired, Status::Skipped];
    let Some(filter) = purge.filter.within(&PURGEABLE, &usual) else { return Ok(changes) };
    let selection = Selection {
        what: "purging events",
        filter,
        after: purge.after,
        last: Some(scope.last),
        limit: purge.limit,
        applies: Some(is_old),
        ends: Some(parts::RECENT),
        own: values![age = seconds(purge.finished_before), began = scope.began],
        ..Selection::default()
    };
    let cursor = FilterCursor::open(outbox, selection.clone(), scope.began)?;
    let mut edit = Edit {
        outbox,
        action: Action::Purge,
        selection,
        dry_run: purge.dry_run,
        should_continue,
        changes,
        rest: None,
    };
    edit.check(&values![], Some(PURGE_GRANT))?;
    edit.walk(cursor, |edit, matches| edit.change(&ids_with(None, matches), |_| values![]))?;
    edit.finish(scope)
}
