//! Simulates up to three relays that claim from one in-memory table. Each of 4,000 random seeds runs their steps in a
//! different order. The test checks that every relay finishes, and that no event that could be sent is left behind.

use super::*;
use crate::outbox::Chain;
use crate::testing::simulated::Chance;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WalkedStatus {
    Waiting,
    /// The event is DEAD, or backs off for longer than the simulation runs.
    Held,
    Done,
}

#[derive(Debug)]
struct WalkedRow {
    id: i64,
    key: Option<&'static str>,
    status: WalkedStatus,
    /// The number of the claim that has locked the row.
    lock: Option<u64>,
}

/// An open claim of a simulated relay.
#[derive(Debug)]
struct WalkedClaim {
    number: u64,
    keyless: Vec<i64>,
    chains: Vec<WalkedChain>,
    withheld: Vec<String>,
    settled: Vec<(i64, WalkedStatus)>,
}

/// The events of one key in an open claim, in the order in which they must be sent.
#[derive(Debug)]
struct WalkedChain {
    key: &'static str,
    ids: VecDeque<i64>,
    more: bool,
    stopped: bool,
}

/// A simulated relay. It consists of the real `Walk`, which chooses the rows to claim, and a model of the open claims.
struct Walker {
    walk: Walk,
    claims: Vec<WalkedClaim>,
    over: bool,
    batch: usize,
}

struct WalkSimulation {
    chance: Chance,
    rows: Vec<WalkedRow>,
    relays: Vec<Walker>,
    claims_taken: u64,
    sent: Vec<i64>,
    /// The number of rows that the table had when the drains began. The relays may miss rows that were inserted later.
    rows_at_start: usize,
}

const KEYS: [Option<&str>; 5] = [None, Some("a"), Some("b"), Some("c"), None];

impl WalkSimulation {
    fn new(seed: u64) -> Self {
        let mut simulation = Self {
            chance: Chance::new(seed),
            rows: vec![],
            relays: vec![],
            claims_taken: 0,
            sent: vec![],
            rows_at_start: 0,
        };
        for _ in 0..4 + simulation.below(30) {
            simulation.insert();
        }
        for _ in 0..1 + simulation.below(3) {
            let batch = 1 + simulation.below(8);
            let mut walk = Walk::new();
            walk.begin();
            simulation.relays.push(Walker { walk, claims: vec![], over: false, batch });
        }
        simulation.rows_at_start = simulation.rows.len();
        simulation
    }

    fn below(&mut self, sides: usize) -> usize {
        self.chance.below(sides as u64) as usize
    }

    fn insert(&mut self) {
        let id = self.rows.len() as i64 + 1;
        let key = KEYS[self.below(KEYS.len())];
        let status = if self.below(40) == 0 { WalkedStatus::Held } else { WalkedStatus::Waiting };
        self.rows.push(WalkedRow { id, key, status, lock: None });
    }

    fn row(&mut self, id: i64) -> &mut WalkedRow {
        &mut self.rows[id as usize - 1]
    }

    /// Runs every relay's drain to its end. Returns false if a drain has not ended after 20,000 steps.
    fn run(&mut self) -> bool {
        let mut to_come = self.below(12);
        for _ in 0..20_000 {
            let open: Vec<usize> = (0..self.relays.len()).filter(|it| !self.relays[*it].over).collect();
            if open.is_empty() {
                return true;
            }
            if to_come > 0 && self.below(6) == 0 {
                to_come -= 1;
                self.insert();
            }
            let relay = open[self.below(open.len())];
            if self.below(3) == 0 {
                self.claim(relay);
            } else {
                self.receive_outcome(relay);
            }
        }
        false
    }

    fn claim(&mut self, number: usize) {
        let relay = &mut self.relays[number];
        if relay.claims.len() >= 3 {
            return;
        }
        let rows_max = relay.batch;
        let busy_keys =
            || relay.claims.iter().flat_map(|it| &it.chains).map(|it| it.key.to_owned()).collect();
        let Some(scope) = relay.walk.next(rows_max, &busy_keys) else {
            relay.over = relay.claims.is_empty() && relay.walk.is_over();
            return;
        };
        let mut batch = Batch::default();
        let locked = match &scope {
            ClaimScope::Span { after, rows, .. } => {
                let span = self.span(number, *after, *rows);
                let locked = self.lock_span(&span, rows_max);
                batch = batch_of_span(&span, *rows, &locked, rows_max);
                locked
            }
            ClaimScope::Range { after, last } => {
                let free = self.free().map(|it| it.id).filter(|id| (after + 1..=*last).contains(id));
                let locked: Vec<i64> = free.take(rows_max).collect();
                batch = batch_of_span(&locked, 0, &locked, rows_max);
                end_range(&mut batch, &scope, rows_max);
                locked
            }
            ClaimScope::Keys(keys) => self.lock_keys(rows_max, keys),
            other => panic!("the first drain of a relay asks for {other:?} only when time passes"),
        };
        let claim = self.sendable_claim(&locked, &mut batch.blocked_keys);
        batch.events.clear();
        if let Some(claim) = &claim {
            locked.iter().for_each(|id| self.row(*id).lock = Some(claim.number));
            batch.events.extend(locked.iter().map(|id| event(*id)));
            let keys = claim.chains.iter().map(|chain| chain.key.into());
            batch.chains.extend(keys.map(|key| Chain { key, ids: Vec::new(), more: false }));
        }
        let relay = &mut self.relays[number];
        let took = if self.claims_taken % 4 == 0 { SECOND } else { Duration::ZERO };
        relay.walk.claimed(&scope, &batch, took);
        relay.claims.extend(claim);
    }

    fn free(&self) -> impl Iterator<Item = &WalkedRow> {
        self.rows.iter().filter(|it| it.status == WalkedStatus::Waiting && it.lock.is_none())
    }

    /// Returns the ids of the next unfinished rows, except those in the relay's own open claims.
    fn span(&self, relay: usize, after: i64, rows: usize) -> Vec<i64> {
        let is_own = |row: &WalkedRow| self.relays[relay].claims.iter().any(|it| row.lock == Some(it.number));
        let unfinished = self.rows.iter().filter(|it| it.status != WalkedStatus::Done && !is_own(it));
        unfinished.map(|it| it.id).filter(|id| *id > after).take(rows).collect()
    }

    /// Locks the rows of the span that have no key, or whose key's first unfinished row is in the span and is due.
    fn lock_span(&self, span: &[i64], rows_max: usize) -> Vec<i64> {
        let has_due_head = |key| {
            let head = self.rows.iter().find(|it| it.key == Some(key) && it.status != WalkedStatus::Done);
            head.is_some_and(|head| head.status == WalkedStatus::Waiting && span.contains(&head.id))
        };
        let wanted = self.free().filter(|it| span.contains(&it.id) && it.key.is_none_or(has_due_head));
        wanted.take(rows_max).map(|it| it.id).collect()
    }

    fn lock_keys(&self, batch: usize, asked: &[String]) -> Vec<i64> {
        let each = (batch / asked.len()).max(1);
        let mut locked = Vec::new();
        for key in asked {
            let rows = self.free().filter(|it| it.key == Some(key.as_str()));
            locked.extend(rows.take(each).map(|it| it.id));
        }
        locked
    }

    /// Builds a claim from the locked rows, keeping the order per key. For example, if a key has the unfinished rows 1,
    /// 2, 3 and 4, and the rows 1, 2 and 4 are locked, the claim may send only 1 and 2.
    fn sendable_claim(&mut self, locked: &[i64], blocked_keys: &mut Vec<String>) -> Option<WalkedClaim> {
        let is_mine = |row: &&WalkedRow| locked.contains(&row.id);
        let mut chains = Vec::new();
        for key in KEYS.into_iter().flatten() {
            if !self.rows.iter().filter(is_mine).any(|it| it.key == Some(key)) {
                continue;
            }
            let unfinished =
                || self.rows.iter().filter(|it| it.key == Some(key) && it.status != WalkedStatus::Done);
            let ids: VecDeque<i64> = unfinished().take_while(is_mine).map(|it| it.id).collect();
            if ids.is_empty() {
                blocked_keys.push(key.into());
            } else {
                let more = unfinished().count() > ids.len();
                chains.push(WalkedChain { key, ids, more, stopped: false });
            }
        }
        let keyless = self.rows.iter().filter(is_mine).filter(|it| it.key.is_none());
        let keyless: Vec<i64> = keyless.map(|it| it.id).collect();
        let ours = keyless.len() + chains.iter().map(|it| it.ids.len()).sum::<usize>();
        self.claims_taken += 1;
        let (number, withheld) = (self.claims_taken, blocked_keys.clone());
        (ours > 0).then_some(WalkedClaim { number, keyless, chains, withheld, settled: vec![] })
    }

    /// Picks one of the relay's open claims at random, and lets its next event be published or fail. If the claim has
    /// no event left, settles the claim instead.
    fn receive_outcome(&mut self, number: usize) {
        if self.relays[number].claims.is_empty() {
            return;
        }
        let which = self.below(self.relays[number].claims.len());
        let (is_published, ends_early) = (self.below(25) > 0, self.below(40) == 0);
        let claim = &mut self.relays[number].claims[which];
        let status = if is_published { WalkedStatus::Done } else { WalkedStatus::Held };
        if ends_early {
            // Model a claim that is settled early: it keeps only the next event of each key, and leaves the key's
            // later events to another claim.
            for chain in &mut claim.chains {
                chain.more |= chain.ids.len() > 1;
                chain.ids.truncate(1);
            }
        }
        let id = if let Some(id) = claim.keyless.pop() {
            id
        } else if let Some(chain) = claim.chains.iter_mut().find(|it| !it.ids.is_empty()) {
            let id = chain.ids.pop_front().unwrap();
            if !is_published {
                chain.stopped = true;
                chain.ids.clear();
            }
            id
        } else {
            return self.settle(number, which);
        };
        claim.settled.push((id, status));
        if is_published {
            assert!(!self.sent.contains(&id), "{id} was sent twice");
            self.sent.push(id);
        }
    }

    fn settle(&mut self, number: usize, which: usize) {
        let claim = self.relays[number].claims.swap_remove(which);
        for (id, status) in claim.settled {
            self.row(id).status = status;
        }
        self.rows.iter_mut().filter(|it| it.lock == Some(claim.number)).for_each(|it| it.lock = None);
        let key_state = |chain: WalkedChain| match (chain.stopped, chain.more) {
            (true, _) => (chain.key.into(), KeyState::Blocked),
            (false, true) => (chain.key.into(), KeyState::HasMore),
            (false, false) => (chain.key.into(), KeyState::Finished),
        };
        let key_states = claim.chains.into_iter().map(key_state).collect();
        self.relays[number]
            .walk
            .settled(KeysLeft { keys: key_states, withheld: claim.withheld }, &Tally::default());
    }

    /// Returns the rows that the relays wrongly left unsent. Two kinds of row do not count: a row behind a DEAD or
    /// backing-off event of its key, and a row that was inserted during the drains.
    fn left_behind(&self) -> Vec<i64> {
        let mut held = HashSet::new();
        let mut left = Vec::new();
        for row in &self.rows[..self.rows_at_start] {
            match (row.status, row.key) {
                (WalkedStatus::Waiting, key) if !key.is_some_and(|key| held.contains(key)) => {
                    left.push(row.id)
                }
                (WalkedStatus::Held, Some(key)) => {
                    held.insert(key);
                }
                _ => {}
            }
        }
        left
    }

    /// Returns whether the events of each key were sent in id order.
    fn is_in_order(&self) -> bool {
        KEYS.iter().flatten().all(|key| {
            let ids = self.sent.iter().filter(|id| self.rows[**id as usize - 1].key == Some(*key));
            ids.is_sorted()
        })
    }
}

#[test]
fn competing_relays_finish_their_drains_and_send_every_sendable_event_in_key_order() {
    set_clock(Some(Instant::now()));
    let mut sent = 0;
    for seed in 0..4000 {
        let mut simulation = WalkSimulation::new(seed);
        assert!(simulation.run(), "seed {seed}: a drain never ends");
        let left = simulation.left_behind();
        assert!(left.is_empty(), "seed {seed}: {left:?} are left behind");
        assert!(simulation.is_in_order(), "seed {seed}: {:?}", simulation.sent);
        sent += simulation.sent.len();
    }
    assert!(sent > 40_000, "{sent}");
}
