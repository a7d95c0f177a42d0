//! Retry, skip and purge. Each changes the matching rows in batches, and each batch is a transaction of its own.

use std::time::Duration;

use super::filter::{Filter, Reference, Status};
use super::list::{Listed, listed};
use super::named::rows_of;
use super::query::{Query, if_denied};
use super::walk::{FilterCursor, Selection};
use crate::error::{Error, Result};
use crate::event::Reason;
use crate::event::last_error::{DOUBTS, RESENT, RETRIED, SKIPPED};
use crate::outbox::Outbox;
use crate::outbox::bisect::Bisect;
use crate::outbox::sql::{self, bigint, seconds, values};

/// [`Changes::examples`] holds at most this many events.
const EXAMPLES: usize = 10;

/// The statuses of the events that can be retried. SKIPPED events can be retried too, but are not listed, because the
/// array's length is part of the public API.
pub const RETRYABLE: [Status; 4] = [Status::Dead, Status::Failed, Status::Expired, Status::Published];

/// All statuses of the events that can be retried, including SKIPPED.
pub(crate) const RETRY_STATUSES: [Status; 5] =
    [Status::Dead, Status::Failed, Status::Expired, Status::Published, Status::Skipped];

/// The change that a retry makes to an event's deadline, which is the column `expired_at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    /// The deadline is kept. An event whose deadline has passed is not retried.
    Keep,
    /// The deadline is removed.
    Drop,
    /// The new deadline is this long after the event's new due time.
    Within(Duration),
}

/// The arguments of [`Outbox::retry`], which makes events due again.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
pub struct Retry {
    /// Selects the events to retry. A filter without a status selects DEAD events, and FAILED events that are backing
    /// off. A SKIPPED event, or a FAILED event that is already due, must be selected by id or by status. An EXPIRED or
    /// PUBLISHED event must be selected by status. The status WAITING is ignored.
    pub filter: Filter,
    /// The change to make to each event's deadline.
    pub deadline: Deadline,
    /// The number of events that become due per second. Their due times are spread out in id order, so that new events
    /// need not wait for all retried ones. `None` makes all events due at once.
    pub rate: Option<f64>,
    /// The maximum number of events to retry, or `None` for no limit.
    pub limit: Option<u64>,
    /// If this is true, the matching events are counted but not changed.
    pub dry_run: bool,
}

/// The statuses of the events that can be skipped.
pub const SKIPPABLE: [Status; 3] = [Status::Waiting, Status::Failed, Status::Dead];

/// The arguments of [`Outbox::skip`], which marks events as SKIPPED so that they are not sent.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
pub struct Skip {
    /// Selects the events to skip. Only events with a status in [`SKIPPABLE`] can match. If the filter lists no status,
    /// all of those statuses match.
    pub filter: Filter,
    /// If this is true, only the event that blocks the filter's ordering key is skipped, provided that it matches the
    /// filter. The first event of a key blocks it if that event is DEAD, backing off or scheduled. An event that is
    /// due, or only younger than `min_age`, is not skipped.
    pub head_only: bool,
    /// The text to store in `last_error`. With `None`, the column gets `skipped by hand`, followed by its previous
    /// text.
    pub reason: Option<String>,
    /// The maximum number of events to skip, or `None` for no limit.
    pub limit: Option<u64>,
    /// If this is true, the matching events are counted but not changed.
    pub dry_run: bool,
}

/// The statuses of the events that can be purged. DEAD events are purged only if the filter names that status.
pub const PURGEABLE: [Status; 4] = [Status::Published, Status::Expired, Status::Skipped, Status::Dead];

/// The arguments of [`Outbox::purge`], which deletes old events.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone)]
pub struct Purge {
    /// Selects the events to delete. A filter without a status selects PUBLISHED, EXPIRED and SKIPPED events. DEAD
    /// events must be selected by status. WAITING and FAILED events are never deleted.
    pub filter: Filter,
    /// An event is deleted only if it was finished at least this long ago, by the database's clock.
    pub finished_before: Duration,
    /// The maximum number of events to delete, or `None` for no limit.
    pub limit: Option<u64>,
    /// The purge starts after the row with this id. To continue a purge that stopped early, pass its
    /// [`Changes::stopped_at`].
    pub after: Option<i64>,
    /// If this is true, the matching events are counted but not deleted.
    pub dry_run: bool,
}

/// The result of a retry, skip or purge. After a dry run, it describes the changes that would be made.
// This struct must not gain a field, because released programs may list all of its fields.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Changes {
    /// The number of events that match the filter and that the command applies to.
    pub matched: u64,
    /// The number of events that were changed or deleted. It is 0 after a dry run.
    pub changed: u64,
    /// The number of events that were not retried, because their deadline has passed and no new deadline was given.
    pub overdue: u64,
    /// The number of events that were left unchanged because of a foreign key, a trigger, a rule, a damaged value, or
    /// another row with the same id.
    pub kept: u64,
    /// The first ten affected events, in their state before the change. A dry run lists the events that it would
    /// change.
    pub examples: Vec<Listed>,
    /// The id of the last row that was examined, if the command stopped early: it reached its limit, or the caller's
    /// callback returned false. This is `None` if the command ran to its end.
    pub stopped_at: Option<i64>,
}

impl Changes {
    /// Returns the number of matching events that were not changed because a relay is sending them, or another
    /// session has just changed them. The number has no meaning after a dry run.
    pub fn being_sent(&self) -> u64 {
        self.matched.saturating_sub(self.changed).saturating_sub(self.overdue).saturating_sub(self.kept)
    }
}

/// One retry, skip or purge: the selection that finds the rows, and the statement that changes them.
struct Edit {
    selection: Selection,
    statement: &'static str,
    dry_run: bool,
    /// The remedy for a "permission denied" error. It is set if the statement needs more privileges than a relay has.
    grant: Option<&'static str>,
}

pub(super) fn retry(
    outbox: &mut Outbox,
    retry: &Retry,
    cause: Option<Reason>,
    go_on: impl FnMut(&Changes) -> bool,
) -> Result<Changes> {
    let also_due = retry.filter.statuses.contains(&Status::Failed) || !retry.filter.events.is_empty();
    let life = match retry.deadline {
        Deadline::Within(life) => Some(seconds(life)),
        Deadline::Keep | Deadline::Drop => None,
    };
    let usual: &[Status] = match retry.filter.events.is_empty() {
        true => &[Status::Dead, Status::Failed],
        false => &[Status::Dead, Status::Failed, Status::Skipped],
    };
    let selection = Selection {
        what: "making events due again",
        filter: retry.filter.within(&RETRY_STATUSES, usual),
        cause,
        limit: retry.limit,
        applies: Some("{retryable}"),
        leaves_overdue: retry.deadline == Deadline::Keep,
        own: values![
            also_due,
            retried = RETRIED,
            resent = RESENT,
            doubts = DOUBTS.to_vec(),
            rate = retry.rate,
            life,
            drops_deadline = retry.deadline == Deadline::Drop
        ],
        ..Selection::default()
    };
    let grant = Some("to retry, the role needs another privilege: grant update (expired_at) on the table");
    Edit { selection, statement: sql::operate::RETRY, dry_run: retry.dry_run, grant }
        .run(outbox, go_on)
        .map(|it| it.0)
}

pub(super) fn skip(
    outbox: &mut Outbox,
    skip: &Skip,
    cause: Option<Reason>,
    go_on: impl FnMut(&Changes) -> bool,
) -> Result<Changes> {
    let mut filter = skip.filter.within(&SKIPPABLE, &SKIPPABLE);
    if skip.head_only {
        let Some(head) = blocking_head(outbox, &filter)? else { return Ok(Changes::default()) };
        filter.events = vec![Reference::Row(head.id)];
        // The skip requires the status that was just read. If someone retries a DEAD event in the meantime, that event
        // no longer blocks its key and must not be skipped.
        filter.statuses.retain(|status| status.name() == head.status);
    }
    let reason = skip.reason.as_ref().map(|reason| reason.replace('\0', "\u{FFFD}"));
    let own = values![reason, skipped = SKIPPED];
    let selection =
        Selection { what: "skipping events", filter, cause, limit: skip.limit, own, ..Selection::default() };
    Edit { selection, statement: sql::operate::SKIP, dry_run: skip.dry_run, grant: None }
        .run(outbox, go_on)
        .map(|it| it.0)
}

/// Returns the event that blocks the filter's ordering key. Returns `None` if the key is not blocked, or if the filter
/// lists event ids and the blocking event is not among them.
fn blocking_head(outbox: &mut Outbox, filter: &Filter) -> Result<Option<Listed>> {
    let Some(key) = filter.ordering_key.clone() else { return Ok(None) };
    let named = rows_of(outbox, &filter.events)?.concat();
    let head = outbox.head(key)?.filter(|it| it.standing.blocks_key()).map(|it| it.listed);
    Ok(head.filter(|it| filter.events.is_empty() || named.contains(&it.id)))
}

/// Deletes the selected events. Returns the changes, and the error for the first row that could not be deleted.
pub(crate) fn purge(
    outbox: &mut Outbox,
    purge: &Purge,
    cause: Option<Reason>,
    go_on: impl FnMut(&Changes) -> bool,
) -> Result<(Changes, Option<Error>)> {
    let selection = Selection {
        what: "purging events",
        filter: purge.filter.within(&PURGEABLE, &[Status::Published, Status::Expired, Status::Skipped]),
        cause,
        after: purge.after,
        limit: purge.limit,
        applies: Some("{finished_before}"),
        ends: Some("{recent}"),
        own: values![age = seconds(purge.finished_before)],
        ..Selection::default()
    };
    let grant = Some(
        "to purge, the role needs these privileges: grant select, delete, update (last_error) on the table",
    );
    Edit { selection, statement: sql::operate::PURGE, dry_run: purge.dry_run, grant }.run(outbox, go_on)
}

impl Edit {
    /// Changes the matching rows until the table ends, the limit is reached, or `go_on` returns false. Returns the
    /// changes, and the error for the first row that could not be changed.
    fn run(
        &self,
        outbox: &mut Outbox,
        mut go_on: impl FnMut(&Changes) -> bool,
    ) -> Result<(Changes, Option<Error>)> {
        let (mut changes, mut why_kept) = (Changes::default(), None);
        if self.selection.filter.statuses.is_empty() {
            return Ok((changes, None));
        }
        let began = outbox.now()?;
        // The statement first runs on no rows. An error here, such as a missing privilege, cannot be caused by a row,
        // and a dry run reports it too.
        self.query(&[], true, began, 0).rows(outbox).map_err(|error| if_denied(error, self.grant))?;
        let mut cursor = FilterCursor::open(outbox, self.selection.clone(), began)?;
        while let Some(mut rows) = cursor.next(outbox)? {
            changes.matched += rows.len() as u64;
            changes.overdue += cursor.overdue.len() as u64;
            rows.retain(|id| !cursor.overdue.contains(id));
            let room = EXAMPLES.saturating_sub(changes.examples.len());
            changes.examples.extend(listed(outbox, rows.get(..room).unwrap_or(&rows))?);
            let mut parts = Bisect::new(if self.dry_run { &[] } else { &rows[..] });
            while let Some(part) = parts.next() {
                let Some(error) = self.change(outbox, part, began, &mut changes)? else { continue };
                let Some(&row) = parts.split(part) else { continue };
                why_kept.get_or_insert(error.after(&format!("row {row} was left unchanged")));
                changes.kept += 1;
                // A kept row does not count towards the limit. Otherwise the same rows could use up the limit of every
                // run.
                cursor.left += 1;
                // The caller may stop after each kept row, because bisecting a page full of such rows takes seconds,
                // and a relay must not wait that long.
                if !go_on(&changes) {
                    changes.matched -= rows.iter().filter(|it| **it > row).count() as u64;
                    return Ok((Changes { stopped_at: Some(row), ..changes }, why_kept));
                }
            }
            if (!go_on(&changes) && !cursor.is_done()) || cursor.left == 0 {
                changes.stopped_at = cursor.after;
                break;
            }
        }
        Ok((changes, why_kept))
    }

    /// Changes `rows` and adds the counts to `changes`. Returns `Ok(Some(error))` if one of the rows makes the
    /// statement fail.
    fn change(
        &self,
        outbox: &mut Outbox,
        rows: &[i64],
        began: f64,
        changes: &mut Changes,
    ) -> Result<Option<Error>> {
        let mut answer = self.query(rows, true, began, changes.changed).attempt(outbox)?;
        if answer.is_err() && rows.len() == 1 && self.statement != sql::operate::PURGE {
            // The damaged value may be the old `last_error`. That column is overwritten anyway, so the statement is
            // tried again without reading it.
            answer = self.query(rows, false, began, changes.changed).attempt(outbox)?;
        }
        for counts in answer.iter().flatten() {
            let changed = counts.count("changed")?;
            changes.changed += changed;
            changes.kept += counts.count("free")?.saturating_sub(changed);
        }
        Ok(answer.err().map(|bad| bad.error))
    }

    fn query(&self, rows: &[i64], reads_last_error: bool, began: f64, changed: u64) -> Query {
        let event_ids = self.selection.filter.events.iter().filter_map(|it| match it {
            Reference::Event(name) => Some([name, name.strip_prefix("event:").unwrap_or(name)]),
            Reference::Row(_) => None,
        });
        let parameters = values![
            ids = rows.to_vec(),
            statuses = self.selection.filter.status_names(),
            event_ids = Vec::from_iter(event_ids.flatten().map(String::from))
        ]
        .or(&values![reads_last_error, began, changed = bigint(changed)])
        .or(&self.selection.own);
        let has_history = self.selection.filter.statuses.contains(&Status::Published);
        let statement = if has_history { sql::on_history(self.statement) } else { self.statement.into() };
        let query = Query::new(self.selection.what, statement, parameters).writing();
        if self.statement == sql::operate::PURGE { query.deleting() } else { query }
    }
}
