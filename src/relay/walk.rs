//! Decides where the relay's next claim looks for due events. This file does no I/O; it only reads the clock.
//!
//! Every claim reads a bounded span of rows, so its cost does not depend on the backlog. The spans come from five
//! searches, which together are the *walk*. This file decides whose turn it is, and passes on what one search learns
//! for another.
//!
//! | search | file in `walk/` | what it finds |
//! |---|---|---|
//! | the pass | `passes.rs` | the due events of the whole table or, if that is costly, of the recently inserted rows |
//! | due times | `due_times.rs` | older events whose back-off or scheduled time has just ended |
//! | the sweep | `sweeps.rs` | events that the other searches miss, such as those of slow transactions |
//! | keys by name | `keys.rs` | the next events of an ordering key, and those that another relay leaves behind |
//! | the newest rows | `newest.rs` | new events, while the pass is in a backlog |
//!
//! For example, the rows 1 to 100,000 wait behind DEAD events, and the rows 100,001 and 100,002 have the key `a`:
//!
//! 1. The first pass reads twenty spans and finds nothing to send. Its next claim takes both events of `a`.
//! 2. A second later one pass reads these rows again, in case a short transaction has committed a row among them. Other
//!    passes begin near row 100,000, and each reads a few rows. The sweep begins at row 1.
//! 3. An operator skips the DEAD event before row 7. The sweep finds row 7 within 40 seconds, and its key is resumed.
//! 4. A slow transaction commits row 100,003 when the passes already begin at row 100,010. The sweep usually finds
//!    that row within two seconds, because it reads the last 1,000 ids between its spans. Had the passes gone beyond
//!    row 101,003 by then, the row would wait until the sweep reaches it.

mod due_times;
mod keys;
mod newest;
mod passes;
mod scan;
mod sweeps;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::event::Tally;
use crate::outbox::claim::{Batch, ClaimScope, SPAN_MAX, ScanKind};
use crate::source::UnsettledCount;

use super::cursor::Cursor;
use super::key_queues::KeysLeft;
use due_times::{DUE_TIMES_PAUSE, DueTimes};
use keys::WaitingKeys;
use newest::Newest;
use passes::Passes;
use scan::{is_slow, is_sparse};
use sweeps::Sweeps;

/// The position before the table's first row. It is not zero, because ids may be negative.
pub(super) const START: i64 = i64::MIN;

/// Transactions do not commit in the order of their ids, so a row may become visible late. Passes therefore keep
/// reading an id for this long after a higher id has appeared, and the search by due time looks back this much further.
const COMMIT_DELAY: Duration = Duration::from_secs(1);

/// For this long after a nudge, the relay keeps asking for the keys that another relay is sending. The nudge may be for
/// the next event of such a key, which the other relay has not seen. The limit spares the database if a row stays
/// locked.
const NUDGE_LASTS: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Walk {
    passes: Passes,
    due_times: DueTimes,
    sweeps: Sweeps,
    keys: WaitingKeys,
    newest: Newest,
    /// True if the caller expects a drain to find every due event, as `once` does. The sweep and the search by due time
    /// then run without pauses.
    is_thorough: bool,
    /// The time between two polls.
    interval: Duration,
    /// True if the next drain runs between two polls. Such a drain only continues the searches that were
    /// paused (see [`Walk::deferred_until`]).
    is_between_polls: bool,
    /// True if a query has taken much longer than its rows explain, as it does among many dead rows.
    was_slow: bool,
    /// The time at which the last nudge is [`NUDGE_LASTS`] old.
    nudge_ends: Instant,
    /// The search that had the last turn. The searches take turns, so that none starves another.
    last_turn: Search,
    /// The number of rows that the pass reads for each one that it may claim. It grows where few rows can be sent.
    span_factor: usize,
    /// True if the update of some rows had no effect during this drain. Those rows may still be due, so the searches
    /// that could find them again do not run until the next drain.
    has_lost_writes: bool,
    /// The number of events that were moved from source tables and are not settled yet. The count is shared with the
    /// thread that moves them.
    pub(super) unsettled: Arc<UnsettledCount>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Search {
    Pass,
    Keys,
    DueTimes,
    Sweep,
}

const SEARCHES: [Search; 4] = [Search::Pass, Search::Keys, Search::DueTimes, Search::Sweep];

impl Walk {
    pub(super) fn new() -> Self {
        Self {
            passes: Passes::new(),
            due_times: DueTimes::new(),
            sweeps: Sweeps::new(),
            keys: WaitingKeys::new(),
            newest: Newest::new(),
            is_thorough: false,
            interval: Duration::ZERO,
            is_between_polls: false,
            was_slow: false,
            nudge_ends: clock::now(),
            last_turn: Search::Sweep,
            span_factor: 1,
            has_lost_writes: false,
            unsettled: Arc::default(),
        }
    }

    /// Prepares the walk for a relay that polls, and whose searches therefore pause to spare the database.
    pub(super) fn begin_polling(&mut self, interval: Duration) {
        self.is_thorough = false;
        self.interval = interval;
    }

    /// Prepares the walk for drains that must find every due event, as those of `once` must.
    pub(super) fn begin_thorough_run(&mut self) {
        self.is_thorough = true;
        self.is_between_polls = false;
    }

    /// Returns whether the next drain runs between two polls, and so only continues the searches that were paused.
    pub(super) fn is_between_polls(&self) -> bool {
        self.is_between_polls
    }

    /// Records whether the next drain runs between two polls.
    pub(super) fn set_between_polls(&mut self, is_between_polls: bool) {
        self.is_between_polls = is_between_polls;
    }

    /// Returns whether a query was slow since the last call. The relay then looks for the cause.
    pub(super) fn take_was_slow(&mut self) -> bool {
        std::mem::take(&mut self.was_slow)
    }

    /// Records that the next drain follows a nudge.
    pub(super) fn nudged(&mut self) {
        self.nudge_ends = clock::after(NUDGE_LASTS);
        self.passes.expect_events();
    }

    fn follows_missed_keys(&self) -> bool {
        clock::now() < self.nudge_ends && self.keys.has_missed_a_key()
    }

    /// Returns the time at which a paused search may continue, or `None` if no search is waiting.
    pub(super) fn deferred_until(&self) -> Option<Instant> {
        if self.has_lost_writes {
            return None;
        }
        let missed_keys = self.follows_missed_keys().then(|| clock::after(DUE_TIMES_PAUSE));
        let times = [
            self.sweeps.next_claim_at(),
            self.due_times.next_claim_at(),
            missed_keys,
            self.passes.skipped_until(),
        ];
        times.into_iter().flatten().min()
    }

    fn has_work(&self, search: Search) -> bool {
        let may_continue =
            |not_before: Instant| !self.has_lost_writes && (self.is_thorough || clock::now() >= not_before);
        match search {
            Search::Pass => {
                self.passes.is_running()
                    || self.passes.wants_revisit()
                    || self.passes.skipped_until().is_some_and(may_continue)
            }
            Search::Keys => !self.keys.is_empty(),
            Search::DueTimes => self.due_times.next_claim_at().is_some_and(may_continue),
            Search::Sweep => self.sweeps.next_claim_at().is_some_and(may_continue),
        }
    }

    /// Returns whether this search must let another search go first, although it has work to do.
    fn must_wait(&self, search: Search) -> bool {
        match search {
            Search::Pass | Search::Sweep => self.keys.are_many(),
            Search::DueTimes => self.keys.is_full(),
            Search::Keys => self.keys.are_throttled(),
        }
    }

    fn next_search(&self) -> Option<Search> {
        let after_the_last = SEARCHES.iter().cycle().skip_while(|search| **search != self.last_turn).skip(1);
        let mut in_turn = after_the_last.take(SEARCHES.len()).copied();
        in_turn
            .find(|search| self.has_work(*search) && !self.must_wait(*search))
            .or(self.has_work(Search::Keys).then_some(Search::Keys))
    }

    /// Begins a pass at the first row. That pass finds all that the other searches would.
    fn begin_full_pass(&mut self) {
        // Events are likely in a thorough drain, which an application may call right after its commit. They are also
        // likely after rows were moved from a source.
        if self.is_thorough || self.unsettled.get() > 0 {
            self.passes.expect_events();
        }
        self.passes.begin_full(self.interval);

        self.keys.forget_missed();
        self.sweeps.cancel();
        self.due_times.cancel();
    }

    /// Lets the next claim of the pass, or of the search by due time, read more rows if this one has found few events.
    fn adapt_span(&mut self, batch: &Batch) {
        if batch.more_after.is_some() {
            self.span_factor = if is_sparse(batch) { (4 * self.span_factor).min(SPAN_MAX) } else { 1 };
        }
    }

    fn pass_claimed(&mut self, batch: &Batch) {
        self.adapt_span(batch);
        if let Some(full_pass_began) = self.passes.record(batch) {
            self.due_times.cover_until(full_pass_began);
        }
    }

    /// `rows` is the length of the span that the claim has asked for.
    fn due_times_claimed(&mut self, batch: &Batch, rows: usize, took: Duration) {
        self.adapt_span(batch);
        // If the longest span holds nothing that can be sent, the rest is left to the sweep.
        if batch.more_after.is_none() || (batch.events.is_empty() && rows >= SPAN_MAX) {
            self.due_times.finish(took);
            self.keys.request_missed();
        }
    }

    fn sweep_claimed(&mut self, batch: &Batch) {
        if let Some(sweep) = self.sweeps.record(batch) {
            self.passes.record_sweep_at_end(&sweep, batch);
        }
    }
}

impl Cursor for Walk {
    fn begin(&mut self) {
        self.has_lost_writes = false;
        let was_over = self.is_over();
        if !self.passes.is_running() && self.keys.is_empty() {
            // Delay the first claim of the newest rows, so that a short backlog is sent without such a claim.
            self.newest.delay();
        }
        if self.is_between_polls {
            if self.follows_missed_keys() {
                self.keys.request_missed();
            }
            return;
        }

        self.last_turn = Search::Sweep;
        if !self.passes.is_running() && self.passes.is_next_full() {
            return self.begin_full_pass();
        }
        self.passes.continue_or_begin_recent(self.is_thorough);

        // The end of a search by due time asks for the missed heads, but they must not wait for one that takes many
        // drains.
        if self.due_times.is_overdue() {
            self.keys.request_missed();
        }
        self.due_times.request();

        // A thorough walk does not end before its sweep does, so it would never end if each drain asked for another.
        // While a revisit waits for the running pass, only the sweep finds the events whose pause has ended.
        if was_over || !self.is_thorough || self.passes.wants_revisit() {
            self.sweeps.request();
        }
    }

    fn revisit(&mut self) {
        self.passes.request_revisit();
        // A claim's query seems slow while the drain opens the channels of probes, which would defer the next claim
        // of the newest rows for many seconds. The running pass may be far from those rows.
        if self.passes.is_running() {
            self.newest.reset_throttle();
        }
    }

    fn rewind(&mut self) {
        self.passes.rewind();
        self.is_between_polls = false;
        self.keys = WaitingKeys::new();
    }

    fn next(&mut self, rows_max: usize, busy_keys: &dyn Fn() -> HashSet<String>) -> Option<ClaimScope> {
        if !self.passes.is_running() && self.passes.wants_revisit() {
            self.begin_full_pass();
        }
        let search = self.next_search()?;
        if self.newest.is_due() && !self.keys.is_full() && !self.has_lost_writes {
            return Some(ClaimScope::Newest);
        }

        self.last_turn = search;
        let rows = rows_max.saturating_mul(self.span_factor).min(SPAN_MAX).max(rows_max);
        match search {
            Search::Pass => Some(self.passes.scope(rows, rows_max, self.is_thorough)),
            Search::Keys => self.keys.take(rows_max, busy_keys()).or_else(|| self.next(rows_max, busy_keys)),
            Search::DueTimes => Some(self.due_times.scope(rows)),
            Search::Sweep => Some(self.sweeps.scope(self.passes.last_id_for_sweep(), rows_max)),
        }
    }

    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration) {
        self.newest.count_claim();
        self.was_slow |= is_slow(batch);
        match scope {
            ClaimScope::Newest => self.newest.record(took),
            ClaimScope::Keys(keys) => return self.keys.claimed_by_name(keys, batch, took),
            ClaimScope::Heads(_) | ClaimScope::Events(_) | ClaimScope::HeldKeys { .. } => {}
            ClaimScope::Span { scan, .. } | ClaimScope::Range { scan, .. } => match scan {
                ScanKind::Pass => self.pass_claimed(batch),
                ScanKind::Sweep => self.sweep_claimed(batch),
            },
            ClaimScope::DueTimes { rows, .. } => self.due_times_claimed(batch, *rows, took),
        }
        self.keys.record_claim(batch);
    }

    fn claim_failed(&mut self, scope: ClaimScope) {
        match scope {
            ClaimScope::Keys(keys) => self.keys.resume(keys),
            ClaimScope::Heads(heads) => self.keys.queue_heads(heads),
            _ => {}
        }
    }

    fn settled(&mut self, left: KeysLeft, tally: &Tally) {
        self.unsettled.subtract(tally.claimed);
        self.has_lost_writes |= tally.gone > 0;
        if tally.gone == 0 {
            self.keys.settled(left);
        }
    }

    fn is_over(&self) -> bool {
        !SEARCHES.into_iter().any(|search| self.has_work(search))
    }
}

#[cfg(test)]
mod tests;
