//! Gives the tables of all sources their turns, on one of the outbox's sessions. One table's outage is no other's.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::fault::Fault;
use super::held::Held;
use super::table::{SourceTable, are_idle};
use super::turn::{Moved, TableTurn};
use crate::config::Settings;
use crate::error::Result;
use crate::error::finding::Finding;
use crate::outbox::Outbox;
use crate::outbox::pool::PooledSession;

/// After this time no further table begins its turn before the next drain.
const MOVING_MAX: Duration = Duration::from_millis(500);

/// The fewest rows that are worth a turn's round trips.
const SHARE_MIN: usize = 100;

/// A table that is locked for longer has an outage.
const LOCKED_MAX: Duration = Duration::from_secs(2);

/// A table whose turn fails only after this time rests for a while, so that it does not slow the others.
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
    /// Whether another turn may move more at once.
    has_more: bool,
    stuck: Vec<Finding>,
    outage: Option<Finding>,
    locked_since: Option<Instant>,
    rests_until: Option<Instant>,
}

impl Mover {
    /// Moves up to `rows` rows. Before each batch it tells `goes_on` how many it has moved.
    ///
    /// # Errors
    /// The database or the outbox is unusable. What is wrong with a source is among the [`Mover::findings`].
    pub(crate) fn move_rows(
        &mut self,
        outbox: &mut Outbox,
        rows: usize,
        goes_on: &dyn Fn(usize) -> bool,
    ) -> Result<Moved> {
        let config = outbox.config.clone();
        let (mut pooled, tables) = outbox.take_session(|pooled| self.find(pooled, &config))?;
        if self.round.is_empty() {
            self.begin_round(&mut pooled, tables)?;
        }
        let (mut moved, began) = (Moved::default(), Instant::now());
        while moved.rows < rows && began.elapsed() < MOVING_MAX && goes_on(moved.rows) {
            let Some((name, table)) = self.round.pop_front() else { break };
            let left = rows - moved.rows;
            let share = (left / (self.round.len() + 1)).max(SHARE_MIN).min(left);
            let (state, began) = (self.states.entry(name).or_default(), Instant::now());
            let taken = table.described(&mut pooled).and_then(|ref table| {
                let (pooled, held, moved) = (&mut pooled, &mut state.held, &mut moved);
                let mut turn = TableTurn { pooled, table, held, moved, dry_run: None };
                let is_through = turn.take(share, goes_on)?;
                // Beside an endless backlog, held rows get another try whenever moving has been most of the work.
                let starts_over = is_through || turn.held.moved > turn.held.skipped;
                if starts_over || state.stuck.is_empty() {
                    state.stuck = turn.findings()?;
                }
                Ok((starts_over && state.held.start_over()) || !is_through)
            });
            match taken {
                Ok(has_more) => (state.has_more, state.outage, state.locked_since) = (has_more, None, None),
                Err(fault) => state.failed(&table, fault, began)?,
            }
        }
        outbox.pool.idle.push(pooled);
        Ok(moved)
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
        // Backlogs come last, and get what the others leave of their shares.
        self.round.make_contiguous().sort_by_key(|(name, _)| self.states.get(name).map(|it| it.has_more));
        Ok(())
    }
}

impl TableState {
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
