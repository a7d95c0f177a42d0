//! Where the relay claims next: along the table in id order, in passes. Pure but for the clock.
//!
//! A key whose events just went through is continued by name, since the pass may be far beyond its next event. Keys that
//! are held back are left out. The walk is over when a whole pass has found nothing.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::event::Tally;
use crate::outbox::{BLOCKED_KEYS_MAX, Batch, ClaimScope};

use super::cursor::Cursor;
use super::key_queues::{KeyState, KeysLeft};

/// Before the first row. Ids may be negative.
pub(super) const START: i64 = i64::MIN;

/// Most keys that wait to be continued. The next pass finds the others.
const RESUMED_KEYS_MAX: usize = 5000;

/// A search from the table's start that takes less than this is made at every poll.
const CHEAP_SEARCH: Duration = Duration::from_millis(20);

/// A slower one is repeated only after so many times its duration.
const SEARCH_THROTTLE: Throttle = Throttle::new(10, Duration::ZERO);

/// A claim by keys that brings fewer events is not worth its round trips. Most such keys were only cut by a claim's end.
const FEW_EVENTS: usize = 64;

/// After such a claim, a few keys wait for so many times its duration, or for the pass to end.
const FEW_KEYS_THROTTLE: Throttle = Throttle::new(20, Duration::ZERO);

/// Claims from the table's newest end are at least a second apart, and a slow one is followed by a pause of twenty times
/// its duration.
const NEWEST_THROTTLE: Throttle = Throttle::new(20, Duration::from_secs(1));

/// The backlog gets at least this many claims between two claims from the newest end, however slow its claims are.
const BACKLOG_CLAIMS_MIN: u32 = 3;

#[derive(Debug)]
pub(super) struct Walk {
    pass: Pass,
    pass_start: PassStart,
    /// Keys whose next events may be claimed.
    resumed_keys: VecDeque<String>,
    next_scope: NextScope,
    /// Fewer than [`FEW_EVENTS`] keys get no turn before this.
    few_keys: Throttle,
    newest: NewestClaims,
}

/// Once along the table.
#[derive(Debug)]
struct Pass {
    /// It began after this row.
    start: i64,
    began: Instant,
    position: Position,
    /// Keys that it found to be held back.
    blocked_keys: HashSet<String>,
    repeat: Repeat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    Start,
    /// After this row, with nothing claimed yet.
    Searching(i64),
    /// After this row.
    Claiming(i64),
    End,
}

/// Whether another pass follows this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repeat {
    IfItClaimed,
    /// It skipped rows that our own claims had locked or whose keys were in flight. These are free now.
    Yes,
    /// Some rows could not be settled. They may still be due, and would be claimed over and over.
    Never,
}

/// The pass and the resumed keys take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextScope {
    Keys,
    Pass,
}

/// While an old snapshot holds up vacuum, the index begins with many finished rows, and a search from the table's start is
/// slow. Most passes then begin where the last drain found its first event.
#[derive(Debug)]
struct PassStart {
    /// The row before the first event of the last drain that found any.
    previous_drain: i64,
    /// The same for this drain.
    this_drain: Option<i64>,
    search: StartSearch,
}

/// The latest search for the table's first due event.
#[derive(Debug, Clone, Copy)]
enum StartSearch {
    /// It has taken so long, and has not found one yet.
    Running(Duration),
    Done {
        began: Instant,
        took: Duration,
    },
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

    /// Starts over for what has become due meanwhile. A running search goes on instead, or a relay with a short interval would
    /// never get past a long stretch of held events.
    fn start_over(&mut self) {
        if let StartSearch::Done { began, took } = self.pass_start.search {
            let is_due = took < CHEAP_SEARCH || clock::since(began) > SEARCH_THROTTLE.pause_after(took);
            self.pass = Pass::after(if is_due { START } else { self.pass_start.previous_drain });
        }
    }

    /// Another pass, from this drain's first event on.
    fn repeat(&mut self) {
        self.pass = Pass::after(self.pass_start.this_drain.unwrap_or(self.pass.start));
    }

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
            // The pass's next claim takes a key that this one has only cut, if this one is settled by then.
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
                KeyState::Next if self.pass.repeat != Repeat::Never => {
                    self.pass.blocked_keys.remove(&key);
                    if self.resumed_keys.len() < RESUMED_KEYS_MAX {
                        self.resumed_keys.push_back(key);
                    }
                }
                KeyState::Held => self.pass.block_key(key),
                KeyState::Next | KeyState::Nothing => {}
            }
        }
    }

    fn is_over(&self) -> bool {
        self.pass.position == Position::End && self.pass.repeat != Repeat::Yes && self.resumed_keys.is_empty()
    }
}

#[cfg(test)]
mod tests;
