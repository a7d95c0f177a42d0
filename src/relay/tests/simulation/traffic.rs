//! Models the applications that write events, and the operator. As with a PostgreSQL sequence, ids are assigned before
//! the commit, so rows can appear out of id order. Only one transaction at a time writes events of a given key.

use std::collections::HashSet;

use crate::outbox::tests::rows::{ModelDatabase, ModelRow, ModelStatus};
use crate::publisher::tests::broker;
use crate::testing::simulated::Chance;

const KEYS: [&str; 3] = ["a", "b", "c"];

/// The event types to draw from. A type that is listed several times is drawn more often.
const KINDS: [&str; 12] = [
    "fine",
    "fine",
    "fine",
    "fine",
    "fine",
    broker::SLOW,
    broker::GONE,
    broker::FULL,
    broker::UNBOUND,
    broker::UNBOUND,
    broker::MALFORMED,
    broker::KILLER,
];

/// A writer's transaction that has not ended yet.
struct Open {
    rows: Vec<ModelRow>,
    ends_at: u64,
    commits: bool,
}

pub(super) struct Writers {
    open: Vec<Open>,
    last_id: i64,
    /// The number of transactions that have yet to begin.
    pub(super) to_come: u64,
    pub(super) next_at: u64,
    /// True if the writers produce only events that the broker accepts.
    pub(super) only_fine: bool,
    pub(super) rolled_back: HashSet<i64>,
    pub(super) committed: HashSet<i64>,
}

impl Writers {
    pub(super) fn new(to_come: u64, only_fine: bool) -> Self {
        Self {
            open: Vec::new(),
            last_id: 0,
            to_come,
            next_at: 0,
            only_fine,
            rolled_back: HashSet::new(),
            committed: HashSet::new(),
        }
    }

    /// Returns the time of the next begin or commit, or `None` once all transactions have ended.
    pub(super) fn acts_at(&self) -> Option<u64> {
        let begins = (self.to_come > 0).then_some(self.next_at);
        self.open.iter().map(|it| it.ends_at).chain(begins).min()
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
    }

    fn begin(&mut self, now: u64, chance: &mut Chance) {
        let key = if chance.one_in(3) { None } else { chance.pick(&KEYS) };
        let is_taken = |key: &str| self.open.iter().flat_map(|it| &it.rows).any(|it| it.key == Some(key));
        let key = key.filter(|key| !is_taken(key));
        let mut rows = Vec::new();
        for _ in 0..chance.between(1, 5) {
            self.last_id += 1;
            let limit = if self.only_fine { 6 } else { KINDS.len() };
            let kind = chance.pick(&KINDS[..limit]).unwrap();
            rows.push(ModelRow {
                id: self.last_id,
                event_type: kind,
                exchange: (kind == broker::GONE).then_some(broker::GONE),
                key,
                bytes: usize::try_from(chance.between(1, 60)).unwrap(),
                status: ModelStatus::Waiting,
                created_at: now,
                available_at: chance.one_in(8).then(|| now + chance.between(0, 3_000_000)),
                expired_at: chance.one_in(12).then(|| now + chance.between(500_000, 6_000_000)),
                last_retried_at: None,
                fail_count: 0,
                last_error: None,
                lock: None,
                is_kept: false,
                outside: false,
            });
        }
        let longest = if chance.one_in(5) { 3_000_000 } else { 30_000 };
        let ends_at = now + chance.between(1, longest);
        self.open.push(Open { rows, ends_at, commits: !chance.one_in(6) });
    }
}

/// Lets the operator skip or retry a random event. Returns the number of duplicates that this may cause.
pub(super) fn meddle(chance: &mut Chance, rows: &mut ModelDatabase) -> u64 {
    let ids: Vec<i64> = rows.rows.iter().map(|it| it.id).collect();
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
    let places: Vec<usize> = (0..unfinished.len()).collect();
    let Some(place) = chance.pick(&places) else { return 0 };
    unfinished[place].is_kept = !unfinished[place].is_kept;
    // No relay can mark the row as PUBLISHED, so each may send the event once and then remember its confirm. All of
    // those messages but the first are duplicates.
    relays - 1
}

/// Models the operator after the faults have ended: DEAD events are retried, or skipped if they can never be sent.
pub(super) fn tidy_up(rows: &mut ModelDatabase) {
    let dead = rows.rows.iter().filter(|it| it.status == ModelStatus::Dead);
    let dead: Vec<(i64, &str)> = dead.map(|it| (it.id, it.event_type)).collect();
    for (id, event_type) in dead {
        if matches!(event_type, broker::MALFORMED | broker::KILLER) {
            rows.skip(id);
        } else {
            rows.retry(id);
        }
    }
    // An event whose message makes the broker close the connection uses up no attempts and never becomes DEAD, so the
    // operator has to skip it.
    let killers = rows.rows.iter().filter(|it| it.event_type == broker::KILLER && it.is_unfinished());
    let killers: Vec<i64> = killers.map(|it| it.id).collect();
    killers.into_iter().for_each(|id| {
        rows.skip(id);
    });
}
