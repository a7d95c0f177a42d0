//! Gives the tables of all sources their turns, on one of the outbox's sessions. One table's outage is no other's.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::expressions;
use super::fault::Fault;
use super::flow::Flow;
use super::held::Held;
use super::table::{SourceTable, are_idle};
use super::turn::{LISTED_MAX, Moved, NextBatch, TURN_MAX, TableTurn};
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::pool::PooledSession;

/// A move ends after this time, so that its findings are reported. A turn that has begun is finished first.
const MOVING_MAX: Duration = Duration::from_secs(10);

/// The fewest rows that are worth a turn's round trips.
const SHARE_MIN: usize = 100;

/// A table that is locked for longer has an outage.
const LOCKED_MAX: Duration = Duration::from_secs(2);

/// A table whose listing or batch fails only after this time rests for a while, so that it does not slow the others.
const SLOW: Duration = Duration::from_secs(5);
const SLOW_REST: Duration = Duration::from_secs(60);

/// The number of a source, and the name of one of its tables.
type Name = (usize, String);

#[derive(Default)]
pub(crate) struct Mover {
    states: BTreeMap<Name, TableState>,
    /// The tables that are still to have their turn in this round.
    round: VecDeque<(Name, SourceTable)>,
}

#[derive(Default)]
struct TableState {
    held: Held,
    next: NextBatch,
    last_turn: Option<Instant>,
    /// Whether another turn may move more at once.
    has_more: bool,
    stuck: Vec<Finding>,
    outage: Option<Finding>,
    locked_since: Option<Instant>,
    rests_until: Option<Instant>,
}

impl Mover {
    /// Moves up to `rows_max` rows, in rounds of one turn for each table that has pending rows. A table with a backlog gets
    /// its turn only while the drain has room. The others always move a batch, so that no backlog delays them.
    ///
    /// # Errors
    /// The database or the outbox is unusable. What is wrong with a source is among the [`Mover::findings`].
    pub(crate) fn move_rows(&mut self, outbox: &mut Outbox, rows_max: usize, flow: &Flow) -> Result<Moved> {
        let config = outbox.config.clone();
        let (mut moved, began) = (Moved::default(), Instant::now());
        let goes_on =
            |moved: &Moved| moved.rows < rows_max && began.elapsed() < MOVING_MAX && !flow.is_halted();
        loop {
            let (mut pooled, tables) = outbox.take_session(|pooled| {
                pooled.session.ensure_commits_finish()?;
                self.find(pooled, &config)
            })?;
            if self.round.is_empty() {
                self.begin_round(&mut pooled, tables)?;
            }
            let moved_before = moved.rows;
            let turn_max = if self.states.len() > 1 { TURN_MAX } else { MOVING_MAX };
            while let Some((name, table)) = self.round.pop_front() {
                let state = self.states.entry(name).or_default();
                if state.has_more && !flow.wait_for_room() {
                    continue;
                }
                let left = (rows_max - moved.rows).min(LISTED_MAX);
                let share = (left / (self.round.len() + 1)).max(SHARE_MIN).min(left);
                state.take_turn(&mut pooled, &table, share, turn_max, &mut moved, flow)?;
                flow.report(moved.rows);
                if !goes_on(&moved) {
                    break;
                }
            }
            outbox.pool.idle.push(pooled);
            if moved.rows == moved_before || !self.has_more() || !goes_on(&moved) {
                return Ok(moved);
            }
        }
    }

    /// Whether rows may be left that could be moved now. That is so before the first round, too.
    pub(crate) fn has_more(&self) -> bool {
        self.states.is_empty() || !self.round.is_empty() || self.states.values().any(|it| it.has_more)
    }

    /// The present outages, then the stuck rows.
    pub(crate) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.states.values().flat_map(|it| &it.outage).chain(self.states.values().flat_map(|it| &it.stuck))
    }

    fn find(&self, pooled: &mut PooledSession, config: &Arc<Settings>) -> Result<Vec<(Name, SourceTable)>> {
        let mut all = Vec::new();
        for (number, source) in config.sources.iter().enumerate() {
            let tables = SourceTable::all(pooled, config, source, |it| {
                self.states.contains_key(&(number, it.to_string()))
            })?;
            all.extend(tables.into_iter().map(|it| ((number, it.found.name.to_string()), it)));
        }
        Ok(all)
    }

    fn begin_round(&mut self, pooled: &mut PooledSession, tables: Vec<(Name, SourceTable)>) -> Result<()> {
        let (mut before, mut quiet) = (std::mem::take(&mut self.states), Vec::new());
        for (name, table) in tables {
            let state = self.states.entry(name.clone()).or_insert(before.remove(&name).unwrap_or_default());
            if !state.has_more && state.outage.is_none() && state.stuck.is_empty() && table.found.exists {
                quiet.push((name, table));
            } else if state.rests_until.is_none_or(|until| until < Instant::now()) {
                self.round.push_back((name, table));
            }
        }
        let idle = are_idle(pooled, &quiet.iter().map(|(_, table)| table).collect::<Vec<_>>())?;
        self.round.extend(quiet.into_iter().zip(idle).filter_map(|(it, is_idle)| (!is_idle).then_some(it)));
        // Backlogs come last, because they may have to wait for the drain. The one that has waited longest goes first.
        let place = |name: &Name| self.states.get(name).map(|state| (state.has_more, state.last_turn));
        self.round.make_contiguous().sort_by_key(|(name, _)| place(name));
        Ok(())
    }
}

impl TableState {
    fn take_turn(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        rows: usize,
        time_max: Duration,
        moved: &mut Moved,
        flow: &Flow,
    ) -> Result<()> {
        self.last_turn = Some(Instant::now());
        let (step_began, moved_before) = (Cell::new(Instant::now()), moved.rows);
        let taken = table.described(pooled).and_then(|ref table| {
            let (held, next) = (&mut self.held, &mut self.next);
            let mut turn = TableTurn { pooled, table, held, next, moved, dry_run: None };
            let is_through = turn.take(rows, time_max, &|moved| {
                flow.report(moved);
                let has_room = flow.wait_for_room();
                step_began.set(Instant::now());
                has_room
            })?;
            // Beside an endless backlog, held rows get another try whenever moving has been most of the work.
            let starts_over = is_through || turn.held.moved > turn.held.skipped;
            if starts_over || self.stuck.is_empty() {
                self.stuck = turn.findings()?;
            }
            Ok((starts_over && self.held.start_over()) || !is_through)
        });
        if moved.rows > moved_before {
            self.locked_since = None;
        }
        match taken {
            Ok(has_more) => (self.has_more, self.outage, self.locked_since) = (has_more, None, None),
            Err(fault) => {
                self.failed(table, expressions::with_key(pooled, table, fault), step_began.get())?
            }
        }
        Ok(())
    }

    /// Records the fault of a turn. `began` is the start of the step that failed, which is a listing or a batch.
    fn failed(&mut self, table: &SourceTable, fault: Fault, began: Instant) -> Result<()> {
        self.held.start_over();
        self.locked_since = matches!(fault, Fault::Locked(_)).then(|| self.locked_since.unwrap_or(began));
        self.has_more = self.locked_since.is_some_and(|since| since.elapsed() < LOCKED_MAX);
        if !self.has_more {
            self.outage = fault.outage()?.map(|error| table.outage(error));
            self.rests_until = (began.elapsed() > SLOW).then(|| Instant::now() + SLOW_REST);
        }
        Ok(())
    }
}
