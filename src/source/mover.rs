//! Gives the tables of all sources their turns, on one of the outbox's sessions. An outage of one table does not stop
//! the others.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::TableFinding;
use super::batch_size::BatchSize;
use super::busy_keys::BusyKeys;
use super::describe::describe;
use super::expressions;
use super::fault::{Fault, SourceResult};
use super::flow::Flow;
use super::held::Held;
use super::state::TableState;
use super::table::{SourceTable, are_idle};
use super::turn::{LISTED_MAX, Moved, Turn, TurnEnd, TurnLimits};
use super::zone;
use crate::config::{Settings, Source, TableName};
use crate::error::Result;
use crate::outbox::Outbox;
use crate::outbox::pool::{PooledSession, TakenSession};

/// `move_rows` returns after this time, so that its caller can report the findings. A turn that has begun is finished
/// first.
const MOVING_MAX: Duration = Duration::from_secs(10);

/// A turn's row limit is never lower than this, because a smaller turn is not worth its round trips.
const TURN_ROWS_MIN: usize = 100;

/// While no table has a pending row, the tables are looked up in the catalog only at this interval. The look-up notices
/// that row security has begun to hide rows.
const IDLE_LOOK_UP: Duration = Duration::from_secs(30);

/// A table is known by the number of its source and by its name, because two sources may share a table.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct TableId {
    source_number: usize,
    name: String,
}

#[derive(Default)]
pub(crate) struct Mover {
    tables: BTreeMap<TableId, TableMemory>,
    /// The tables that wait for their turn. The queue is filled again only when it is empty, so no table is left out.
    /// The queue holds only names, because a session may end, or a migration may run, while a table waits.
    queue: VecDeque<TableId>,
    /// The moment before the tables of the present queue were looked up.
    queued_at: Option<Instant>,
    busy_keys: BusyKeys,
    idle_tables: Option<IdleTables>,
}

/// The tables of all sources, none of which has needed a turn since they were looked up.
struct IdleTables {
    tables: BTreeMap<TableId, SourceTable>,
    looked_up_at: Instant,
}

/// All that the mover remembers of a table from one turn to the next.
#[derive(Default)]
struct TableMemory {
    state: TableState,
    held: Held,
    batch_size: BatchSize,
    last_turn: Option<Instant>,
    /// Every row that was pending at this moment has been moved, unless a locked or stuck row holds it.
    moved_all_before: Option<Instant>,
    /// This is true if held rows have used up a whole turn. It stays true once the table has caught up, until its next
    /// turn.
    has_many_held: bool,
    /// The warnings about stuck rows, and about row security.
    warnings: Vec<TableFinding>,
}

impl Mover {
    /// Moves up to `rows_max` rows. A table with a backlog gets its turn only while the drain has room. Any other table
    /// always moves one batch, so that no backlog delays it.
    ///
    /// # Errors
    /// Fails if the database or the outbox is unusable. A problem with a source is among the [`Mover::findings`].
    pub(crate) fn move_rows(&mut self, outbox: &mut Outbox, rows_max: usize, flow: &Flow) -> Result<Moved> {
        let config = outbox.config.clone();
        let mut moved = Moved::default();
        if self.are_still_idle(outbox)? {
            return Ok(moved);
        }

        let began = Instant::now();
        let should_continue =
            |moved: &Moved| moved.rows < rows_max && began.elapsed() < MOVING_MAX && !flow.is_halted();
        loop {
            let looked_up_at = Instant::now();
            let TakenSession { mut pooled, result: tables } = outbox.pool.take_session(|pooled| {
                pooled.session.ensure_writable()?;
                self.find_tables(pooled, &config)
            })?;
            // A table may have been dropped or renamed while it waited for its turn.
            self.queue.retain(|id| tables.contains_key(id));
            if self.queue.is_empty() {
                self.queued_at = Some(looked_up_at);
                self.fill_queue(&mut pooled, &tables)?;
                // Only a look-up finds a new tenant, whose first rows must not wait.
                if self.queue.is_empty() && !config.sources.iter().any(has_tenants) {
                    self.idle_tables = Some(IdleTables { tables: tables.clone(), looked_up_at });
                }
            }

            // If a few ordering keys have used up the drain's room, these turns move the rows of all other keys.
            let busy_keys = self.busy_keys.leave_out(&mut pooled, flow)?;
            let moved_before = moved.rows;
            while let Some(id) = self.queue.pop_front() {
                let Some(table) = tables.get(&id) else { continue };
                let mut limits = self.limits_of_next_turn(rows_max - moved.rows);
                let memory = self.tables.entry(id).or_default();
                if memory.state.has_more() {
                    if !flow.wait_for_room() {
                        continue;
                    }
                    limits.without_keys = &busy_keys;
                }
                memory.take_turn(&mut pooled, table, limits, &mut moved, flow)?;
                if !should_continue(&moved) {
                    break;
                }
            }
            self.busy_keys.take_back(flow, moved.rows - moved_before);
            pooled.lifetime.add_rows(moved.rows - moved_before);
            outbox.pool.idle.push(pooled);

            // If busy keys were left out, moving nothing proves nothing: those keys may still have rows to move.
            let found_nothing = moved.rows == moved_before && busy_keys.is_empty();
            if found_nothing || !self.has_more() || !should_continue(&moved) {
                return Ok(moved);
            }
        }
    }

    /// Returns whether there may be more rows that could be moved now. The result is also true before the first turn.
    pub(crate) fn has_more(&self) -> bool {
        self.tables.is_empty()
            || !self.queue.is_empty()
            || self.tables.values().any(|memory| memory.state.has_more())
    }

    /// Returns the last moment up to which the rows of all tables are known to be moved, except locked and stuck ones.
    pub(crate) fn moved_all_before(&self) -> Option<Instant> {
        // A table that was created after `queued_at` is not known yet.
        self.tables.values().map(|memory| memory.moved_all_before).fold(self.queued_at, Option::min)
    }

    /// Returns the present outages, and then the warnings.
    pub(crate) fn findings(&self) -> impl Iterator<Item = &TableFinding> {
        let outages = self.tables.values().filter_map(|memory| memory.state.finding());
        outages.chain(self.tables.values().flat_map(|memory| &memory.warnings))
    }

    /// Returns true if the tables that were idle at the last poll still are. Otherwise they have to be looked up again,
    /// and those that need a turn may be in the queue already.
    fn are_still_idle(&mut self, outbox: &mut Outbox) -> Result<bool> {
        let idle = self.idle_tables.take().filter(|idle| idle.looked_up_at.elapsed() < IDLE_LOOK_UP);
        let Some(idle) = idle else { return Ok(false) };
        self.queued_at = Some(Instant::now());
        let taken = outbox.pool.take_session(|pooled| {
            pooled.session.ensure_writable()?;
            self.fill_queue(pooled, &idle.tables)
        })?;
        outbox.pool.idle.push(taken.pooled);
        self.idle_tables = self.queue.is_empty().then_some(idle);
        Ok(self.idle_tables.is_some())
    }

    fn find_tables(
        &self,
        pooled: &mut PooledSession,
        config: &Arc<Settings>,
    ) -> Result<BTreeMap<TableId, SourceTable>> {
        let mut all = BTreeMap::new();
        for (source_number, source) in config.sources.iter().enumerate() {
            let id_of = |name: &TableName| TableId { source_number, name: name.to_string() };
            let tables =
                SourceTable::all(pooled, config, source, |name| self.tables.contains_key(&id_of(name)))?;
            all.extend(tables.into_iter().map(|table| (id_of(&table.found.name), table)));
        }
        Ok(all)
    }

    /// Queues the tables that need a turn, and forgets the tables that are gone.
    fn fill_queue(
        &mut self,
        pooled: &mut PooledSession,
        tables: &BTreeMap<TableId, SourceTable>,
    ) -> Result<()> {
        let is_first_poll = self.tables.is_empty();
        let mut before = std::mem::take(&mut self.tables);
        let mut caught_up = Vec::new();
        let is_any_among_held = before.values().any(|memory| memory.has_many_held && memory.state.has_more());
        for (id, table) in tables {
            let memory = self.tables.entry(id.clone()).or_insert(before.remove(id).unwrap_or_default());
            let is_caught_up = matches!(memory.state, TableState::CaughtUp);
            // Tables that need several turns to get past their held rows start over together. Otherwise one of them
            // would always have more rows, and the relay would never rest.
            if is_caught_up && memory.has_many_held && is_any_among_held {
                continue;
            }
            if is_caught_up && memory.warnings.is_empty() && table.found.exists {
                caught_up.push((id, table));
            } else if !memory.state.is_paused() {
                self.queue.push_back(id.clone());
            }
        }

        // Most tables have no pending rows. One query checks many tables at once, which saves giving each a turn.
        let caught_up_tables: Vec<_> = caught_up.iter().map(|(_, table)| *table).collect();
        let idle = are_idle(pooled, &caught_up_tables)?;
        let mut last_source = None;
        for ((id, table), mut is_idle) in caught_up.into_iter().zip(idle) {
            // Tenants' tables are alike, so a source's first one stands for all. Its turn reports the refusal.
            let is_first_of_source = last_source.replace(id.source_number) != Some(id.source_number);
            if is_idle && is_first_poll && is_first_of_source {
                is_idle = !may_only_seem_idle(pooled, table)?;
            }
            if is_idle {
                self.tables.entry(id.clone()).or_default().moved_all_before = self.queued_at;
            } else {
                self.queue.push_back(id.clone());
            }
        }

        // A new process does not know which tables the last one has served. So it takes them in a random order, or runs
        // of `once` that end early would never reach the last ones.
        let random = RandomState::new();
        let random_rank = |id: &TableId| (random.hash_one(tables.get(id).map(order_group)), id.source_number);
        self.queue.make_contiguous().sort_by_cached_key(random_rank);
        // Tables with a backlog come last, because they may have to wait for the drain. Among them, the table whose
        // last turn is longest ago goes first.
        let rank =
            |id: &TableId| self.tables.get(id).map(|memory| (memory.state.has_more(), memory.last_turn));
        self.queue.make_contiguous().sort_by_key(rank);
        Ok(())
    }

    /// Returns the limits of the next turn, which gets its share of `rows_left`. The rest is kept for the other tables
    /// in the queue.
    fn limits_of_next_turn(&self, rows_left: usize) -> TurnLimits<'static> {
        let rows_left = rows_left.min(LISTED_MAX);
        TurnLimits {
            rows: (rows_left / (self.queue.len() + 1)).max(TURN_ROWS_MIN).min(rows_left),
            without_keys: &[],
        }
    }
}

/// Returns whether `pending` may have found no row only because it has read a time in the wrong zone.
fn may_only_seem_idle(pooled: &mut PooledSession, table: &SourceTable) -> Result<bool> {
    let pending = table.expression("pending");
    if table.config.database.time_zone.is_some() || !zone::reads_clock(&pending) {
        return Ok(false);
    }
    match describe(pooled, table) {
        Ok(table) => Ok(zone::compares_with_clock(&pending, &table.facts.zoneless_columns)),
        Err(fault) => Ok(fault.outage()?.is_some()),
    }
}

/// Returns whether the source has a table in each schema that matches a pattern.
fn has_tenants(source: &Source) -> bool {
    source.table_name().and_then(|name| name.schema).is_some_and(|schema| schema.contains('*'))
}

/// Returns a name that is equal for tables which may share an ordering key, as a parent's and a child's do. Those
/// tables begin in the order of their sources. Each tenant is taken to have its own keys.
fn order_group(table: &SourceTable) -> Option<String> {
    if table.source.get("ordering_key").is_none() {
        Some(table.found.name.to_string())
    } else if has_tenants(&table.source) {
        table.found.name.schema.clone()
    } else {
        None
    }
}

impl TableMemory {
    /// Runs a turn, and records the state in which it leaves the table. Fails only if the session is unusable.
    fn take_turn(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        limits: TurnLimits<'_>,
        moved: &mut Moved,
        flow: &Flow,
    ) -> Result<()> {
        self.last_turn = Some(Instant::now());
        let statement_began = Cell::new(Instant::now());
        let moved_before = moved.rows;
        let between_batches = |rows| {
            flow.report(rows);
            let has_room = flow.wait_for_room();
            statement_began.set(Instant::now());
            has_room
        };
        let result = self.try_turn(pooled, table, limits, moved, &between_batches);
        flow.report(moved.rows);

        self.state = match result {
            Ok(state) => state,
            // A turn that leaves out busy keys may time out while it reads past their rows, which is no outage. If the
            // fault is real, the next ordinary turn reports it.
            Err(Fault::Table(_)) if !limits.without_keys.is_empty() => TableState::Backlog,
            Err(fault) => {
                if moved.rows > moved_before {
                    // This turn moved rows before it failed, so any earlier lock or outage has ended, and this fault is
                    // a new one.
                    self.state = TableState::Backlog;
                }
                self.held.start_over();
                let fault = expressions::with_key(pooled, table, fault);
                self.state_after(fault, table, statement_began.get())?
            }
        };
        Ok(())
    }

    fn try_turn(
        &mut self,
        pooled: &mut PooledSession,
        table: &SourceTable,
        limits: TurnLimits<'_>,
        moved: &mut Moved,
        between_batches: &dyn Fn(usize) -> bool,
    ) -> SourceResult<TableState> {
        // The description takes no lock, so it leaves its transaction open for the turn's list.
        let was_sharing = std::mem::replace(&mut pooled.session.is_sharing, true);
        let described = describe(pooled, table);
        pooled.session.is_sharing = was_sharing;

        let table = &described?;
        let moved_before = moved.rows;
        let mut turn = Turn {
            pooled,
            table,
            held: &mut self.held,
            batch_size: &mut self.batch_size,
            moved,
            dry_run: None,
        };
        let end = turn.run(limits, between_batches)?;

        // If the backlog never ends, no turn reaches the last row. So the table also starts over, and retries its held
        // rows, once more rows were moved than held.
        let starts_over = end == TurnEnd::LastRow || turn.held.are_outnumbered();
        if starts_over || self.warnings.is_empty() {
            self.warnings = turn.warnings()?;
        }
        self.has_many_held = match end {
            TurnEnd::Limit => moved.rows == moved_before && self.held.expected() > 0,
            TurnEnd::LastRow => self.has_many_held && self.state.has_more() && limits.without_keys.is_empty(),
        };

        let waits_for_event = self.held.waits_for_event;
        let may_move_held_rows = starts_over && self.held.start_over();
        // This turn did not list the rows with the ordering keys in `without_keys`, so those may still be pending.
        let has_more = end == TurnEnd::Limit || may_move_held_rows || !limits.without_keys.is_empty();
        if !has_more && !waits_for_event {
            self.moved_all_before = self.last_turn;
        }
        Ok(if has_more { TableState::Backlog } else { TableState::CaughtUp })
    }

    /// Returns the table's state after a fault. `began` is the time at which the failed statement started.
    fn state_after(&self, fault: Fault, table: &SourceTable, began: Instant) -> Result<TableState> {
        if let Fault::Locked(error) = fault {
            return Ok(self.state.after_lock_timeout(table.outage(error), began));
        }
        match fault.outage()? {
            Some(error) => Ok(TableState::outage(table.outage(error), began)),
            None => Ok(TableState::CaughtUp),
        }
    }
}
