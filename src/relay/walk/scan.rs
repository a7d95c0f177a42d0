//! Tracks the progress of one scan of the table in id order, which is a pass or a sweep.

use std::time::{Duration, Instant};

use crate::clock;
use crate::outbox::claim::{Batch, CHEAP_TIME, ClaimScope, Expected, FEW_EVENTS, ScanKind};

/// A search of the whole table is repeated at every poll if it read fewer than this many rows that could not be sent,
/// and took less than [`CHEAP_TIME`].
const CHEAP_ROWS: usize = 200;

/// The limit is this high if all those rows wait for their due time, because the next polls then only ask a question.
/// From this number on, claims skip such rows (`sql::scheduled::ARE_MANY`).
const CHEAP_SCHEDULED_ROWS: usize = 500;

/// A query needs at most about this long for each row that it returns.
const TIME_PER_ROW: Duration = Duration::from_micros(25);

/// Returns whether a claim's search has taken much longer than the rows of its span explain.
pub(super) fn is_slow(batch: &Batch) -> bool {
    batch.span.took > CHEAP_TIME + time_for(batch.span.rows)
}

fn time_for(rows: usize) -> Duration {
    TIME_PER_ROW * u32::try_from(rows).unwrap_or(u32::MAX)
}

/// Returns whether most of the rows that a claim has read could not be sent.
pub(super) fn is_sparse(batch: &Batch) -> bool {
    batch.events.is_empty() || batch.wasted_rows > batch.events.len()
}

/// A pass or a sweep that is under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scan {
    kind: ScanKind,
    pub(super) began: Instant,
    pub(super) start: i64,
    /// The next claim looks after this id.
    pub(super) position: i64,
    wasted_rows: usize,
    /// The time that the scan's queries have taken beyond [`TIME_PER_ROW`] for each of their events.
    wasted_time: Duration,
    /// The id of the first row that was younger than `min_age`, was already tried during this drain, or that a claim by
    /// range may have skipped. No other search would find such a row soon, so the next pass must begin before it.
    pub(super) first_left: Option<i64>,
    /// True if the last claim was filled with events that had nearly consecutive ids and could all be sent. The next
    /// claim then simply takes the next range of ids, which saves the database a search.
    is_amid_backlog: bool,
    /// The events that the next claim expects. They are known only for the first claim of a pass over the whole table.
    pub(super) expected: Expected,
    /// True while each row that the scan has read is scheduled or in back-off.
    pub(super) has_only_scheduled: bool,
}

impl Scan {
    pub(super) fn new(kind: ScanKind, start: i64) -> Self {
        Self {
            kind,
            began: clock::now(),
            start,
            position: start,
            wasted_rows: 0,
            wasted_time: Duration::ZERO,
            first_left: None,
            is_amid_backlog: false,
            expected: Expected::Unknown,
            has_only_scheduled: true,
        }
    }

    pub(super) fn scope(&self, rows: usize, rows_max: usize) -> ClaimScope {
        let scan = self.kind;
        let after = self.position;
        match self.is_amid_backlog {
            true => {
                let last = after.saturating_add_unsigned(2 * rows_max as u64);
                ClaimScope::Range { scan, after, last }
            }
            false => {
                let is_first = after == self.start;
                ClaimScope::Span { scan, after, rows, is_first, expected: self.expected }
            }
        }
    }

    pub(super) fn record(&mut self, batch: &Batch) {
        let position = batch.more_after.unwrap_or(self.position);
        let ids_passed = position.abs_diff(self.position);
        // A claim by range does not see the rows that it skips, so any gap among its ids may be a locked row.
        let has_gap = self.is_amid_backlog && ids_passed > batch.events.len() as u64;
        let in_gap = has_gap.then_some(self.position.saturating_add(1));
        self.first_left = [self.first_left, batch.span.first_early, in_gap].into_iter().flatten().min();

        // If many of this claim's keys have further events, the next ids probably belong to those keys. The next claim
        // would lock them in vain, because they must wait for this claim's events.
        let open_keys = batch.chains.iter().filter(|chain| chain.more).count();
        let are_ids_dense = (1..batch.events.len() as u64 * 5 / 4).contains(&ids_passed);
        self.is_amid_backlog =
            are_ids_dense && batch.wasted_rows == 0 && open_keys <= batch.events.len() / FEW_EVENTS;

        self.position = position;
        self.expected = Expected::Unknown;
        self.has_only_scheduled &= batch.events.is_empty() && batch.span.scheduled_rows == batch.span.rows;
        self.wasted_rows += batch.wasted_rows;
        self.wasted_time += batch.span.took.saturating_sub(time_for(batch.events.len()));
    }

    pub(super) fn was_cheap(&self) -> bool {
        let rows_max = if self.has_only_scheduled { CHEAP_SCHEDULED_ROWS } else { CHEAP_ROWS };
        self.wasted_rows < rows_max && self.wasted_time < CHEAP_TIME
    }
}
