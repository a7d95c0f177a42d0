//! Decides which rows the relay claims next. This file does no I/O; it only reads the clock.
//!
//! A claim looks for due events in one of three ways:
//!
//! - **In a pass.** A pass is one scan of the table in id order. Each of its claims continues after the last row of the
//!   claim before. A pass skips an ordering key while an open claim holds the key, or while an earlier event of the key
//!   cannot be sent.
//! - **By resumed keys.** When a claim is settled and one of its ordering keys has more events, the pass may already
//!   have skipped those events. The key is then *resumed*: it joins a queue, and a later claim asks for it by name.
//! - **At the newest end.** During a backlog, the relay now and then claims the due events with the highest ids, so
//!   that new events need not wait for the whole backlog.
//!
//! For example, take a table with the rows 1 to 100,000, and claims of 100 rows:
//!
//! 1. The pass claims the rows 1 to 100. Row 7 has the key `a`.
//! 2. While that claim is open, the pass claims the rows 101 to 201. It skips row 150, which also has the key `a`.
//! 3. The first claim is settled, so `a` is resumed. A claim for that key takes row 150.
//! 4. The pass continues after row 201. About once a second, a claim takes the newest rows instead, such as row
//!    100,000.
//!
//! All these claims together are the *walk*. The walk is over when a whole pass has found nothing and no key waits to
//! be resumed.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::{self, Throttle};
use crate::event::Tally;
use crate::outbox::{BLOCKED_KEYS_MAX, Batch, ClaimScope};
use crate::source::Unsettled;

use super::cursor::Cursor;
use super::key_queues::{KeyState, KeysLeft};

/// The position before the table's first row. It is not zero, because ids may be negative.
pub(super) const START: i64 = i64::MIN;

/// At most this many ordering keys are queued for a claim that asks for them by name. A key that does not fit loses
/// nothing: the next scan of the table finds its events.
const RESUMED_KEYS_MAX: usize = 5000;

/// If the search for the table's first due event takes less than this, the relay repeats the search at every poll.
const CHEAP_SEARCH: Duration = Duration::from_millis(20);

/// Limits how often a slow search for the table's first due event is repeated. For example, a search that took 1 s is
/// repeated no sooner than 10 s after it began. A search faster than [`CHEAP_SEARCH`] is not limited.
const SEARCH_THROTTLE: Throttle = Throttle::new(10, Duration::ZERO);

/// A claim that asks for ordering keys by name counts as small if it returns fewer events than this, or names fewer
/// keys. Small claims are throttled, because they cost as many round trips to the database as full ones.
const FEW_EVENTS: usize = 64;

/// Throttles small claims that ask for ordering keys by name. For example, if such a claim took 5 ms and returned fewer
/// than [`FEW_EVENTS`] events, the next one waits 100 ms. The wait ends early when [`FEW_EVENTS`] keys are queued, or
/// when the scan reaches the table's end.
const FEW_KEYS_THROTTLE: Throttle = Throttle::new(20, Duration::ZERO);

/// During a backlog, the relay now and then claims the newest events out of turn. Such claims are at least a second
/// apart, and a slow one is followed by a pause of twenty times its duration.
const NEWEST_THROTTLE: Throttle = Throttle::new(20, Duration::from_secs(1));

/// The relay makes at least this many claims for the backlog before it claims the newest events out of turn again. This
/// keeps the backlog moving even when every claim is slow.
const BACKLOG_CLAIMS_MIN: u32 = 3;

/// Chooses the rows for the relay's next claim. There are three choices: continue the scan of the table in id order,
/// take the next events of particular ordering keys, or take the newest events so that they overtake a backlog.
#[derive(Debug)]
pub(super) struct Walk {
    pass: Pass,
    pass_start: PassStart,
    /// The queue of ordering keys that still had events left when their claim was settled. A later claim asks for these
    /// keys by name, because the scan of the table may have skipped those events.
    resumed_keys: VecDeque<String>,
    next_scope: NextScope,
    /// Delays the next claim for the keys in `resumed_keys` while only a few keys are queued. See
    /// [`FEW_KEYS_THROTTLE`].
    few_keys: Throttle,
    newest: NewestClaims,
    /// Tells the thread that moves rows from sources how far the walk has come.
    pub(super) unsettled: Arc<Unsettled>,
}

/// A pass is one scan of the table in id order. It consists of a series of claims, each of which continues where the
/// previous claim stopped.
#[derive(Debug)]
struct Pass {
    /// The pass covers the rows whose id is greater than this.
    start: i64,
    began: Instant,
    position: Position,
    /// The ordering keys whose first unfinished event cannot be sent now, for example because it is DEAD. The remaining
    /// claims of this scan skip all events of these keys.
    blocked_keys: HashSet<String>,
    repeat: Repeat,
}

/// How far one scan of the table has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The scan has just begun: none of its claims has returned yet.
    Start,
    /// The scan has found no due event yet. Its next claim starts after this row id.
    Searching(i64),
    /// The scan has found due events. Its next claim starts after this row id.
    Claiming(i64),
    /// The scan has reached the table's end.
    End,
}

/// Says whether the relay scans the table once more when the current scan reaches the table's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repeat {
    /// The table is scanned again only if the current scan has found due events.
    IfItClaimed,
    /// The table must be scanned again. The current scan may have skipped rows because this relay's own claims held
    /// those rows or their ordering keys, and such a claim has been settled since.
    Yes,
    /// The table is not scanned again in this drain, because the outcomes of some rows could not be written. Those rows
    /// may still be due, so every further scan would claim and publish them again.
    Never,
}

/// Says whether the next claim asks for queued ordering keys by name (`Keys`), or continues the scan of the table
/// (`Pass`). The two take turns, so that neither starves the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextScope {
    Keys,
    Pass,
}

/// Remembers where due events were last found, so that a scan of the table can start there instead of at the first row.
///
/// Starting at the first row can be slow. While a long transaction keeps vacuum from cleaning up, the index begins with
/// many entries of finished rows, and PostgreSQL has to step over all of them.
#[derive(Debug)]
struct PassStart {
    /// A scan starts after this id when starting at the table's first row would be too slow. For example, this is 699
    /// if the previous drain found its first event in row 700. A drain that finds no event leaves the value unchanged.
    previous_drain: i64,
    /// One less than the lowest row id that the current drain's scans have found, or `None` if they have found nothing
    /// yet. A repeated scan starts after this id.
    this_drain: Option<i64>,
    search: StartSearch,
}

/// Measures how long it takes to find the first due event when a scan starts at the table's first row. If that search
/// is slow, the relay repeats it less often.
#[derive(Debug, Clone, Copy)]
enum StartSearch {
    /// The search has found no due event yet. Its claims have taken this long so far.
    Running(Duration),
    /// The search has found an event or reached the table's end. It started at `began`, and its claims together lasted
    /// `took`.
    Done { began: Instant, took: Duration },
}

/// Decides when a busy relay claims the newest events out of turn, so that they need not wait for an old backlog.
#[derive(Debug)]
struct NewestClaims {
    throttle: Throttle,
    /// The number of claims that have returned backlog events since the relay last claimed the newest events out of
    /// turn. This is `None` until the first such claim.
    backlog_claims: Option<u32>,
}

impl PassStart {
    fn at_first_row() -> Self {
        let search = StartSearch::Done { began: clock::now(), took: Duration::ZERO };
        Self { previous_drain: START, this_drain: None, search }
    }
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
            // This is the first claim that found events. Wait a second before claiming the newest events out of turn,
            // because a short backlog is gone by then and needs no such claim.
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
        Self {
            pass: Pass::after(START),
            pass_start: PassStart::at_first_row(),
            resumed_keys: VecDeque::new(),
            next_scope: NextScope::Keys,
            few_keys: FEW_KEYS_THROTTLE,
            newest: NewestClaims::new(),
            unsettled: Arc::default(),
        }
    }

    /// Restarts the scan of the table, to pick up events that have become due in rows that the scan has left behind.
    ///
    /// A scan that began at the first row and has found no due event yet is not restarted. Otherwise a relay with a
    /// short poll interval would never get past a long stretch of events whose keys are blocked.
    fn start_over(&mut self) {
        if let StartSearch::Done { began, took } = self.pass_start.search {
            let is_due = took < CHEAP_SEARCH || clock::since(began) > SEARCH_THROTTLE.pause_after(took);
            self.pass = Pass::after(if is_due { START } else { self.pass_start.previous_drain });
        }
    }

    /// Starts another scan of the table, at the lowest row that this drain has found. This picks up events that the
    /// previous scan skipped, or that were committed after it had gone by.
    fn repeat(&mut self) {
        self.pass = Pass::after(self.pass_start.this_drain.unwrap_or(self.pass.start));
    }

    /// Measures how long a scan from the table's first row needs to find a due event, by adding up the durations of its
    /// claims. `has_ended` is true if this claim found an event or reached the table's end.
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

    fn rewind(&mut self) {
        self.pass_start = PassStart::at_first_row();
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
            // A new scan has just begun, so briefly delay small claims that ask for ordering keys by name. They are
            // often needless: if this claim ended between two events of a key and is settled soon, the scan's next
            // claim takes the second event anyway.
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
        self.unsettled.subtract(tally.claimed);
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
