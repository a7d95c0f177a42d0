//! One table's turn: list its first pending rows, and move them in batches, past those that cannot be moved.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use postgres::fallible_iterator::FallibleIterator;

use super::batch::{RowOutcome, SourceBatch};
use super::fault::{FIX_ROW, Fault, Tried, refusal};
use super::held::{HELD_MAX, Held, PendingRow};
use super::table::{READ, SCAN, SourceTable, WRITE};
use crate::error::Error;
use crate::error::finding::Finding;
use crate::outbox::pool::PooledSession;
use crate::outbox::row_security;
use crate::outbox::sql::{Run, bigint, columns, source, values};

/// Most rows of one listing, which takes about 100 bytes of memory for each.
pub(crate) const LISTED_MAX: usize = 40_000;

/// Payloads are computed before their size is known, so batches begin small, and double while they fit.
const BATCH_FIRST: usize = 128;

/// They also stop growing once they take this long, and longer than four listings: a migration waits for them.
const BATCH_TIME: Duration = Duration::from_millis(150);

/// A turn ends after this time, or after so many times what its listing took, if that is longer.
const TURN_MAX: Duration = Duration::from_secs(2);
const TURN_LISTINGS: u32 = 10;

/// What turns have done.
#[derive(Default)]
pub(crate) struct Moved {
    pub(crate) rows: usize,
    /// The event ids of those that had been moved before.
    pub(crate) repeats: Vec<String>,
    /// The time spent on finding them.
    pub(crate) listing: Duration,
}

pub(super) struct TableTurn<'a> {
    pub(super) pooled: &'a mut PooledSession,
    pub(super) table: &'a SourceTable,
    pub(super) held: &'a mut Held,
    pub(super) moved: &'a mut Moved,
    /// With this, nothing is locked or changed, and it collects the rows that would be moved.
    pub(super) dry_run: Option<&'a mut Vec<PendingRow>>,
}

columns!(Listed: version, key);

impl TableTurn<'_> {
    /// Returns whether it has come to the last pending row.
    pub(super) fn take(&mut self, rows: usize, goes_on: &dyn Fn(usize) -> bool) -> Tried<bool> {
        let (began, goal) = (Instant::now(), self.moved.rows + rows);
        let asked = (rows + self.held.skipped + self.held.known.len() + 1).min(LISTED_MAX);
        let listed = self.list(asked)?;
        self.moved.listing += began.elapsed();
        if listed.is_empty() {
            // Shows a renamed column before any row has to wait for it.
            self.run(SourceBatch { rows: Vec::new(), rows_max: 0 })?;
        }
        let until = Instant::now() + TURN_MAX.max(began.elapsed() * TURN_LISTINGS);
        let batch_time = BATCH_TIME.max(began.elapsed() * 4);
        let (mut rest, mut size, mut faults) = (listed.as_slice(), BATCH_FIRST, HashMap::new());
        // How many of the next rows have had their expressions tried.
        let mut tried = 0;
        while !rest.is_empty() && goes_on(self.moved.rows) {
            size = size.min(self.table.config.batch_rows).min(rest.len()).max(1);
            let rows = rest.iter().take(size).map(|row| (row.clone(), self.known(row, &faults))).collect();
            let batch = SourceBatch { rows, rows_max: goal - self.moved.rows };
            let began = Instant::now();
            let outcomes = match self.run(batch) {
                Ok(outcomes) => {
                    size = outcomes.len() * if began.elapsed() < batch_time { 2 } else { 1 };
                    outcomes
                }
                Err(Fault::Rows(rows)) => {
                    faults.extend(rows);
                    continue;
                }
                Err(Fault::SomeRow(_)) if tried < size => {
                    tried = size.max(BATCH_FIRST);
                    let rows = rest.iter().take(tried).map(|it| it.version.clone()).collect();
                    let failing = self.table.failing(self.pooled, Some(rows))?;
                    faults.extend(failing.into_iter().map(|(row, why)| (row.version, why)));
                    continue;
                }
                // So a write fails: `done`, a trigger or a constraint. Halving finds the row.
                Err(Fault::SomeRow(_)) if size > 1 => {
                    size /= 2;
                    continue;
                }
                Err(Fault::SomeRow(why)) => vec![RowOutcome::Stuck(Some(why))],
                Err(fault) => return Err(fault),
            };
            let count = outcomes.len();
            for (row, outcome) in rest.iter().zip(outcomes) {
                faults.remove(&row.version);
                self.record(row, outcome);
            }
            (rest, tried) = (rest.get(count..).unwrap_or_default(), tried.saturating_sub(count));
            if self.moved.rows >= goal || Instant::now() > until {
                break;
            }
        }
        Ok(rest.is_empty() && listed.len() < asked)
    }

    fn list(&mut self, rows_max: usize) -> Tried<Vec<PendingRow>> {
        match self.try_list(rows_max) {
            Err(Fault::SomeRow(_)) => {}
            listed => return listed,
        }
        self.held.failing.clear();
        for (row, why) in self.table.failing(self.pooled, None)? {
            self.held.stick(&row, Some(why));
            self.held.failing.push(row.version);
        }
        self.try_list(rows_max)
    }

    fn try_list(&mut self, rows_max: usize) -> Tried<Vec<PendingRow>> {
        if self.held.is_full() {
            let what = format!("more than {HELD_MAX} rows are locked or cannot be moved");
            return Err(Fault::Table(refusal(what, "fix the rows or the [[source]]")));
        }
        let values = values![
            held_rows = self.held.rows.clone(),
            held_keys = Vec::from_iter(self.held.keys.iter().copied()),
            failing = self.held.failing.clone(),
            rows_max = bigint(rows_max),
        ];
        self.table.transact(self.pooled, SCAN, move |client, table| {
            // Row by row: each session's thread keeps the memory of its largest listing.
            let (text, parameters) = values.bind(&table.sql(source::LIST));
            let mut columns = None;
            let rows = client.query_typed_raw(&text, parameters)?.map(|row| {
                let at = columns.get_or_insert_with(|| Listed::of(&row));
                Ok(PendingRow { version: row.try_get(at.version)?, key: row.try_get(at.key)? })
            });
            Ok(rows.collect()?)
        })
    }

    fn known(&self, row: &PendingRow, faults: &HashMap<String, Error>) -> Option<RowOutcome> {
        match faults.get(&row.version) {
            _ if row.key.is_some_and(|key| self.held.keys.contains(&key)) => Some(RowOutcome::Held),
            None if !self.held.known.contains(&row.version) => None,
            why => Some(RowOutcome::Stuck(why.cloned())),
        }
    }

    fn run(&mut self, batch: SourceBatch) -> Tried<Vec<RowOutcome>> {
        match self.dry_run {
            None => self.table.transact(self.pooled, WRITE, move |client, it| batch.move_rows(client, it)),
            _ => self.table.transact(self.pooled, READ, move |client, it| batch.examine(client, it, "")),
        }
    }

    fn record(&mut self, row: &PendingRow, outcome: RowOutcome) {
        self.held.may_clear |=
            outcome == RowOutcome::Changed || (outcome == RowOutcome::Early && self.held.moved > 0);
        match outcome {
            RowOutcome::Moved(event_id, is_repeat) => {
                self.moved.rows += 1;
                self.held.moved += 1;
                self.moved.repeats.extend(is_repeat.then_some(event_id));
                self.dry_run.iter_mut().for_each(|rows| rows.push(row.clone()));
            }
            RowOutcome::Stuck(why) => self.held.stick(row, why),
            RowOutcome::Held | RowOutcome::Early | RowOutcome::Changed => self.held.hold(row),
        }
    }

    /// Names the stuck rows, and row security that may hide others.
    pub(super) fn findings(&mut self) -> Tried<Vec<Finding>> {
        let (named, stuck) = (self.held.named.clone(), self.held.stuck.len());
        if stuck == 0 && !self.table.found.has_row_security {
            return Ok(Vec::new());
        }
        self.table.transact(self.pooled, READ, move |client, table| {
            let hidden =
                row_security::hidden_from(client, &table.found.name, &["select", &table.sql("{command}")])?;
            let (mut findings, rows) = (Vec::from_iter(hidden), Vec::from_iter(named.iter().map(|it| &it.0)));
            let names = client.rows(&table.sql(source::ROW_NAMES), values![rows])?;
            for (row, (_, why)) in names.iter().zip(named) {
                let Some(name): Option<&str> = row.try_get("name")? else { continue };
                findings.push(table.warning(why.after(&format!("the row with {name} stays pending"))));
            }
            if stuck > names.len() {
                findings.push(table.warning(refusal("further rows stay pending", FIX_ROW)));
            }
            Ok(findings)
        })
    }
}
