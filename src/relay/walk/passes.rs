//! The pass finds the due events in id order, at full speed. Each drain has one.
//!
//! Normally a pass begins at the first row, and no other search is needed. If it reads many rows that cannot be sent,
//! later passes begin at the recently inserted rows. Every pass reaches the table's end, unless its drain ends early.
//!
//! If a pass has found only events that wait for their due time, the next passes only ask whether one could be due.

use std::time::{Duration, Instant};

use crate::clock;
use crate::outbox::claim::{Batch, ClaimScope, Expected, FEW_EVENTS, ScanKind};

use super::scan::Scan;
use super::{COMMIT_DELAY, START};

/// Beside scheduled events, a pass searches at least this often. The search finds what the question cannot, such as an
/// event that is due early because the clock was set back.
const SEARCH_EVERY: Duration = Duration::from_secs(30);

/// If two questions in a row have led to a search in vain, this many passes search without asking. The cause may last,
/// as an event that is younger than `min_age` does, and each poll would then read the same dead rows twice. A single
/// such search usually follows a slow answer.
const PASSES_WITHOUT_QUESTION: u32 = 30;

#[derive(Debug)]
pub(super) struct Passes {
    running: Option<Scan>,
    /// True while a search of the whole table is cheap, or is needed. A pass then begins at the first row.
    uses_full_passes: bool,
    /// True if a pass from the first row has to follow the running one. That one is not dropped, because a pass that
    /// kept starting over would never reach the events behind the paused ones.
    wants_revisit: bool,
    /// The events that the next pass expects. Usually the last pass has read the whole table, and has found no row,
    /// only scheduled ones, or a few that it could all send.
    expected: Expected,
    /// The beginning of the last pass that did not end with its question.
    searched_at: Instant,
    /// True if the running pass began by asking whether a scheduled event could be due.
    has_asked: bool,
    /// True if the last pass that asked had to search all the same, and then found only scheduled events.
    has_asked_in_vain: bool,
    /// The number of passes that are still to search without that question.
    passes_without_question: u32,
    new_ids: NewIds,
}

impl Passes {
    pub(super) fn new() -> Self {
        Self {
            running: None,
            uses_full_passes: true,
            wants_revisit: false,
            expected: Expected::Unknown,
            searched_at: clock::now(),
            has_asked: false,
            has_asked_in_vain: false,
            passes_without_question: 0,
            new_ids: NewIds::after(START),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn wants_revisit(&self) -> bool {
        self.wants_revisit
    }

    /// Returns whether the next pass has to begin at the first row.
    pub(super) fn is_next_full(&self) -> bool {
        self.uses_full_passes || self.wants_revisit
    }

    /// Returns when another pass is due, if the last pass has skipped recent rows that could not be sent.
    pub(super) fn skipped_until(&self) -> Option<Instant> {
        self.new_ids.skipped_until()
    }

    /// Returns the highest id that the passes leave to the sweep. That includes the rows which the running pass has
    /// read, because a pass through a backlog may take minutes and does not return to them.
    pub(super) fn last_id_for_sweep(&self) -> i64 {
        let passed = self.running.map_or(START, |pass| pass.position);
        self.new_ids.after.max(passed)
    }

    /// Lets the next pass begin with a claim, without first asking whether the table is still idle.
    pub(super) fn expect_events(&mut self) {
        self.expected = match self.expected {
            Expected::Nothing | Expected::Few => Expected::Few,
            Expected::FewScheduled | Expected::ManyScheduled | Expected::Unknown => Expected::Unknown,
        };
    }

    fn expects_scheduled(&self) -> bool {
        matches!(self.expected, Expected::FewScheduled | Expected::ManyScheduled)
    }

    /// Asks for a pass from the first row, after the running one.
    pub(super) fn request_revisit(&mut self) {
        self.wants_revisit = true;
    }

    /// Drops the running pass, and lets the next one begin at the first row.
    pub(super) fn rewind(&mut self) {
        self.running = None;
        self.uses_full_passes = true;
        self.expect_events();
    }

    /// Begins a pass at the first row. It searches if the next poll, `interval` later, would miss [`SEARCH_EVERY`].
    pub(super) fn begin_full(&mut self, interval: Duration) {
        let is_search_due = clock::since(self.searched_at) > SEARCH_EVERY.saturating_sub(interval);
        if self.expects_scheduled() && (is_search_due || self.passes_without_question > 0) {
            self.expect_events();
        }
        self.passes_without_question = self.passes_without_question.saturating_sub(1);
        self.has_asked = self.expects_scheduled();

        let mut pass = Scan::new(ScanKind::Pass, START);
        pass.expected = self.expected;
        self.running = Some(pass);
        self.wants_revisit = false;
    }

    /// Begins a pass over the recently inserted rows, unless a pass is running. Returns the pass.
    pub(super) fn continue_or_begin_recent(&mut self, is_thorough: bool) -> &Scan {
        self.running.get_or_insert_with(|| self.new_ids.begin_pass(is_thorough))
    }

    /// Returns the scope of a claim that reads the next `rows` rows, and takes up to `rows_max` of them.
    pub(super) fn scope(&mut self, rows: usize, rows_max: usize, is_thorough: bool) -> ClaimScope {
        self.continue_or_begin_recent(is_thorough).scope(rows, rows_max)
    }

    /// Records a claim of the running pass. If that claim has ended a pass over the whole table, returns the time at
    /// which the pass began.
    pub(super) fn record(&mut self, batch: &Batch) -> Option<Instant> {
        let pass = self.running.as_mut()?;
        let is_first_claim = pass.position == START;
        pass.record(batch);
        if !batch.was_idle {
            self.expected = expected_after(pass, batch, is_first_claim);
            self.searched_at = pass.began;
        }
        if batch.more_after.is_some() {
            return None;
        }

        if std::mem::take(&mut self.has_asked) {
            let is_in_vain = !batch.was_idle && self.expects_scheduled();
            if is_in_vain && self.has_asked_in_vain {
                self.passes_without_question = PASSES_WITHOUT_QUESTION;
            }
            self.has_asked_in_vain = is_in_vain;
        }

        let pass = self.running.take()?;
        self.new_ids.advance(&pass, batch.span.last_id);
        if pass.start != START {
            return None;
        }
        self.uses_full_passes = pass.was_cheap();
        Some(pass.began)
    }

    /// Learns from a sweep that has reached the table's end with the claim of `batch`.
    pub(super) fn record_sweep_at_end(&mut self, sweep: &Scan, batch: &Batch) {
        self.uses_full_passes |= sweep.was_cheap();

        // If the last events in the table have lower ids than the start of the next pass, the id sequence may have been
        // reset, for example by a restore. Passes then begin at those events.
        let Some(first) = batch.events.first() else { return };
        if first.id <= self.new_ids.after {
            self.new_ids = NewIds::after(first.id.saturating_sub(1));
        }
    }
}

/// Returns the events that the next pass should expect, now that `pass` has recorded the claim of `batch`.
fn expected_after(pass: &Scan, batch: &Batch, is_first_claim: bool) -> Expected {
    if pass.start != START || batch.more_after.is_some() || !pass.was_cheap() {
        return Expected::Unknown;
    }
    let rows = batch.span.rows;
    let has_seen_all = is_first_claim && !batch.span.skips_scheduled;
    if has_seen_all && rows < FEW_EVENTS && rows == batch.events.len() {
        return if rows == 0 { Expected::Nothing } else { Expected::Few };
    }
    match pass.has_only_scheduled {
        true if batch.span.skips_scheduled => Expected::ManyScheduled,
        true => Expected::FewScheduled,
        false => Expected::Unknown,
    }
}

/// Tracks the id after which a pass begins when it reads only the recently inserted rows.
#[derive(Debug)]
struct NewIds {
    /// The rows up to this id are left to the other searches.
    after: i64,
    next: Option<Candidate>,
    /// The id up to which a pass has read many rows that cannot be sent. Until `next` is committed, passes skip these
    /// rows, because frequent polls would read them again and again.
    after_blocked: i64,
    /// True if the last pass has skipped such rows. Another pass must then follow, even if no poll asks for it.
    has_skipped: bool,
}

/// The highest id that a pass has seen. It becomes [`NewIds::after`] once a pass has read the rows up to it again, from
/// `committed_at` on.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: i64,
    /// The time by which the rows with lower ids count as committed. It is [`COMMIT_DELAY`] after the id was seen.
    committed_at: Instant,
}

impl NewIds {
    fn after(id: i64) -> Self {
        Self { after: id, next: None, after_blocked: id, has_skipped: false }
    }

    /// Begins a pass over the recent rows. A pass that is thorough skips none of them.
    fn begin_pass(&mut self, is_thorough: bool) -> Scan {
        let is_early = self.next.is_some_and(|next| clock::now() < next.committed_at);
        self.has_skipped = is_early && !is_thorough && self.after_blocked > self.after;
        Scan::new(ScanKind::Pass, if self.has_skipped { self.after_blocked } else { self.after })
    }

    /// Returns when another pass is due, if the last pass has skipped recent rows that could not be sent.
    fn skipped_until(&self) -> Option<Instant> {
        if !self.has_skipped {
            return None;
        }
        self.next.map(|next| next.committed_at)
    }

    /// Advances the id after which the next pass begins. `highest` is the highest id that the last claim of the
    /// finished `pass` saw.
    fn advance(&mut self, pass: &Scan, highest: Option<i64>) {
        let highest = highest.unwrap_or(pass.position);
        let last_done = pass.first_left.map_or(i64::MAX, |left| left.saturating_sub(1));
        let committed =
            self.next.take_if(|next| pass.began >= next.committed_at).map_or(self.after, |next| next.id);

        self.has_skipped &= pass.start > self.after;
        self.after = self.after.max(committed).min(last_done);
        let after_blocked = if pass.was_cheap() { self.after_blocked } else { highest };
        self.after_blocked = after_blocked.min(last_done);
        if self.next.is_none() && highest > self.after {
            self.next = Some(Candidate { id: highest, committed_at: clock::after(COMMIT_DELAY) });
        }
    }
}
