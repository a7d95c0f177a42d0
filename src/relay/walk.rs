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
const RESUMED_MAX: usize = 5000;

/// A search from the table's start that takes less than this is made at every poll.
const CHEAP: Duration = Duration::from_millis(20);

/// A slower one is repeated only after so many times its duration.
const SEARCH_THROTTLE: Throttle = Throttle::new(10, Duration::ZERO);

/// A claim by keys that brings fewer events is not worth its round trips. Most such keys were only cut by a claim's end.
const FEW: usize = 64;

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
    shortcut: Shortcut,
    /// Keys whose next events may be claimed.
    resumed: VecDeque<String>,
    turn: Turn,
    /// Fewer than [`FEW`] keys get no turn before this.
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
enum Turn {
    Keys,
    Pass,
}

/// While an old snapshot holds up vacuum, the index begins with many finished rows, and a search from the table's start is
/// slow. Most passes then begin where the last drain found its first event.
#[derive(Debug)]
struct Shortcut {
    /// The row before the first event of the last drain that found any.
    last: i64,
    /// The same for this drain.
    next: Option<i64>,
    search: Scan,
}

/// The latest search for the table's first due event.
#[derive(Debug, Clone, Copy)]
enum Scan {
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
        let (position, repeat) = (Position::Start, Repeat::IfItClaimed);
        Self { start, began: clock::now(), position, blocked_keys: HashSet::new(), repeat }
    }

    fn bar(&mut self, key: String) {
        if self.blocked_keys.len() < BLOCKED_KEYS_MAX {
            self.blocked_keys.insert(key);
        }
    }
}

impl Walk {
    pub(super) fn new() -> Self {
        let search = Scan::Done { began: clock::now(), took: Duration::ZERO };
        let shortcut = Shortcut { last: START, next: None, search };
        Self {
            pass: Pass::after(START),
            shortcut,
            resumed: VecDeque::new(),
            turn: Turn::Keys,
            few_keys: FEW_KEYS_THROTTLE,
            newest: NewestClaims::new(),
        }
    }

    /// Starts over for what has become due meanwhile. A running search goes on instead, or a relay with a short interval would
    /// never get past a long stretch of held events.
    fn start_over(&mut self) {
        if let Scan::Done { began, took } = self.shortcut.search {
            let is_due = took < CHEAP || clock::since(began) > SEARCH_THROTTLE.pause_after(took);
            self.pass = Pass::after(if is_due { START } else { self.shortcut.last });
        }
    }

    /// Another pass, from this drain's first event on.
    fn repeat(&mut self) {
        self.pass = Pass::after(self.shortcut.next.unwrap_or(self.pass.start));
    }

    fn time_search(&mut self, took: Duration, has_ended: bool) {
        let took = match self.shortcut.search {
            _ if self.pass.position == Position::Start && self.pass.start == START => took,
            Scan::Running(before) => before + took,
            Scan::Done { .. } => return,
        };
        self.shortcut.search =
            if has_ended { Scan::Done { began: self.pass.began, took } } else { Scan::Running(took) };
    }
}

impl Cursor for Walk {
    fn begin(&mut self) {
        if self.is_over() {
            self.newest = NewestClaims::new();
        }
        self.turn = Turn::Keys;
        self.resumed.clear();
        self.shortcut.last = self.shortcut.next.take().unwrap_or(self.shortcut.last);
        if self.pass.repeat == Repeat::Never {
            self.pass.repeat = Repeat::Yes;
        }
        self.start_over();
    }

    fn next(
        &mut self,
        beat: Duration,
        rows_max: usize,
        in_flight: bool,
        busy: Vec<String>,
    ) -> Option<ClaimScope> {
        if self.newest.is_due() && !self.is_over() && self.pass.repeat != Repeat::Never {
            return Some(ClaimScope::Newest {
                blocked_keys: self.resumed.iter().cloned().chain(busy).collect(),
            });
        }
        let is_worth_it = self.resumed.len() >= FEW || self.few_keys.is_due();
        let is_turn = self.turn == Turn::Keys && is_worth_it;
        if !self.resumed.is_empty() && (is_turn || self.pass.position == Position::End) {
            self.turn = Turn::Pass;
            return Some(ClaimScope::Keys(self.resumed.drain(..rows_max.min(self.resumed.len())).collect()));
        }
        self.turn = Turn::Keys;
        match (self.pass.position, self.pass.repeat) {
            (Position::End, Repeat::Yes) if !in_flight => self.repeat(),
            (Position::End, _) | (_, Repeat::Never) => {}
            _ if clock::since(self.pass.began) > beat => self.start_over(),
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
            blocked_keys: self.pass.blocked_keys.iter().cloned().chain(busy).collect(),
        })
    }

    fn claimed(&mut self, scope: &ClaimScope, batch: &Batch, took: Duration) {
        if matches!(scope, ClaimScope::Newest { .. }) {
            return self.newest.claimed_newest(took);
        }
        if !batch.events.is_empty() {
            self.newest.claimed_backlog();
        }
        batch.blocked_keys.iter().for_each(|key| self.pass.bar(key.clone()));
        if !matches!(scope, ClaimScope::Walk { .. }) {
            if batch.events.len() < FEW {
                self.few_keys.ran(took);
            }
            return self.resumed.extend(batch.overflow.iter().cloned());
        }
        if matches!(scope, ClaimScope::Walk { fresh: true, .. }) {
            // The pass's next claim takes a key that this one has only cut, if this one is settled by then.
            self.few_keys.pause_at_least(took);
        }
        let first = batch.events.first().map(|event| event.id).into_iter().chain(batch.withheld).min();
        self.time_search(took, first.is_some() || batch.more_after.is_none());
        self.shortcut.next =
            self.shortcut.next.into_iter().chain(first.map(|row| row.saturating_sub(1))).min();
        let taken: HashSet<&String> = batch.chains.iter().map(|chain| &chain.key).collect();
        self.resumed.retain(|key| !taken.contains(key));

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
            ClaimScope::Keys(keys) => self.resumed.extend(keys),
            ClaimScope::Newest { .. } => self.newest = NewestClaims::new(),
            ClaimScope::Walk { .. } | ClaimScope::Events(_) => {}
        }
    }

    fn settled(&mut self, left: KeysLeft, tally: &Tally) {
        if tally.gone > 0 {
            self.pass.repeat = Repeat::Never;
            self.resumed.clear();
        }
        if self.pass.repeat == Repeat::IfItClaimed && (left.withheld || !left.keys.is_empty()) {
            self.pass.repeat = Repeat::Yes;
        }
        for (key, rest) in left.keys {
            match rest {
                KeyState::Next if self.pass.repeat != Repeat::Never => {
                    self.pass.blocked_keys.remove(&key);
                    if self.resumed.len() < RESUMED_MAX {
                        self.resumed.push_back(key);
                    }
                }
                KeyState::Held => self.pass.bar(key),
                KeyState::Next | KeyState::Nothing => {}
            }
        }
    }

    fn is_over(&self) -> bool {
        self.pass.position == Position::End && self.pass.repeat != Repeat::Yes && self.resumed.is_empty()
    }
}

#[cfg(test)]
mod tests;
