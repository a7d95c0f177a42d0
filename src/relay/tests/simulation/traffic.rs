//! Models the applications that write events, and the operator. As with a PostgreSQL sequence, ids are assigned before
//! the commit, so rows can appear out of id order. Only one transaction at a time writes events of a given key.

use std::collections::HashSet;
use std::iter::repeat_n;
use std::sync::LazyLock;

use crate::event::last_error::{self, MissingConfirm};
use crate::outbox::tests::rows::{ModelDatabase, ModelRow, ModelStatus};
use crate::publisher::tests::broker;
use crate::testing::simulated::Chance;

const KEYS: [&str; 3] = ["a", "b", "c"];

/// The ordering keys of a backlog. No other transaction writes these keys.
static BACKLOG_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| (0..300).map(|it| format!("k{it}")).collect());

/// The ordering keys whose first event is DEAD from the beginning of a run. No operator frees them.
pub(super) const BLOCKED_KEYS: [&str; 3] = ["blocked-1", "blocked-2", "blocked-3"];

/// The ordering key whose first event is DEAD until an operator skips it.
pub(super) const FREED_KEY: &str = "freed";

/// A transaction that lasts longer than this counts as long. A relay allows one second, but its clock may be fast.
const SHORT_TRANSACTION_MAX: u64 = 850_000;

/// The queues that accept every message unless they are silent. A queue that is listed several times is drawn more
/// often.
pub(super) const QUEUES: [&str; 6] = ["queue-1", "queue-1", "queue-1", "queue-2", "queue-2", "queue-3"];

/// The event types that the broker may reject.
const GUILTY: [&str; 6] =
    [broker::GONE, broker::FULL, broker::UNBOUND, broker::UNBOUND, broker::MALFORMED, broker::KILLER];

/// The way in which the events of a simulated run name their queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Routing {
    /// Each queue has an event type of its own.
    ByType,
    /// Each event has a routing key of its own, such as `queue-1.17`.
    KeyForEachEvent,
    /// The events have one type, and their routing key is the queue's name, as with a queue for each tenant.
    KeyForEachQueue,
}

/// A writer's transaction that has not ended yet.
struct Open {
    rows: Vec<ModelRow>,
    ends_at: u64,
    commits: bool,
}

/// Many events that are written at once.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    pub(super) events: u64,
    /// The number of ordering keys, which is at most 300.
    pub(super) keys: usize,
}

/// A writer that commits a few rows at a fixed rate, until all faults end.
pub(super) struct Stream {
    key: Option<&'static str>,
    rows: u64,
    every: u64,
    next_at: u64,
}

impl Stream {
    pub(super) fn of_blocked_rows(every: u64) -> Self {
        Self { key: Some(BLOCKED_KEYS[0]), rows: 1, every, next_at: 0 }
    }

    pub(super) fn of_events(rows: u64, every: u64) -> Self {
        Self { key: None, rows, every, next_at: 0 }
    }
}

pub(super) struct Writers {
    pub(super) stream: Option<Stream>,
    open: Vec<Open>,
    last_id: i64,
    /// The number of transactions that have yet to begin.
    pub(super) to_come: u64,
    pub(super) next_at: u64,
    /// True if the writers produce only events that the broker accepts.
    pub(super) only_fine: bool,
    routing: Routing,
    pub(super) rolled_back: HashSet<i64>,
    pub(super) committed: HashSet<i64>,
}

impl Writers {
    pub(super) fn new(to_come: u64, only_fine: bool, routing: Routing) -> Self {
        Self {
            stream: None,
            open: Vec::new(),
            last_id: 0,
            to_come,
            next_at: 0,
            only_fine,
            routing,
            rolled_back: HashSet::new(),
            committed: HashSet::new(),
        }
    }

    /// Returns the time of the next begin or commit, or `None` once all transactions have ended.
    pub(super) fn acts_at(&self) -> Option<u64> {
        let begins = (self.to_come > 0).then_some(self.next_at);
        let streams = self.stream.as_ref().map(|it| it.next_at);
        self.open.iter().map(|it| it.ends_at).chain(begins).chain(streams).min()
    }

    pub(super) fn act(&mut self, now: u64, chance: &mut Chance, rows: &mut ModelDatabase) {
        let (over, open) =
            std::mem::take(&mut self.open).into_iter().partition::<Vec<_>, _>(|it| it.ends_at <= now);
        self.open = open;
        for mut ended in over {
            let ids = ended.rows.iter().map(|it| it.id);
            if ended.commits {
                self.committed.extend(ids);
                ended.rows.drain(..).for_each(|row| rows.insert(row));
            } else {
                self.rolled_back.extend(ids);
            }
        }
        if self.to_come > 0 && self.next_at <= now {
            self.to_come -= 1;
            self.next_at = now + chance.between(1, 400_000);
            self.begin(now, chance);
        }
        if let Some(stream) = self.stream.take_if(|it| it.next_at <= now) {
            let row = |_| ModelRow { key: stream.key, ..self.row(QUEUES[0], now, chance) };
            let rows = (0..stream.rows).map(row).collect();
            self.open.push(Open { rows, ends_at: now, commits: true });
            self.stream = Some(Stream { next_at: now + stream.every, ..stream });
        }
    }

    fn begin(&mut self, now: u64, chance: &mut Chance) {
        let key = if chance.one_in(3) { None } else { chance.pick(&KEYS) };
        let is_taken = |key: &str| self.open.iter().flat_map(|it| &it.rows).any(|it| it.key == Some(key));
        let key = key.filter(|key| !is_taken(key));
        let mut rows = Vec::new();
        for _ in 0..chance.between(1, 5) {
            let queues = if self.only_fine || chance.one_in(2) { &QUEUES } else { &GUILTY };
            let queue = chance.pick(queues).unwrap();
            rows.push(ModelRow {
                key,
                available_at: chance.one_in(8).then(|| now + chance.between(0, 3_000_000)),
                expired_at: chance.one_in(12).then(|| now + chance.between(500_000, 6_000_000)),
                ..self.row(queue, now, chance)
            });
        }
        let longest = chance.pick(&[30_000, 30_000, 30_000, SHORT_TRANSACTION_MAX, 3_000_000]).unwrap();
        let ends_at = now + chance.between(1, longest);
        rows.iter_mut().for_each(|row| row.waits_for_sweep = ends_at > now + SHORT_TRANSACTION_MAX);
        self.open.push(Open { rows, ends_at, commits: !chance.one_in(6) });
    }

    /// Writes a backlog in one short transaction. The events of a key alternate with those of the other keys, or follow
    /// each other. If `were_probes` is true, an earlier relay has sent every event without a confirm, as during a long
    /// incident.
    pub(super) fn write_backlog(
        &mut self,
        backlog: Backlog,
        were_probes: bool,
        now: u64,
        chance: &mut Chance,
    ) {
        let (count, keys) = (backlog.events, backlog.keys);
        let in_a_row =
            if chance.one_in(3) { usize::try_from(count).unwrap().div_ceil(keys.max(1)) } else { 1 };
        let attempts = if were_probes { chance.pick(&[1, 5]) } else { None };
        let last_error =
            attempts.map(|attempts| last_error::unconfirmed(attempts, &MissingConfirm::Overdue.text()));
        let mut keys = BACKLOG_KEYS[..keys].iter().flat_map(|key| repeat_n(key, in_a_row)).cycle();
        let mut rows = Vec::new();
        for _ in 0..count {
            let queue = chance.pick(&QUEUES).unwrap();
            let key = keys.next().map(String::as_str);
            rows.push(ModelRow { key, last_error: last_error.clone(), ..self.row(queue, now, chance) });
        }
        self.open.push(Open { rows, ends_at: now, commits: true });
    }

    /// Writes `count` rows that wait behind DEAD events, before the run begins. One of them has the key [`FREED_KEY`].
    pub(super) fn write_blocked(&mut self, count: u64, chance: &mut Chance) {
        let (mut rows, freed) = (Vec::new(), chance.below(count));
        for key in BLOCKED_KEYS.into_iter().chain([FREED_KEY]) {
            let row = self.row(QUEUES[0], 0, chance);
            rows.push(ModelRow { key: Some(key), status: ModelStatus::Dead, outside: true, ..row });
        }
        for index in 0..count {
            let key = if index == freed { Some(FREED_KEY) } else { chance.pick(&BLOCKED_KEYS) };
            rows.push(ModelRow { key, ..self.row(QUEUES[0], 0, chance) });
        }
        self.open.push(Open { rows, ends_at: 0, commits: true });
    }

    /// Writes `count` events for `queue` in one short transaction, after `adjust` has changed each row.
    pub(super) fn write(
        &mut self,
        count: u64,
        queue: &'static str,
        now: u64,
        chance: &mut Chance,
        adjust: impl Fn(&mut ModelRow),
    ) {
        let mut rows = Vec::from_iter((0..count).map(|_| self.row(queue, now, chance)));
        rows.iter_mut().for_each(adjust);
        self.open.push(Open { rows, ends_at: now, commits: true });
    }

    /// Returns the next row, with an event for `queue` that is due at once.
    fn row(&mut self, queue: &'static str, now: u64, chance: &mut Chance) -> ModelRow {
        self.last_id += 1;
        let (event_type, routing_key) = match self.routing {
            Routing::KeyForEachEvent => (queue, Some(format!("{queue}.{}", self.last_id))),
            Routing::KeyForEachQueue if QUEUES.contains(&queue) => ("paid", Some(queue.into())),
            Routing::ByType | Routing::KeyForEachQueue => (queue, None),
        };
        ModelRow {
            id: self.last_id,
            event_type,
            exchange: if queue == broker::GONE {
                Some(broker::GONE)
            } else {
                routing_key.as_ref().map(|_| "shop")
            },
            routing_key,
            key: None,
            bytes: usize::try_from(chance.between(1, 60)).unwrap(),
            status: ModelStatus::Waiting,
            created_at: now,
            available_at: None,
            expired_at: None,
            last_retried_at: None,
            fail_count: 0,
            last_error: None,
            lock: None,
            is_kept: false,
            outside: false,
            waits_for_sweep: false,
        }
    }
}

pub(super) fn stays_blocked(row: &ModelRow) -> bool {
    row.key.is_some_and(|key| BLOCKED_KEYS.contains(&key))
}

/// Lets the operator skip or retry a random event. Returns the number of duplicates that this may cause.
pub(super) fn meddle(chance: &mut Chance, rows: &mut ModelDatabase) -> u64 {
    let ids: Vec<i64> = rows.rows.iter().filter(|it| !stays_blocked(it)).map(|it| it.id).collect();
    let Some(id) = chance.pick(&ids) else { return 0 };
    if chance.one_in(3) {
        rows.skip(id);
        return 0;
    }
    // Retrying an event that was already sent causes one duplicate.
    u64::from(rows.retry(id))
}

/// Picks a random unfinished row, and turns on or off a simulated trigger that discards updates of that row. Returns
/// the number of duplicates that this may cause.
pub(super) fn keep(chance: &mut Chance, rows: &mut ModelDatabase, relays: u64) -> u64 {
    let unfinished = rows.rows.iter_mut().filter(|it| it.is_unfinished());
    let mut unfinished: Vec<_> = unfinished.collect();
    let indexes: Vec<usize> = (0..unfinished.len()).collect();
    let Some(index) = chance.pick(&indexes) else { return 0 };
    unfinished[index].is_kept = !unfinished[index].is_kept;
    // No relay can mark the row as PUBLISHED, so each may send the event once and then remember its confirm. All of
    // those messages but the first are duplicates. Once the trigger is off, a relay may still be stopped before its
    // next poll writes the confirm.
    relays - 1 + u64::from(!unfinished[index].is_kept)
}

/// Models the operator after the faults have ended: DEAD events are retried, or skipped if they can never be sent. The
/// rows of the blocked keys are skipped too, because sending them would only make the run longer.
pub(super) fn tidy_up(rows: &mut ModelDatabase) {
    for row in rows.rows.iter_mut().filter(|it| stays_blocked(it) && it.lock.is_none()) {
        (row.status, row.outside) = (ModelStatus::Skipped, true);
    }
    let dead = rows.rows.iter().filter(|it| it.status == ModelStatus::Dead);
    let dead: Vec<(i64, &str)> = dead.map(|it| (it.id, it.event_type)).collect();
    for (id, event_type) in dead {
        if matches!(event_type, broker::MALFORMED | broker::KILLER) {
            rows.skip(id);
        } else {
            rows.retry(id);
        }
    }
    skip_killers(rows, 0);
}

/// Models an operator who skips all but the first `kept` events whose messages make the broker close the connection.
/// Such an event uses up no attempts, and never becomes DEAD.
pub(super) fn skip_killers(rows: &mut ModelDatabase, kept: usize) {
    let killers = rows.rows.iter().filter(|it| it.event_type == broker::KILLER && it.is_unfinished());
    let killers: Vec<i64> = killers.skip(kept).map(|it| it.id).collect();
    for row in rows.rows.iter_mut().filter(|it| killers.contains(&it.id)) {
        row.is_kept = false;
    }
    killers.into_iter().for_each(|id| {
        rows.skip(id);
    });
}
