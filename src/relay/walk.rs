//! Decides where the relay's next claim looks for due events. This file does no I/O; it only reads the clock.
//!
//! Every claim reads a bounded span of rows, so its cost does not depend on the backlog. The spans come from five
//! searches:
//!
//! - **The pass** goes to the table's end in id order, at full speed. Each drain has one. Normally the pass begins at
//!   the first row, and no other search is needed. If it reads many rows that cannot be sent, later passes begin at the
//!   recently inserted rows. Every pass reaches the end, unless its drain ends early.
//! - **Due times.** When the pass skips the older rows, one claim takes the events whose back-off or scheduled time has
//!   ended since the previous such claim.
//! - **The sweep** goes over the older rows in id order, and pauses after each span in which it finds little. It finds
//!   the events that the other searches miss, such as a row with a low id that was committed late, or a row that was
//!   changed by hand.
//! - **Keys by name.** When a claim is settled and one of its ordering keys has more events, a claim asks for that key.
//!   The relay also remembers the keys and rows that another relay is sending, and asks for them as often as for
//!   due times. So it takes over when the other relay ends. Soon after a nudge, it asks for such keys without a poll.
//! - **The newest end.** A busy relay claims the newest rows once a second, so that new events need not wait for a
//!   backlog.
//!
//! For example, the rows 1 to 100,000 wait behind DEAD events, and the rows 100,001 and 100,002 have the key `a`:
//!
//! 1. The first pass reads twenty spans and finds nothing to send. Its next claim takes both events of `a`.
//! 2. A second later one pass reads these rows again, in case a short transaction has committed a row among them. Other
//!    passes begin near row 100,000, and each reads a few rows. The sweep begins at row 1.
//! 3. An operator skips the DEAD event before row 7. The sweep finds row 7 within 40 seconds, and its key is resumed.
//!
//! All these claims together are the *walk*.
//!
//! A relay learns of another relay's keys only when one of its own searches meets them. If the other relay frees a key
//! among the older rows and then ends, that key waits for the sweep.
//!
//! Two kinds of new events still wait for a backlog: those that were written during its insert, so that their ids lie
//! within it, and those that do not fit into the one claim a second of the newest rows.

mod keys;
mod scan;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::event::Tally;
use crate::outbox::{Batch, ClaimScope, Expected, FEW_EVENTS, SPAN_MAX, ScanKind};
use crate::source::Unsettled;

use super::cursor::Cursor;
use super::key_queues::KeysLeft;
use keys::WaitingKeys;
use scan::{NewIds, Scan};

/// The position before the table's first row. It is not zero, because ids may be negative.
pub(super) const START: i64 = i64::MIN;

/// Transactions do not commit in the order of their ids, so a row may become visible late. Passes therefore keep
/// reading an id for this long after a higher id has appeared, and the search by due time looks back this much further.
const COMMIT_DELAY: Duration = Duration::from_secs(1);

/// The sweep pauses this long for each row that it has read and could not send, so 100,000 such rows take 40 seconds.
const SWEEP_PAUSE_PER_ROW: Duration = Duration::from_micros(400);

/// The sweep's pause is also at least this multiple of its query's duration, so that searching spans with few events
/// uses at most 2 % of a database core. `SWEEP_PAUSE_MAX` limits that pause, because the query may have been slow only
/// because the network stalled.
const SWEEP_PAUSE_FACTOR: u32 = 50;
const SWEEP_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The relay searches for events whose back-off or scheduled time has ended at most this often, however often it polls.
/// The same holds for the rows that other sessions have locked.
const DUE_TIMES_PAUSE: Duration = Duration::from_millis(500);

/// For this long after a nudge, the relay keeps asking for the keys that another relay is sending. The nudge may be for
/// the next event of such a key, which the other relay has not seen. The limit spares the database if a row stays
/// locked.
const NUDGE_LASTS: Duration = Duration::from_secs(5);

/// Claims of the table's newest rows are at least a second apart. After a slow one, the pause is twenty times its
/// duration.
const NEWEST_THROTTLE: Throttle = Throttle::new(20, Duration::from_secs(1));

/// At least this many other claims run between two claims of the newest rows, so that the backlog shrinks even if every
/// claim is slow.
const BACKLOG_CLAIMS_MIN: u32 = 3;

#[derive(Debug)]
pub(super) struct Walk {
    /// True if the caller expects a drain to find every due event, as `once` does. The sweep and the search by due time
    /// then run without pauses.
    is_thorough: bool,
    /// True if the next drain runs between two polls. Such a drain only continues the searches that were
    /// paused (see [`Walk::deferred_until`]).
    is_between_polls: bool,
    /// True if a query has taken much longer than its rows explain, as it does among many dead rows.
    was_slow: bool,
    pass: Option<Scan>,
    /// True while a search of the whole table is cheap, or is needed. A pass then begins at the first row.
    uses_full_passes: bool,
    /// True if a pass from the first row has to follow the running one. That one is not dropped, because a pass that
    /// kept starting over would never reach the events behind the paused ones.
    wants_revisit: bool,
    /// The events that the next pass expects. Usually the last pass has read the whole table, and has found no row, or
    /// a few that it could all send.
    expected: Expected,
    new_ids: NewIds,
    due_times: Turn,
    /// The next search by due time covers the events that have become due since this moment.
    due_since: Instant,
    sweep: Option<Scan>,
    /// The id at which the running sweep ends. It is fixed when the sweep begins, because blocked rows may arrive
    /// faster than the sweep reads them. Higher ids are left to the passes and to the next sweep.
    sweep_end: i64,
    sweeps: Turn,
    keys: WaitingKeys,
    /// The time at which the last nudge is [`NUDGE_LASTS`] old.
    nudge_ends: Instant,
    newest: Throttle,
    claims_since_newest: u32,
    /// The search that had the last turn. The searches take turns, so that none starves another.
    last_turn: Search,
    /// The number of rows that the pass reads for each one that it may claim. It grows where few rows can be sent.
    span_factor: usize,
    /// True if the update of some rows had no effect during this drain. Those rows may still be due, so the searches
    /// that could find them again do not run until the next drain.
    has_lost_writes: bool,
    /// The number of events that were moved from source tables and are not settled yet. The count is shared with the
    /// thread that moves them.
    pub(super) unsettled: Arc<Unsettled>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Search {
    Pass,
    Keys,
    DueTimes,
    Sweep,
}

const SEARCHES: [Search; 4] = [Search::Pass, Search::Keys, Search::DueTimes, Search::Sweep];

/// The schedule of the sweep, or of the search by due time: whether a poll has requested the search, and the earliest
/// time at which it may run.
#[derive(Debug)]
struct Turn {
    is_wanted: bool,
    not_before: Instant,
}

impl Walk {
    pub(super) fn new() -> Self {
        let turn = || Turn { is_wanted: false, not_before: clock::now() };
        Self {
            is_thorough: false,
            is_between_polls: false,
            was_slow: false,
            pass: None,
            uses_full_passes: true,
            wants_revisit: false,
            expected: Expected::Unknown,
            new_ids: NewIds::after(START),
            due_times: turn(),
            due_since: clock::now(),
            sweep: None,
            sweep_end: START,
            sweeps: turn(),
            keys: WaitingKeys::new(),
            nudge_ends: clock::now(),
            newest: NEWEST_THROTTLE,
            claims_since_newest: 0,
            last_turn: Search::Sweep,
            span_factor: 1,
            has_lost_writes: false,
            unsettled: Arc::default(),
        }
    }

    /// Prepares the walk for a relay that polls, and whose searches therefore pause to spare the database.
    pub(super) fn begin_polling(&mut self) {
        self.is_thorough = false;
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
        self.expect_events();
    }

    /// Lets the next pass begin with a claim, without first asking whether the table is still idle.
    fn expect_events(&mut self) {
        self.expected = self.expected.max(Expected::Few);
    }

    fn follows_missed_keys(&self) -> bool {
        clock::now() < self.nudge_ends && self.keys.has_missed_a_key()
    }

    /// Returns the time at which a paused search may continue, or `None` if no search is waiting.
    pub(super) fn deferred_until(&self) -> Option<Instant> {
        let sweep = (self.sweep.is_some() || self.sweeps.is_wanted).then_some(self.sweeps.not_before);
        let due_times = self.due_times.is_wanted.then_some(self.due_times.not_before);
        let missed_keys = self.follows_missed_keys().then(|| clock::after(DUE_TIMES_PAUSE));
        let skipped_rows = self.new_ids.skipped_until();
        let earliest = sweep.into_iter().chain(due_times).chain(missed_keys).chain(skipped_rows).min();
        earliest.filter(|_| !self.has_lost_writes)
    }

    fn has_work(&self, search: Search) -> bool {
        let may_continue =
            |not_before: Instant| !self.has_lost_writes && (self.is_thorough || clock::now() >= not_before);
        match search {
            Search::Pass => {
                self.pass.is_some()
                    || self.wants_revisit
                    || self.new_ids.skipped_until().is_some_and(may_continue)
            }
            Search::Keys => !self.keys.is_empty(),
            Search::DueTimes => self.due_times.is_wanted && may_continue(self.due_times.not_before),
            Search::Sweep => {
                (self.sweep.is_some() || self.sweeps.is_wanted) && may_continue(self.sweeps.not_before)
            }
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
            self.expect_events();
        }

        let mut pass = Scan::new(ScanKind::Pass, START);
        pass.expected = self.expected;
        self.pass = Some(pass);
        self.wants_revisit = false;

        self.keys.forget_missed();
        self.sweep = None;
        self.sweeps.is_wanted = false;
        self.due_times.is_wanted = false;
    }

    /// Lets the next claim of the pass, or of the search by due time, read more rows if this one has found few events.
    fn adapt_span(&mut self, batch: &Batch) {
        if batch.more_after.is_some() {
            self.span_factor = if is_sparse(batch) { (4 * self.span_factor).min(SPAN_MAX) } else { 1 };
        }
    }

    fn pass_claimed(&mut self, batch: &Batch) {
        self.adapt_span(batch);
        let Some(pass) = &mut self.pass else { return };
        let has_read_all =
            pass.position == START && batch.more_after.is_none() && !batch.span.skips_scheduled;
        let has_taken_all = batch.span.rows < FEW_EVENTS && batch.span.rows == batch.events.len();
        pass.record(batch);
        self.expected = match has_read_all && has_taken_all && pass.was_cheap() {
            true if batch.events.is_empty() => Expected::Nothing,
            true => Expected::Few,
            false => Expected::Unknown,
        };

        let is_over = batch.more_after.is_none();
        let Some(pass) = self.pass.take_if(|_| is_over) else { return };
        self.new_ids.advance(&pass, batch.span.last_id);
        if pass.start == START {
            self.uses_full_passes = pass.was_cheap();
            self.due_since = self.due_since.max(pass.began);
        }
    }

    fn due_times_claimed(&mut self, batch: &Batch, requested_at: Instant, had_longest_span: bool) {
        self.adapt_span(batch);
        // If a whole span holds nothing that can be sent, the rest is left to the sweep.
        if batch.more_after.is_none() || (batch.events.is_empty() && had_longest_span) {
            self.due_times = Turn { is_wanted: false, not_before: clock::after(DUE_TIMES_PAUSE) };
            self.due_since = requested_at;
            self.keys.request_missed();
        }
    }

    fn sweep_claimed(&mut self, batch: &Batch) {
        let Some(sweep) = &mut self.sweep else { return };
        sweep.record(batch);
        let is_over = batch.more_after.is_none() || sweep.position >= self.sweep_end;
        if batch.more_after.is_none() {
            self.uses_full_passes |= sweep.was_cheap();
            // If the last events in the table have lower ids than the start of the next pass, the id sequence may have
            // been reset, for example by a restore. Passes then begin at those events.
            if let Some(first) = batch.events.first().filter(|event| event.id <= self.new_ids.after) {
                self.new_ids = NewIds::after(first.id.saturating_sub(1));
            }
        }
        self.sweep.take_if(|_| is_over);

        if is_sparse(batch) || self.sweep.is_none() {
            let for_rows = SWEEP_PAUSE_PER_ROW * u32::try_from(batch.wasted_rows).unwrap_or(u32::MAX);
            let for_time = (SWEEP_PAUSE_FACTOR * batch.span.took).min(SWEEP_PAUSE_MAX);
            self.sweeps.not_before = clock::after(for_rows.max(for_time));
        }
    }
}

/// Returns whether most of the rows that a claim has read could not be sent.
fn is_sparse(batch: &Batch) -> bool {
    batch.events.is_empty() || batch.wasted_rows > batch.events.len()
}

impl Cursor for Walk {
    fn begin(&mut self) {
        self.has_lost_writes = false;
        let was_over = self.is_over();
        if self.pass.is_none() && self.keys.is_empty() {
            // Delay the first claim of the newest rows, so that a short backlog is sent without such a claim.
            self.newest.ran(Duration::ZERO);
        }
        if self.is_between_polls {
            if self.follows_missed_keys() {
                self.keys.request_missed();
            }
            return;
        }

        self.last_turn = Search::Sweep;
        if self.pass.is_none() && (self.uses_full_passes || self.wants_revisit) {
            return self.begin_full_pass();
        }
        self.pass.get_or_insert_with(|| self.new_ids.begin_pass(self.is_thorough));
        // The end of a search by due time asks for the missed heads, but they must not wait for one that takes many
        // drains.
        if self.due_times.is_wanted && clock::since(self.due_times.not_before) > DUE_TIMES_PAUSE {
            self.keys.request_missed();
        }
        self.due_times.is_wanted = true;
        // A thorough walk does not end before its sweep does, so it would never end if each drain asked for another.
        // While a revisit waits for the running pass, only the sweep finds the events whose pause has ended.
        self.sweeps.is_wanted |= was_over || !self.is_thorough || self.wants_revisit;
    }

    fn revisit(&mut self) {
        self.wants_revisit = true;
        // A claim's query seems slow while the drain opens the channels of probes, which would defer the next claim
        // of the newest rows for many seconds. The running pass may be far from those rows.
        if self.pass.is_some() {
            self.newest = NEWEST_THROTTLE;
        }
    }

    fn rewind(&mut self) {
        self.pass = None;
        self.uses_full_passes = true;
        self.is_between_polls = false;
        self.keys = WaitingKeys::new();
        self.expect_events();
    }

    fn next(&mut self, rows_max: usize, busy_keys: &dyn Fn() -> HashSet<String>) -> Option<ClaimScope> {
        if self.pass.is_none() && self.wants_revisit {
            self.begin_full_pass();
        }
        let search = self.next_search()?;
        let is_newest_due = self.claims_since_newest >= BACKLOG_CLAIMS_MIN && self.newest.is_due();
        if is_newest_due && !self.keys.is_full() && !self.has_lost_writes {
            return Some(ClaimScope::Newest);
        }

        self.last_turn = search;
        let rows = rows_max.saturating_mul(self.span_factor).min(SPAN_MAX).max(rows_max);
        Some(match search {
            Search::Pass => {
                let pass = self.pass.get_or_insert_with(|| self.new_ids.begin_pass(self.is_thorough));
                pass.scope(rows, rows_max)
            }
            Search::Keys => {
                self.keys.take(rows_max, busy_keys()).or_else(|| self.next(rows_max, busy_keys))?
            }
            Search::DueTimes => {
                ClaimScope::DueTimes { within: clock::since(self.due_since) + COMMIT_DELAY, rows }
            }
            Search::Sweep => {
                if self.sweep.is_none() {
                    // A pass through a backlog may take minutes, and does not return to the rows that it has passed.
                    let passed = self.pass.map_or(START, |pass| pass.position);
                    self.sweeps.is_wanted = false;
                    self.sweep_end = self.new_ids.after.max(passed);
                }
                let sweep = self.sweep.get_or_insert_with(|| Scan::new(ScanKind::Sweep, START));
                sweep.scope(SPAN_MAX, rows_max)
            }
        })
    }

    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration) {
        self.claims_since_newest = self.claims_since_newest.saturating_add(1);
        self.was_slow |= scan::is_slow(batch);
        match scope {
            ClaimScope::Newest => {
                self.newest.ran(took);
                self.claims_since_newest = 0;
            }
            ClaimScope::Keys(keys) => return self.keys.claimed_by_name(keys, batch, took),
            ClaimScope::Heads(_) | ClaimScope::Events(_) | ClaimScope::HeldKeys { .. } => {}
            ClaimScope::Span { scan, .. } | ClaimScope::Range { scan, .. } => match scan {
                ScanKind::Pass => self.pass_claimed(batch),
                ScanKind::Sweep => self.sweep_claimed(batch),
            },
            ClaimScope::DueTimes { rows, .. } => {
                let requested_at = clock::now().checked_sub(took).unwrap_or(self.due_since);
                self.due_times_claimed(batch, requested_at, *rows >= SPAN_MAX);
            }
        }
        self.keys.met(batch);
    }

    fn claim_failed(&mut self, scope: ClaimScope) {
        match scope {
            ClaimScope::Keys(keys) => self.keys.resume(keys),
            ClaimScope::Heads(heads) => self.keys.request(heads),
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
