//! Decides where the relay claims next. The relay walks along the table in id order, and each run towards the table's
//! end is a *pass*. This file does no I/O; it only reads the clock.
//!
//! When a key's claimed events are published and the key has more events, the key is *resumed*: a claim asks for it by
//! name, because the pass may be far beyond the key's next event. A pass skips blocked keys. The walk is over when a
//! whole pass has found nothing.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::event::Tally;
use crate::outbox::{BLOCKED_KEYS_MAX, Batch, ClaimScope};

use super::cursor::Cursor;
use super::key_queues::{KeyState, KeysLeft};

/// The position before the table's first row. It is not zero, because ids may be negative.
pub(super) const START: i64 = i64::MIN;

/// At most this many keys wait to be resumed. The next pass finds the events of any further keys.
const RESUMED_KEYS_MAX: usize = 5000;

/// If the search for the table's first due event takes less than this, the relay repeats the search at every poll.
const CHEAP_SEARCH: Duration = Duration::from_millis(20);

/// A search from the table's start that took [`CHEAP_SEARCH`] or longer is repeated only once ten times its duration
/// has passed since its pass began.
const SEARCH_THROTTLE: Throttle = Throttle::new(10, Duration::ZERO);

/// A claim of resumed keys that returns fewer events than this is not worth its round trips. Most such keys have no
/// backlog: the end of an earlier claim merely fell between two of their events.
const FEW_EVENTS: usize = 64;

/// After a claim of resumed keys has returned fewer than [`FEW_EVENTS`] events, a small set of resumed keys waits for
/// twenty times that claim's duration, or until the pass ends.
const FEW_KEYS_THROTTLE: Throttle = Throttle::new(20, Duration::ZERO);

/// Claims from the table's newest end are at least a second apart, and a slow one is followed by a pause of twenty times
/// its duration.
const NEWEST_THROTTLE: Throttle = Throttle::new(20, Duration::from_secs(1));

/// The backlog gets at least this many claims between two claims from the newest end, however slow its claims are.
const BACKLOG_CLAIMS_MIN: u32 = 3;

/// The relay's cursor. It chooses between the pass along the table, the resumed keys and the table's newest end.
#[derive(Debug)]
pub(super) struct Walk {
    pass: Pass,
    pass_start: PassStart,
    /// The keys whose next events may now be claimed by name.
    resumed_keys: VecDeque<String>,
    next_scope: NextScope,
    /// While this throttle pauses, fewer than [`FEW_EVENTS`] resumed keys get no claim of their own before the pass
    /// ends.
    few_keys: Throttle,
    newest: NewestClaims,
}

/// One run along the table in id order.
#[derive(Debug)]
struct Pass {
    /// The pass covers the rows whose id is greater than this.
    start: i64,
    began: Instant,
    position: Position,
    /// The keys that this pass has found blocked. Its further claims skip their events.
    blocked_keys: HashSet<String>,
    repeat: Repeat,
}

/// How far a pass has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// No claim of the pass has returned yet.
    Start,
    /// The pass continues after this row id, and has found no due event yet.
    Searching(i64),
    /// The pass continues after this row id, and has found due events.
    Claiming(i64),
    /// The pass has reached the table's end.
    End,
}

/// Says whether another pass follows the current pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repeat {
    /// Another pass follows only if the current pass has found due events.
    IfItClaimed,
    /// Another pass must follow. The current pass skipped rows that this relay's own claims had locked, or whose keys
    /// those claims held, and those rows are free now.
    Yes,
    /// No further pass follows in this drain, because some rows could not be settled. Those rows may still be due, and
    /// every pass would claim them again.
    Never,
}

/// Says which scope gets the next claim. The pass and the resumed keys take turns, so that neither starves the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextScope {
    Keys,
    Pass,
}

/// Remembers where a pass can start without searching from the table's first row.
///
/// While an old snapshot holds up vacuum, the index begins with many entries of finished rows, and a search from the
/// table's start is slow. Most passes then start where the previous drain found its first event.
#[derive(Debug)]
struct PassStart {
    /// The id just before the first event of the latest earlier drain that found events.
    previous_drain: i64,
    /// The id just before the first event of the current drain, once the drain has found an event.
    this_drain: Option<i64>,
    search: StartSearch,
}

/// The progress of the latest search from the table's start for the first due event.
#[derive(Debug, Clone, Copy)]
enum StartSearch {
    /// The search has found no due event yet. Its claims have taken this long so far.
    Running(Duration),
    /// The search has found an event or reached the table's end. Its pass started at `began`, and its claims took
    /// `took` in all.
    Done { began: Instant, took: Duration },
}

/// Decides when a busy relay claims from the table's newest end, so that new events need not wait for an old backlog.
#[derive(Debug)]
struct NewestClaims {
    throttle: Throttle,
    /// The number of backlog claims since the last claim from the newest end. This is `None` until the relay is busy.
    backlog_claims: Option<u32>,
}

impl NewestClaims {
    fn new() -> Self {
        Self { throttle: NEWEST_THROTTLE, backlog_claims: None }
    }

    fn is_due(&self) -> bool {
        self.backlog_claims.is_some_and(|claims| claims >= BACKLOG_CLAIMS_MIN) && self.throttle.is_due()
    }

    fn claimed_backlog(&mut self) {
        if self.backlog_claims.is_none() {
            // The relay has just become busy. Start the shortest pause, so that a brief drain needs no extra claim.
            self.throttle.ran(Duration::ZERO);
        }
        self.backlog_claims = Some(self.backlog_claims.unwrap_or(0).saturating_add(1));
    }

    fn claimed_newest(&mut self, took: Duration) {
        self.throttle.ran(took);
        self.backlog_claims = Some(0);
    }
}

impl Pass {
    fn after(start: i64) -> Self {
        Self {
            start,
            began: clock::now(),
            position: Position::Start,
            blocked_keys: HashSet::new(),
            repeat: Repeat::IfItClaimed,
        }
    }

    fn block_key(&mut self, key: String) {
        if self.blocked_keys.len() < BLOCKED_KEYS_MAX {
            self.blocked_keys.insert(key);
        }
    }
}

impl Walk {
    pub(super) fn new() -> Self {
        let search = StartSearch::Done { began: clock::now(), took: Duration::ZERO };
        let pass_start = PassStart { previous_drain: START, this_drain: None, search };
        Self {
            pass: Pass::after(START),
            pass_start,
            resumed_keys: VecDeque::new(),
            next_scope: NextScope::Keys,
            few_keys: FEW_KEYS_THROTTLE,
            newest: NewestClaims::new(),
        }
    }

    /// Starts a new pass, to pick up the events that have become due behind the current position. An unfinished search
    /// for the first due event continues instead. Otherwise a relay with a short poll interval would never get past a
    /// long stretch of events whose keys are blocked.
    fn start_over(&mut self) {
        if let StartSearch::Done { began, took } = self.pass_start.search {
            let is_due = took < CHEAP_SEARCH || clock::since(began) > SEARCH_THROTTLE.pause_after(took);
            self.pass = Pass::after(if is_due { START } else { self.pass_start.previous_drain });
        }
    }

    /// Starts another pass at the first event that this drain has found.
    fn repeat(&mut self) {
        self.pass = Pass::after(self.pass_start.this_drain.unwrap_or(self.pass.start));
    }

    /// Adds a claim's duration to the search from the table's start, if the claim was part of that search.
    fn time_search(&mut self, took: Duration, has_ended: bool) {
        let took = match self.pass_start.search {
            _ if self.pass.position == Position::Start && self.pass.start == START => took,
            StartSearch::Running(before) => before + took,
            StartSearch::Done { .. } => return,
        };
        self.pass_start.search = if has_ended {
            StartSearch::Done { began: self.pass.began, took }
        } else {
            StartSearch::Running(took)
        };
    }
}

impl Cursor for Walk {
    fn begin(&mut self) {
        if self.is_over() {
            self.newest = NewestClaims::new();
        }
        self.next_scope = NextScope::Keys;
        self.resumed_keys.clear();
        self.pass_start.previous_drain =
            self.pass_start.this_drain.take().unwrap_or(self.pass_start.previous_drain);
        if self.pass.repeat == Repeat::Never {
            self.pass.repeat = Repeat::Yes;
        }
        self.start_over();
    }

    fn next(
        &mut self,
        interval: Duration,
        rows_max: usize,
        in_flight: bool,
        busy_keys: Vec<String>,
    ) -> Option<ClaimScope> {
        if self.newest.is_due() && !self.is_over() && self.pass.repeat != Repeat::Never {
            return Some(ClaimScope::Newest {
                blocked_keys: self.resumed_keys.iter().cloned().chain(busy_keys).collect(),
            });
        }
        let may_claim_keys = self.resumed_keys.len() >= FEW_EVENTS || self.few_keys.is_due();
        let keys_are_next = self.next_scope == NextScope::Keys && may_claim_keys;
        if !self.resumed_keys.is_empty() && (keys_are_next || self.pass.position == Position::End) {
            self.next_scope = NextScope::Pass;
            return Some(ClaimScope::Keys(
                self.resumed_keys.drain(..rows_max.min(self.resumed_keys.len())).collect(),
            ));
        }
        self.next_scope = NextScope::Keys;
        match (self.pass.position, self.pass.repeat) {
            (Position::End, Repeat::Yes) if !in_flight => self.repeat(),
            (Position::End, _) | (_, Repeat::Never) => {}
            _ if clock::since(self.pass.began) > interval => self.start_over(),
            _ => {}
        }
        let (after, fresh) = match self.pass.position {
            Position::Start => (self.pass.start, true),
            Position::Searching(row) | Position::Claiming(row) => (row, false),
            Position::End => return None,
        };
        Some(ClaimScope::Walk {
            after,
            fresh,
            blocked_keys: self.pass.blocked_keys.iter().cloned().chain(busy_keys).collect(),
        })
    }

    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration) {
        if matches!(scope, ClaimScope::Newest { .. }) {
            self.newest.claimed_newest(took);
            return;
        }
        if !batch.events.is_empty() {
            self.newest.claimed_backlog();
        }
        batch.blocked_keys.iter().for_each(|key| self.pass.block_key(key.clone()));
        if !matches!(scope, ClaimScope::Walk { .. }) {
            if batch.events.len() < FEW_EVENTS {
                self.few_keys.ran(took);
            }
            self.resumed_keys.extend(batch.overflow.iter().cloned());
            return;
        }
        if matches!(scope, ClaimScope::Walk { fresh: true, .. }) {
            // Delay a claim of a few resumed keys. If this claim has merely cut off a key's last events and is settled
            // in time, the pass's next claim takes those events anyway.
            self.few_keys.pause_at_least(took);
        }
        let first = batch.events.first().map(|event| event.id).into_iter().chain(batch.withheld).min();
        self.time_search(took, first.is_some() || batch.more_after.is_none());
        self.pass_start.this_drain =
            self.pass_start.this_drain.into_iter().chain(first.map(|row| row.saturating_sub(1))).min();
        let taken: HashSet<&String> = batch.chains.iter().map(|chain| &chain.key).collect();
        self.resumed_keys.retain(|key| !taken.contains(key));

        let has_claimed = first.is_some() || matches!(self.pass.position, Position::Claiming(_));
        match batch.more_after {
            Some(row) if has_claimed => self.pass.position = Position::Claiming(row),
            Some(row) => self.pass.position = Position::Searching(row),
            None if has_claimed && self.pass.repeat != Repeat::Never => self.repeat(),
            None => self.pass.position = Position::End,
        }
    }

    fn claim_failed(&mut self, scope: ClaimScope) {
        match scope {
            ClaimScope::Keys(keys) => self.resumed_keys.extend(keys),
            ClaimScope::Newest { .. } => self.newest = NewestClaims::new(),
            ClaimScope::Walk { .. } | ClaimScope::Events(_) => {}
        }
    }

    fn settled(&mut self, left: KeysLeft, tally: &Tally) {
        if tally.gone > 0 {
            self.pass.repeat = Repeat::Never;
            self.resumed_keys.clear();
        }
        if self.pass.repeat == Repeat::IfItClaimed && (left.withheld || !left.keys.is_empty()) {
            self.pass.repeat = Repeat::Yes;
        }
        for (key, key_state) in left.keys {
            match key_state {
                KeyState::HasMore if self.pass.repeat != Repeat::Never => {
                    self.pass.blocked_keys.remove(&key);
                    if self.resumed_keys.len() < RESUMED_KEYS_MAX {
                        self.resumed_keys.push_back(key);
                    }
                }
                KeyState::Blocked => self.pass.block_key(key),
                KeyState::HasMore | KeyState::Finished => {}
            }
        }
    }

    fn is_over(&self) -> bool {
        self.pass.position == Position::End && self.pass.repeat != Repeat::Yes && self.resumed_keys.is_empty()
    }
}

#[cfg(test)]
mod tests;
