//! Runs one table's turn, which lists the first pending rows and moves them in batches. A row that cannot be moved is
//! held, and the turn continues with the rows after it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use postgres::fallible_iterator::FallibleIterator;

use super::TableFinding;
use super::batch::{RowOutcome, SourceBatch};
use super::batch_size::{BatchSize, FIRST_ROWS, batch_time};
use super::describe::DescribedTable;
use super::expressions::{self, Among};
use super::fault::{Fault, SourceResult, problem};
use super::held::{HELD_MAX, Held, PendingRow};
use super::refusals;
use super::transaction::{self, Access};
use crate::error::Error;
use crate::outbox::pool::PooledSession;
use crate::outbox::sql::{ClientExt, bigint, columns, source, values};
use crate::outbox::table::row_security;

/// A turn lists at most this many rows. Each takes about 100 bytes of memory.
pub(super) const LISTED_MAX: usize = 40_000;

/// A turn ends after this time, because other tables or other ordering keys may be waiting.
const TURN_MAX: Duration = Duration::from_secs(2);

/// If listing the rows was slow, a turn may exceed `TURN_MAX` and last this many times as long as the listing, so that
/// the slow scan is not repeated often.
const LIST_FACTOR: u32 = 10;

/// Counts the rows that turns have moved.
#[derive(Default)]
pub(crate) struct Moved {
    pub(crate) rows: usize,
    /// The number of rows that were moved for a second time. `repeated_id` is the event id of one of them.
    pub(crate) repeats: u64,
    pub(crate) repeated_id: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct TurnLimits<'a> {
    /// The turn ends when it has moved this many rows.
    pub(super) rows: usize,
    /// The turn does not list rows whose ordering keys have these hashes.
    pub(super) without_keys: &'a [i64],
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum TurnEnd {
    /// The turn has come to the table's last pending row.
    LastRow,
    /// The turn has reached one of its limits, or the drain has no room. More rows may be pending.
    Limit,
}

pub(super) struct Turn<'a> {
    pub(super) pooled: &'a mut PooledSession,
    pub(super) table: &'a DescribedTable,
    pub(super) held: &'a mut Held,
    pub(super) batch_size: &'a mut BatchSize,
    pub(super) moved: &'a mut Moved,
    /// In a dry run the turn locks and changes nothing, and adds the rows that it would move to this list.
    pub(super) dry_run: Option<&'a mut Vec<PendingRow>>,
}

/// The errors that are already known, from failed batches, for rows that the turn has not reached yet.
#[derive(Default)]
struct ErrorsAhead {
    by_version: HashMap<String, Error>,
    /// The operator's expressions have been tried on this many of the next rows.
    rows_tried: usize,
}

columns!(Listed: version, key);

impl Turn<'_> {
    /// Moves rows until none is left to try, or until a limit is reached. After each batch, `should_continue` is called
    /// with the total number of rows that all turns have moved, and returns whether another batch may follow.
    pub(super) fn run(
        &mut self,
        limits: TurnLimits<'_>,
        should_continue: &dyn Fn(usize) -> bool,
    ) -> SourceResult<TurnEnd> {
        refusals::ensure_safe(self.pooled, self.table)?;

        let began = Instant::now();
        let goal = self.moved.rows + limits.rows;
        let requested =
            (limits.rows + self.held.expected() + 1).min(LISTED_MAX).min(self.batch_size.listed_max);
        let listed = self.list(requested, limits.without_keys);
        // A list that fails after `TURN_MAX` has probably timed out.
        let has_timed_out =
            matches!(listed, Err(Fault::Table(_) | Fault::Session(_))) && began.elapsed() > TURN_MAX;
        // A shorter list is of no use to a dry run, which has no next turn. Nor does it help while busy keys are left
        // out, because the time is then spent on their rows.
        let is_ordinary = self.dry_run.is_none() && limits.without_keys.is_empty();
        if has_timed_out && is_ordinary {
            let is_shorter = self.batch_size.shorten_list(requested);
            if is_shorter && matches!(listed, Err(Fault::Table(_))) {
                return Ok(TurnEnd::Limit);
            }
        }

        let listed = listed?;
        self.batch_size.lengthen_list();
        if listed.is_empty() {
            // Running an empty batch checks the operator's SQL, so a mistake such as a renamed column is reported
            // before it delays any row.
            self.run_step_by_step(SourceBatch { rows: Vec::new(), rows_max: 0 })?;
        }

        let listing = began.elapsed();
        let until = Instant::now() + TURN_MAX.max(listing * LIST_FACTOR);
        let mut rest = listed.as_slice();
        let mut errors = ErrorsAhead::default();
        while !rest.is_empty() {
            let outcomes = self.run_batch(rest, goal - self.moved.rows, batch_time(listing), &mut errors)?;
            let count = outcomes.len();
            for (row, outcome) in rest.iter().zip(outcomes) {
                errors.by_version.remove(&row.version);
                self.record(row, outcome);
            }
            rest = rest.get(count..).unwrap_or_default();
            errors.rows_tried = errors.rows_tried.saturating_sub(count);

            let is_at_limit = self.moved.rows >= goal || Instant::now() > until;
            if rest.is_empty() || is_at_limit || !should_continue(self.moved.rows) {
                break;
            }
        }
        Ok(if rest.is_empty() && listed.len() < requested { TurnEnd::LastRow } else { TurnEnd::Limit })
    }

    /// Returns the first pending rows that are not held, in the order in which they have to be moved.
    fn list(&mut self, rows_max: usize, without_keys: &[i64]) -> SourceResult<Vec<PendingRow>> {
        match self.try_list(rows_max, without_keys) {
            Err(Fault::SomeRow(_)) => {}
            listed => return listed,
        }
        // An expression in the listing query has failed on some row. Find all such rows, so that the next query can
        // exclude them.
        self.held.unlistable.clear();
        for (row, why) in expressions::stuck_rows(self.pooled, self.table, Among::Unlistable)? {
            self.held.hold_stuck(&row, Some(why));
            self.held.unlistable.push(row.version);
        }
        self.try_list(rows_max, without_keys)
    }

    fn try_list(&mut self, rows_max: usize, without_keys: &[i64]) -> SourceResult<Vec<PendingRow>> {
        if self.held.is_full() {
            let what = format!("more than {HELD_MAX} rows are locked or cannot be moved to the outbox");
            return Err(Fault::Table(problem(what, "fix the rows or the [[source]]")));
        }
        let values = values![
            held_rows = self.held.rows.clone(),
            held_keys = self.held.keys.iter().chain(without_keys).copied().collect::<Vec<_>>(),
            unlistable = self.held.unlistable.clone(),
            rows_max = bigint(rows_max),
        ];
        let statement = self.table.sql(source::LIST);
        transaction::ask(self.pooled, &self.table.found.name, Access::Scan, move |client, _| {
            // The rows are read one by one, because each session's thread keeps the memory of its largest result.
            let (text, parameters) = values.bind(&statement);
            let mut columns = None;
            let rows = client.query_typed_raw(&text, parameters)?.map(|row| {
                let at = columns.get_or_insert_with(|| Listed::of(&row));
                Ok(PendingRow { version: row.try_get(at.version)?, key: row.try_get(at.key)? })
            });
            Ok(rows.collect()?)
        })
    }

    /// Moves at most `rows_max` of the first rows of `rest` as one batch, and returns their outcomes. If the batch
    /// fails because of a row, it is retried in ways that narrow down which row is at fault.
    fn run_batch(
        &mut self,
        rest: &[PendingRow],
        rows_max: usize,
        time_max: Duration,
        errors: &mut ErrorsAhead,
    ) -> SourceResult<Vec<RowOutcome>> {
        loop {
            let size = self.batch_size.rows.min(self.table.config.batch_rows).min(rest.len()).max(1);
            let rows = rest.iter().take(size).map(|row| (row.clone(), self.outcome_beforehand(row, errors)));
            let batch = SourceBatch { rows: rows.collect(), rows_max };
            let began = Instant::now();
            let is_one_statement =
                self.dry_run.is_none() && !self.batch_size.is_step_by_step && batch.is_ordinary(self.table);
            let result = if is_one_statement {
                batch.move_in_one_statement(self.pooled, self.table)
            } else {
                self.run_step_by_step(batch)
            };

            // After any failure, the next try goes step by step.
            self.batch_size.is_step_by_step = true;
            match result {
                Ok(outcomes) => {
                    self.batch_size.is_step_by_step =
                        outcomes.iter().any(|outcome| *outcome != RowOutcome::Moved);
                    self.batch_size.adapt(outcomes.len(), began.elapsed(), time_max);
                    return Ok(outcomes);
                }
                // The batch has probably run into the statement timeout.
                Err(Fault::Table(_)) if size > 1 && began.elapsed() > time_max => self.batch_size.rows = 1,
                // The batch's statements may together have taken longer than the relay waits for a session.
                Err(fault @ Fault::Session(_)) if began.elapsed() > time_max => {
                    self.batch_size.rows = 1;
                    return Err(fault);
                }
                Err(Fault::Table(_) | Fault::SomeRow(_)) if is_one_statement => {}
                Err(Fault::Rows(rows)) => errors.by_version.extend(rows),
                // The server does not say which row is wrong, so the expressions are tried on each.
                Err(Fault::SomeRow(_)) if errors.rows_tried < size => {
                    errors.rows_tried = size.max(FIRST_ROWS);
                    let rows = rest.iter().take(errors.rows_tried).map(|row| row.version.clone()).collect();
                    let stuck = expressions::stuck_rows(self.pooled, self.table, Among::Rows(rows))?;
                    errors.by_version.extend(stuck.into_iter().map(|(row, why)| (row.version, why)));
                }
                // No expression fails, so the error comes from a write: `done`, a trigger or a constraint. Halving the
                // batch repeatedly finds the row.
                Err(Fault::SomeRow(_)) if size > 1 => self.batch_size.rows = size / 2,
                Err(Fault::SomeRow(why)) => return Ok(vec![RowOutcome::Stuck(Some(why))]),
                Err(fault) => return Err(fault),
            }
        }
    }

    /// Returns a row's outcome if it is known without trying the row, for example because the row's ordering key is
    /// held.
    fn outcome_beforehand(&self, row: &PendingRow, errors: &ErrorsAhead) -> Option<RowOutcome> {
        if row.key.is_some_and(|key| self.held.keys.contains(&key)) {
            return Some(RowOutcome::Held);
        }
        let error = errors.by_version.get(&row.version);
        let is_stuck = error.is_some() || self.held.is_stuck_without_retry(row);
        is_stuck.then(|| RowOutcome::Stuck(error.cloned()))
    }

    fn run_step_by_step(&mut self, batch: SourceBatch) -> SourceResult<Vec<RowOutcome>> {
        let table = self.table;
        if self.dry_run.is_some() {
            batch.examine(self.pooled, table)
        } else {
            table.transact(self.pooled, Access::Write, move |client, table| {
                batch.move_step_by_step(client, table)
            })
        }
    }

    fn record(&mut self, row: &PendingRow, outcome: RowOutcome) {
        match outcome {
            RowOutcome::Moved => self.record_moved(row),
            RowOutcome::MovedAgain { event_id } => {
                self.record_moved(row);
                self.moved.repeats += 1;
                self.moved.repeated_id = Some(event_id);
            }
            RowOutcome::Held => self.held.hold(row),
            RowOutcome::Changed => self.held.hold_briefly(row),
            // The row's earlier event may have been moved just now, and would then be published in a moment. So the row
            // is retried soon.
            RowOutcome::EventUnfinished if self.held.moved_past > 0 => self.held.hold_briefly(row),
            RowOutcome::EventUnfinished => {
                self.held.hold(row);
                self.held.waits_for_event = true;
            }
            RowOutcome::Stuck(why) => self.held.hold_stuck(row, why),
        }
    }

    fn record_moved(&mut self, row: &PendingRow) {
        self.moved.rows += 1;
        self.held.moved_past += 1;
        if let Some(rows) = &mut self.dry_run {
            rows.push(row.clone());
        }
    }

    /// Returns a warning for each stuck row that the log names, and one for row security that may hide rows.
    pub(super) fn warnings(&mut self) -> SourceResult<Vec<TableFinding>> {
        let logged = self.held.logged.clone();
        let stuck = self.held.stuck_count();
        if stuck == 0 && !self.table.found.has_row_security {
            return Ok(Vec::new());
        }

        // Locking a row counts as an update, so the policies of UPDATE can hide a row too.
        let commands = ["select", if self.table.facts.may_update { "update" } else { "select" }];
        self.table.transact(self.pooled, Access::Read, move |client, table| {
            let mut findings = Vec::new();
            if let Some(finding) = row_security::hidden_from(client, &table.found.name, &commands)? {
                findings.push(TableFinding {
                    finding,
                    table: table.found.name.clone(),
                    cause: "policy".into(),
                });
            }

            let rows: Vec<_> = logged.iter().map(|(version, _)| version).collect();
            let row_name: String = client.value(source::ROW_NAME, table.names())?;
            let names =
                client.rows(table.sql(source::ROW_NAMES.with("row_name", &row_name)), values![rows])?;
            for (row, (_, why)) in names.iter().zip(logged) {
                let Some(name): Option<&str> = row.try_get("name")? else { continue };
                let cause = why.what().into();
                let why = why.after(&format!("the row with {name} stays pending"));
                findings.push(TableFinding { cause, ..table.warning(why) });
            }
            if stuck > names.len() {
                findings.push(table.warning(problem(
                    "further rows, not listed here, also cannot be moved to the outbox and stay pending",
                    "they are named once the listed rows have been moved",
                )));
            }
            Ok(findings)
        })
    }
}
