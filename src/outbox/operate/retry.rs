//! Makes events due again, the lowest ids first.

pub(super) mod erased;

use super::change::{ChangeScope, Changes, Deadline, RETRYABLE, Retry};
use super::edit::{Action, Edit, ShouldContinue};
use super::filter::{Filter, Status};
use super::list::Listed;
use super::query::Query;
use super::walk::{FilterCursor, Note, Selection, ids_with};
use crate::error::Result;
use crate::event::last_error::{IN_DOUBT_MARKS, RESENT, RETRIED, was_retried};
use crate::outbox::Outbox;
use crate::outbox::sql::{self, seconds, values};

const WHAT: &str = "making events due again";
const GRANT: &str = "to retry, the role needs another privilege: grant update (expired_at) on the table";

impl Retry {
    /// Returns true if a retry that names this event in `filter` has nothing left to do for it. That is so after an
    /// earlier retry, and for an event that only waits for its turn, as a skipped reminder does after its retry.
    pub(crate) fn is_done(filter: &Filter, event: &Listed) -> bool {
        let takes_skipped = filter.statuses.is_empty() || filter.statuses.contains(&Status::Skipped);
        match Status::parse(&event.status) {
            Some(Status::Failed) => event.fail_count == 0 && was_retried(event.last_error.as_deref()),
            Some(Status::Waiting) => takes_skipped && event.last_error.as_deref().is_none_or(str::is_empty),
            _ => false,
        }
    }
}

pub(crate) fn retry(
    outbox: &mut Outbox,
    retry: &Retry,
    scope: ChangeScope,
    should_continue: ShouldContinue<'_>,
) -> Result<Changes> {
    let changes = Changes::default();
    let Some(selection) = selection(retry, scope) else { return Ok(changes) };
    let cursor = FilterCursor::open(outbox, selection.clone(), scope.began)?;
    let mut edit = Edit {
        outbox,
        action: Action::Retry,
        selection,
        dry_run: retry.dry_run,
        should_continue,
        changes,
        rest: None,
    };
    let at_once = values![first_due = None::<f64>];
    edit.check(&at_once, Some(GRANT))?;

    let mut next_due = scope.began;
    edit.walk(cursor, |edit, matches| {
        let overdue = ids_with(Some(Note::Overdue), matches);
        edit.changes.matched += overdue.len() as u64;
        edit.changes.overdue += overdue.len() as u64;
        edit.changes.add_unchanged(&overdue);

        let erased = ids_with(Some(Note::Erased), matches);
        edit.changes.matched += erased.len() as u64;
        edit.changes.kept += erased.len() as u64;
        edit.changes.erased += erased.len() as u64;
        edit.changes.add_unchanged(&erased);

        edit.changes.cancelled += ids_with(Some(Note::Cancelled), matches).len() as u64;

        let scheduled = ids_with(Some(Note::Scheduled), matches);
        edit.changes.scheduled += scheduled.len() as u64;
        // A retry with a rate may be the repetition of the one that has scheduled these events.
        if retry.rate.is_none() {
            edit.changes.add_unchanged(&scheduled);
        }

        let rows = ids_with(None, matches);
        match retry.rate {
            Some(rate) if !rows.is_empty() => spread(edit, &rows, rate, retry.deadline, &mut next_due),
            _ => edit.change(&rows, |_| at_once.clone()),
        }
    })?;
    edit.finish(scope)
}

/// Retries `rows` so that `rate` of them become due each second. `next_due` is the earliest due time that the rate
/// allows, in seconds since 1970, and is advanced for the next batch.
fn spread(
    edit: &mut Edit<'_>,
    rows: &[i64],
    rate: f64,
    deadline: Deadline,
    next_due: &mut f64,
) -> Result<()> {
    // The search for these rows may have taken long. Due times in the past would release the rows in one burst.
    let first_due = next_due.max(edit.outbox.now()?);
    if deadline == Deadline::Keep {
        let query =
            Query::new(WHAT, sql::operate::DUE_TOO_LATE, values![ids = rows.to_vec(), first_due, rate]);
        edit.changes.due_too_late += query.row(edit.outbox)?.count("events")?;
    }

    let due_after = |events: u64| first_due + events as f64 / rate;
    let before = edit.changes.changed;
    edit.change(rows, |so_far| values![first_due = due_after(so_far.changed - before)])?;
    let retried = if edit.dry_run { rows.len() as u64 } else { edit.changes.changed - before };
    *next_due = due_after(retried);
    Ok(())
}

/// Returns `None` if the filter names no status that can be retried.
fn selection(retry: &Retry, scope: ChangeScope) -> Option<Selection> {
    let is_by_id = !retry.filter.events.is_empty();
    let usual: &[Status] = if is_by_id {
        &[Status::Dead, Status::Failed, Status::Skipped]
    } else {
        &[Status::Dead, Status::Failed]
    };
    let life = match retry.deadline {
        Deadline::Within(life) => Some(seconds(life)),
        Deadline::Keep | Deadline::Drop => None,
    };
    Some(Selection {
        what: WHAT,
        filter: retry.filter.within(&RETRYABLE, usual)?,
        // A repeated retry must report the events that an earlier rate still delays.
        finds_retried: true,
        finds_erased: true,
        last: Some(scope.last),
        limit: retry.limit,
        applies: Some(sql::parts::RETRYABLE_OR_SCHEDULED),
        note: Some(sql::parts::RETRY_NOTE),
        own: values![
            also_due = is_by_id || retry.filter.statuses.contains(&Status::Failed),
            also_scheduled = is_by_id && retry.rate.is_none(),
            is_by_id,
            retried = RETRIED,
            resent = RESENT,
            in_doubt = IN_DOUBT_MARKS.to_vec(),
            rate = retry.rate,
            life,
            keeps_deadline = retry.deadline == Deadline::Keep,
            drops_deadline = retry.deadline == Deadline::Drop
        ],
        ..Selection::default()
    })
}
