//! Applies the statement of a retry, skip or purge to batches of rows, and counts the results. Each batch is a
//! transaction of its own.

mod unskipped;

use std::collections::HashSet;

use super::change::{ChangeScope, Changes, EXAMPLES};
use super::filter::{Reference, Status};
use super::list::listed;
use super::query::{Fields, Query, if_denied};
use super::walk::{FilterCursor, Match, Note, Selection};
use crate::error::{Error, Result};
use crate::outbox::Outbox;
use crate::outbox::bisect::Bisect;
use crate::outbox::sql::{self, Values, values};
pub(super) use unskipped::Unskipped;

/// A callback that receives the changes so far after each batch, and returns whether the command should continue.
pub(crate) type ShouldContinue<'a> = &'a mut dyn FnMut(&Changes) -> bool;

/// The change that a command makes to a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Retry,
    Skip,
    Purge,
}

/// One retry, skip or purge that is under way.
pub(super) struct Edit<'a> {
    pub(super) outbox: &'a mut Outbox,
    pub(super) action: Action,
    pub(super) selection: Selection,
    pub(super) dry_run: bool,
    pub(super) should_continue: ShouldContinue<'a>,
    pub(super) changes: Changes,
    /// The search, if the command's limit has ended it.
    pub(super) rest: Option<FilterCursor>,
}

/// The result of the statement for one batch.
struct Applied {
    /// The number of rows that the statement has locked.
    locked: u64,
    changed: Vec<i64>,
}

impl Applied {
    fn read(result_rows: &[Fields]) -> Result<Self> {
        let mut applied = Self { locked: 0, changed: Vec::new() };
        for fields in result_rows {
            applied.locked += fields.count("free")?;
            applied.changed.extend(fields.get::<Vec<i64>>("changed")?);
        }
        Ok(applied)
    }
}

impl Edit<'_> {
    /// Runs the statement on no rows. An error here, such as a missing privilege, cannot be caused by a row, and a dry
    /// run reports it too. `grant` is the remedy if the statement needs more privileges than a relay has.
    pub(super) fn check(&mut self, extra: &Values<'static>, grant: Option<&str>) -> Result<()> {
        let mut query = self.query(&[], true, extra);
        if self.dry_run {
            // A dry run works in a read-only session too. The rollback undoes what a statement's trigger has written.
            query = query.after(sql::session::READ_WRITE).undone_if(|_| true);
        }
        query.rows(self.outbox).map(drop).map_err(|error| if_denied(error, grant))
    }

    /// Passes each page's matches to `change`, until the search ends, its limit is reached, or `should_continue`
    /// returns false.
    pub(super) fn walk(
        &mut self,
        mut cursor: FilterCursor,
        mut change: impl FnMut(&mut Self, &[Match]) -> Result<()>,
    ) -> Result<()> {
        while let Some(matches) = cursor.next_matches(self.outbox)? {
            self.add_examples(&matches)?;
            let rejected_before = self.changes.rejected;
            change(self, &matches)?;
            if self.is_stopped() {
                break;
            }
            // A rejected row does not count towards the limit, or the same rows could use up the limit of every run. A
            // row that a trigger has ignored does count, because the trigger may have made another change instead.
            cursor.left = cursor.left.saturating_add(self.changes.rejected - rejected_before);
            let should_continue = (self.should_continue)(&self.changes);
            if (!should_continue && !cursor.is_done()) || cursor.left == 0 {
                self.changes.stopped_at = cursor.after;
                self.rest = (cursor.left == 0).then_some(cursor);
                break;
            }
        }
        Ok(())
    }

    /// Ends the command, and returns its changes. A look past the limit ends at the first further match, or each run of
    /// a loop would read all that remain.
    pub(super) fn finish(mut self, scope: ChangeScope) -> Result<Changes> {
        if let Some(mut rest) = self.rest.filter(|_| scope.looks_past_limit) {
            rest.left = 1;
            while let Some(matches) = rest.next_matches(self.outbox)? {
                if matches.iter().any(|found| !matches!(found.note, Some(Note::Scheduled | Note::Cancelled)))
                {
                    self.changes.is_cut_short = true;
                    break;
                }
            }
        }
        Ok(self.changes)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.changes.stopped_at.is_some()
    }

    /// Keeps the affected events with the lowest ids as examples, in whichever order the pages come.
    fn add_examples(&mut self, matches: &[Match]) -> Result<()> {
        let examples = &mut self.changes.examples;
        let mut ids: Vec<_> = matches.iter().filter(|row| !row.is_left()).map(|row| row.id).collect();
        ids.retain(|id| examples.get(EXAMPLES - 1).is_none_or(|last| *id < last.id));
        ids.retain(|id| examples.iter().all(|event| event.id != *id));
        ids.sort_unstable();
        ids.truncate(EXAMPLES);

        examples.extend(listed(self.outbox, &ids)?);
        examples.sort_by_key(|event| event.id);
        examples.truncate(EXAMPLES);
        Ok(())
    }

    /// Changes `rows`, unless this is a dry run. `extra` returns the statement's parameters that depend on the
    /// changes so far.
    pub(super) fn change(&mut self, rows: &[i64], extra: impl Fn(&Changes) -> Values<'static>) -> Result<()> {
        self.bisect(rows, |edit, part| {
            let extra = extra(&edit.changes);
            let answer = edit.apply(part, &extra, |query| query)?;
            Ok(answer.map(|applied| edit.record(part, applied)).err())
        })
    }

    /// Skips `rows`, whose ids descend, except for those that precede an event of their key which cannot be skipped.
    pub(super) fn skip_without_gaps(&mut self, rows: &[i64], unskipped: &mut Unskipped) -> Result<()> {
        self.bisect(rows, |edit, part| {
            let error = edit.attempt_without_gaps(part, unskipped)?;
            if error.is_some() && part.len() == 1 {
                unskipped.add(edit.outbox, part)?;
            }
            Ok(error)
        })
    }

    /// Only the statement shows which rows are locked or kept. So if it leaves a row unexpectedly, it is rolled back,
    /// and runs again without that row's predecessors. The loop ends, because each repetition allows at least one more
    /// row of `part` to be left.
    fn attempt_without_gaps(&mut self, part: &[i64], unskipped: &mut Unskipped) -> Result<Option<Error>> {
        let mut may_be_left = Vec::new();
        loop {
            let predecessors = unskipped.predecessors(self.outbox, part)?;
            let rows = without(part, &predecessors);
            let required = without(&rows, &may_be_left);
            let to_test = required.clone();
            let leaves_required = move |result_rows: &[Fields]| {
                !Applied::read(result_rows)
                    .is_ok_and(|applied| without(&to_test, &applied.changed).is_empty())
            };
            let applied =
                match self.apply(&rows, &values![], |query| query.undone_if(leaves_required.clone()))? {
                    Ok(applied) => applied,
                    Err(error) => return Ok(Some(error)),
                };

            let unexpected = without(&required, &applied.changed);
            if unexpected.is_empty() {
                self.changes.blocking += (part.len() - rows.len()) as u64;
                self.record(part, applied);
                return Ok(None);
            }
            unskipped.add(self.outbox, &unexpected)?;
            may_be_left.extend(unexpected);
        }
    }

    /// Calls `attempt` on `rows`, and on both halves of each part for which it returns the error of a row.
    fn bisect(
        &mut self,
        rows: &[i64],
        mut attempt: impl FnMut(&mut Self, &[i64]) -> Result<Option<Error>>,
    ) -> Result<()> {
        self.changes.matched += rows.len() as u64;
        if self.dry_run {
            self.record_named(rows);
            return Ok(());
        }

        let mut parts = Bisect::new(rows);
        while let Some(part) = parts.next() {
            let Some(error) = attempt(self, part)? else { continue };
            let Some(&row) = parts.split(part) else { continue };
            self.changes.add_unchanged(part);
            self.changes.why_kept.get_or_insert(error.after(&format!("row {row} was left unchanged")));
            self.changes.rejected += 1;
            let changes = &mut self.changes;
            changes.kept += 1;
            // The caller may stop after each kept row, because bisecting a page full of such rows takes seconds, and a
            // relay must not wait that long.
            if !(self.should_continue)(changes) {
                let untried = rows.iter().rev().take_while(|&&id| id != row).count();
                changes.matched -= untried as u64;
                changes.stopped_at = Some(row);
                break;
            }
        }
        Ok(())
    }

    /// Runs the statement, in the form that `adapt` gives it. The inner error means that one of the rows makes it fail.
    fn apply(
        &mut self,
        rows: &[i64],
        extra: &Values<'static>,
        adapt: impl Fn(Query) -> Query,
    ) -> Result<Result<Applied>> {
        let mut answer = adapt(self.query(rows, true, extra)).attempt(self.outbox)?;
        if answer.is_err() && rows.len() == 1 && self.action != Action::Purge {
            // The damaged value may be the old `last_error`. That column is overwritten anyway, so the statement is
            // tried again without reading it.
            answer = adapt(self.query(rows, false, extra)).attempt(self.outbox)?;
        }
        match answer {
            Ok(result_rows) => Applied::read(&result_rows).map(Ok),
            Err(bad) => Ok(Err(bad.error)),
        }
    }

    /// Counts what a committed statement has done to `rows`.
    fn record(&mut self, rows: &[i64], Applied { locked, changed }: Applied) {
        self.changes.changed += changed.len() as u64;
        self.changes.kept += locked.saturating_sub(changed.len() as u64);
        self.changes.add_unchanged(&without(rows, &changed));
        self.record_named(&changed);
    }

    fn record_named(&mut self, changed: &[i64]) {
        if !self.selection.filter.events.is_empty() {
            self.changes.changed_rows.extend(changed);
        }
    }

    fn query(&self, rows: &[i64], reads_last_error: bool, extra: &Values<'static>) -> Query {
        let Selection { what, filter, own, .. } = &self.selection;
        let event_ids = filter.events.iter().filter_map(|event| match event {
            Reference::Event(name) => Some([name, name.strip_prefix("event:").unwrap_or(name)]),
            Reference::Row(_) => None,
        });
        let parameters = values![
            ids = rows.to_vec(),
            statuses = filter.status_names(),
            event_ids = event_ids.flatten().map(String::from).collect::<Vec<_>>()
        ];
        let parameters = parameters.or(&values![reads_last_error]).or(extra).or(own);

        let mut statement = match self.action {
            Action::Retry => sql::operate::RETRY,
            Action::Skip => sql::operate::SKIP,
            Action::Purge => sql::operate::PURGE,
        };
        if filter.statuses.contains(&Status::Published) {
            statement = statement.with("changed_rows", sql::parts::CHANGED_HISTORY);
        }
        let query = Query::new(what, statement, parameters).changing();
        if self.action == Action::Purge { query.deleting() } else { query }
    }
}

/// Returns the ids of `rows` that are not among `others`.
fn without(rows: &[i64], others: &[i64]) -> Vec<i64> {
    let others: HashSet<&i64> = others.iter().collect();
    rows.iter().copied().filter(|row| !others.contains(row)).collect()
}
