//! Retry, skip and purge. Each changes the matching rows in batches, and each batch is a transaction of its own.

use std::time::Duration;

use super::filter::{Filter, Reference, Status};
use super::list::{Listed, listed};
use super::named::rows_of;
use super::query::{Query, if_denied};
use super::walk::{FilterCursor, Selection};
use crate::error::{Error, Result};
use crate::event::last_error::{DOUBTS, RESENT, RETRIED, SKIPPED};
use crate::outbox::Outbox;
use crate::outbox::bisect::Bisect;
use crate::outbox::sql::{self, bigint, seconds, values};

/// Most examples that a report holds.
const EXAMPLES: usize = 10;

/// The statuses that a retry takes, apart from SKIPPED. The array's length is released, and cannot grow.
pub const RETRYABLE: [Status; 4] = [Status::Dead, Status::Failed, Status::Expired, Status::Published];

/// All statuses that a retry takes.
pub(crate) const RETRY_STATUSES: [Status; 5] =
    [Status::Dead, Status::Failed, Status::Expired, Status::Published, Status::Skipped];

/// What becomes of an event's deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    /// It stays. An event whose deadline has passed is left as it is.
    Keep,
    /// It has none any more.
    Drop,
    /// It is so long after the event's new due time.
    Within(Duration),
}

/// Which events to make due again, and how.
#[derive(Debug, Clone)]
pub struct Retry {
    /// Without a status it takes DEAD events, and FAILED ones that back off. A SKIPPED event, or a FAILED one that is
    /// already due, must be named by id or status; an EXPIRED or PUBLISHED one by status. WAITING is ignored.
    pub filter: Filter,
    /// What becomes of their deadlines.
    pub deadline: Deadline,
    /// Events a second: their due times are spread in id order, so that new events keep their place. None makes all
    /// due at once.
    pub rate: Option<f64>,
    /// At most so many.
    pub limit: Option<u64>,
    /// Changes nothing.
    pub dry_run: bool,
}

/// The statuses that can be given up: the unfinished ones.
pub const SKIPPABLE: [Status; 3] = [Status::Waiting, Status::Failed, Status::Dead];

/// Which events to give up.
#[derive(Debug, Clone)]
pub struct Skip {
    /// Which. Without a status all of [`SKIPPABLE`]; further statuses are ignored.
    pub filter: Filter,
    /// Only the first unfinished event of the filter's key, if the filter means it and it blocks the key: it is DEAD,
    /// backs off, or is scheduled. One that is merely due, or younger than `min_age`, is left.
    pub head_only: bool,
    /// The new `last_error`. Without it, that becomes `skipped by hand` and the old text.
    pub reason: Option<String>,
    /// At most so many.
    pub limit: Option<u64>,
    /// Changes nothing.
    pub dry_run: bool,
}

/// The statuses that can be purged, the last of them only when it is named.
pub const PURGEABLE: [Status; 4] = [Status::Published, Status::Expired, Status::Skipped, Status::Dead];

/// Which events to delete.
#[derive(Debug, Clone)]
pub struct Purge {
    /// Which. Without a status those that are PUBLISHED, EXPIRED or SKIPPED; DEAD ones must be named. Unfinished
    /// events are never deleted, whatever it says.
    pub filter: Filter,
    /// They were finished at least so long ago, by the database's clock.
    pub finished_before: Duration,
    /// At most so many.
    pub limit: Option<u64>,
    /// Only rows after this one: [`Changes::stopped_at`] of a purge that was ended early.
    pub after: Option<i64>,
    /// Deletes nothing.
    pub dry_run: bool,
}

/// What a command changed, or would change.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Changes {
    /// Events that the filter and the command mean.
    pub matched: u64,
    /// Changed; none in a dry run.
    pub changed: u64,
    /// Left, because their deadline has passed and no new one was given.
    pub overdue: u64,
    /// Left unchanged because of a foreign key, a trigger, a rule, a damaged value, or another row with the same id.
    pub kept: u64,
    /// The first ten that were changed or would be, as they were.
    pub examples: Vec<Listed>,
    /// Where it stopped, when it was told to or reached its limit; the rows after this one were not looked at.
    pub stopped_at: Option<i64>,
}

impl Changes {
    /// Matched but not changed, because a relay is sending them or has finished them. Meaningless after a dry run.
    pub fn being_sent(&self) -> u64 {
        self.matched.saturating_sub(self.changed).saturating_sub(self.overdue).saturating_sub(self.kept)
    }
}

/// A statement, and the search for its rows.
struct Edit {
    selection: Selection,
    statement: &'static str,
    dry_run: bool,
    /// What to grant if the database refuses it, where the relay's own privileges may not do.
    grant: Option<&'static str>,
}

pub(super) fn retry(
    outbox: &mut Outbox,
    retry: &Retry,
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
    let grant = Some("the role needs this, too: grant update (expired_at) on the table");
    Edit { selection, statement: sql::operate::RETRY, dry_run: retry.dry_run, grant }
        .run(outbox, go_on)
        .map(|it| it.0)
}

pub(super) fn skip(outbox: &mut Outbox, skip: &Skip, go_on: impl FnMut(&Changes) -> bool) -> Result<Changes> {
    let mut filter = skip.filter.within(&SKIPPABLE, &SKIPPABLE);
    if skip.head_only {
        let Some(head) = blocking_head(outbox, &filter)? else { return Ok(Changes::default()) };
        filter.events = vec![Reference::Row(head.id)];
        // If someone retries it meanwhile, it no longer blocks its key.
        filter.statuses.retain(|status| status.name() == head.status);
    }
    let reason = skip.reason.as_ref().map(|reason| reason.replace('\0', "\u{FFFD}"));
    let own = values![reason, skipped = SKIPPED];
    let selection =
        Selection { what: "giving events up", filter, limit: skip.limit, own, ..Selection::default() };
    Edit { selection, statement: sql::operate::SKIP, dry_run: skip.dry_run, grant: None }
        .run(outbox, go_on)
        .map(|it| it.0)
}

/// The event that blocks the filter's key, unless the filter names only other events.
fn blocking_head(outbox: &mut Outbox, filter: &Filter) -> Result<Option<Listed>> {
    let Some(key) = filter.ordering_key.clone() else { return Ok(None) };
    let named = rows_of(outbox, &filter.events)?.concat();
    let head = outbox.head(key)?.filter(|it| it.standing.blocks_key()).map(|it| it.listed);
    Ok(head.filter(|it| filter.events.is_empty() || named.contains(&it.id)))
}

/// Also returns why the first row was kept.
pub(crate) fn purge(
    outbox: &mut Outbox,
    purge: &Purge,
    go_on: impl FnMut(&Changes) -> bool,
) -> Result<(Changes, Option<Error>)> {
    let selection = Selection {
        what: "purging events",
        filter: purge.filter.within(&PURGEABLE, &[Status::Published, Status::Expired, Status::Skipped]),
        after: purge.after,
        limit: purge.limit,
        applies: Some("{finished_before}"),
        ends: Some("{recent}"),
        own: values![age = seconds(purge.finished_before)],
        ..Selection::default()
    };
    let grant =
        Some("to purge, the role needs these: grant select, delete, update (last_error) on the table");
    Edit { selection, statement: sql::operate::PURGE, dry_run: purge.dry_run, grant }.run(outbox, go_on)
}

impl Edit {
    /// Works until the table ends, the limit is reached, or `go_on` says no. Also returns why the first row was kept.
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
        // On no rows first: what fails here is not the fault of a row, and a dry run shows it too.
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
                why_kept.get_or_insert(error.after(&format!("kept row {row}")));
                changes.kept += 1;
                // Otherwise such rows could use up the limit of every run.
                cursor.left += 1;
                // A page of them takes seconds, and a relay must not wait that long.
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

    /// Changes these rows, or returns the error that one of them causes.
    fn change(
        &self,
        outbox: &mut Outbox,
        rows: &[i64],
        began: f64,
        changes: &mut Changes,
    ) -> Result<Option<Error>> {
        let mut answer = self.query(rows, true, began, changes.changed).attempt(outbox)?;
        if answer.is_err() && rows.len() == 1 && self.statement != sql::operate::PURGE {
            // The damaged value may be the old `last_error`, which can go.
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
        let query = Query::new(self.selection.what, self.statement, parameters).writing().by_index();
        if self.statement == sql::operate::PURGE { query.deleting() } else { query }
    }
}
