//! Tracks the progress of one scan of the table in id order, and decides where the next pass has to begin.

use std::time::{Duration, Instant};

use crate::clock;
use crate::outbox::{Batch, ClaimScope};

use super::{COMMIT_DELAY, FEW_EVENTS};

/// A search of the whole table is repeated at every poll if it read fewer than this many rows that could not be sent,
/// and took less than [`CHEAP_TIME`]. The time matters while an old snapshot keeps vacuum from removing finished rows
/// from the index.
const CHEAP_ROWS: usize = 200;
const CHEAP_TIME: Duration = Duration::from_millis(20);

/// A pass or a sweep that is under way.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scan {
    pub(super) began: Instant,
    pub(super) start: i64,
    /// The next claim looks after this id.
    pub(super) position: i64,
    rows_in_vain: usize,
    /// The total duration of the scan's queries that found only few events.
    time_in_vain: Duration,
    /// The id of the first row that was younger than `min_age`, or was already tried during this drain. The search by
    /// due time will not find such a row, so the next pass must begin before it.
    first_early: Option<i64>,
    /// True if the last claim was filled with events that had nearly consecutive ids and could all be sent. The next
    /// claim then simply takes the next range of ids, which saves the database a search.
    is_amid_backlog: bool,
}

impl Scan {
    pub(super) fn after(start: i64) -> Self {
        Self {
            began: clock::now(),
            start,
            position: start,
            rows_in_vain: 0,
            time_in_vain: Duration::ZERO,
            first_early: None,
            is_amid_backlog: false,
        }
    }

    pub(super) fn scope(&self, rows: usize, rows_max: usize) -> ClaimScope {
        let after = self.position;
        match self.is_amid_backlog {
            true => ClaimScope::Range { after, last: after.saturating_add_unsigned(2 * rows_max as u64) },
            false => ClaimScope::Span { after, rows, is_first: after == self.start },
        }
    }

    pub(super) fn record(&mut self, batch: &Batch) {
        let position = batch.more_after.unwrap_or(self.position);
        let ids_passed = position.abs_diff(self.position);
        // If many of this claim's keys have further events, the next ids probably belong to those keys. The next claim
        // would lock them in vain, because they must wait for this claim's events.
        let open_keys = batch.chains.iter().filter(|chain| chain.more).count();
        self.is_amid_backlog = (1..batch.events.len() as u64 * 5 / 4).contains(&ids_passed)
            && batch.rows_in_vain == 0
            && open_keys <= batch.events.len() / FEW_EVENTS;
        self.position = position;
        self.rows_in_vain += batch.rows_in_vain;
        if batch.events.len() < FEW_EVENTS {
            self.time_in_vain += batch.span.took;
        }
        self.first_early = self.first_early.or(batch.span.first_early);
    }

    pub(super) fn was_cheap(&self) -> bool {
        self.rows_in_vain < CHEAP_ROWS && self.time_in_vain < CHEAP_TIME
    }
}

/// Tracks the id after which a pass begins when it reads only the recently inserted rows.
#[derive(Debug)]
pub(super) struct NewIds {
    pub(super) after: i64,
    /// The highest id that a pass has seen, and when. It becomes `after` once a pass has begun [`COMMIT_DELAY`] later.
    next: Option<(i64, Instant)>,
}

impl NewIds {
    pub(super) fn after(id: i64) -> Self {
        Self { after: id, next: None }
    }

    /// Advances the id after which the next pass begins. A pass is the scan to the table's end, in id order, that each
    /// drain makes. `highest` is the highest id that the last claim of the finished `pass` saw. If `pass` read many
    /// rows that cannot be sent, the next pass begins where that last claim began, to avoid reading them all again.
    pub(super) fn advance(&mut self, pass: &Scan, highest: Option<i64>) {
        let committed = self.next.take_if(|(_, seen)| pass.began >= *seen + COMMIT_DELAY).map(|(id, _)| id);
        let after_backlog = (!pass.was_cheap()).then_some(pass.position);
        let after = committed.into_iter().chain(after_backlog).fold(self.after, i64::max);
        self.after = pass.first_early.map_or(after, |early| after.min(early.saturating_sub(1)));
        self.next = self.next.or(highest.map(|id| (id, clock::now())));
    }
}
