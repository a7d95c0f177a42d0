//! Which events of a key a claim takes while other sessions lock, change or commit rows. These tests call the library,
//! so nothing is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use outboxd::Settings;
use outboxd::config::{Builder, OnDead};
use outboxd::testing::claims::{self, Claim, Claimer, Scope};
use postgres::Client;

use super::{insert_chain, insert_keys, set};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

const FROM_THE_START: Scope = Scope::After(0);

/// Returns a `Claimer` for the database at `url`, with `change` applied to its settings.
fn claimer(url: &str, change: impl FnOnce(Builder) -> Builder) -> Claimer {
    Claimer::with(&change(Settings::builder(url, "amqp://localhost")).build().unwrap())
}

/// Locks rows as another relay's claim does, until the transaction ends.
fn lock(client: &mut Client, ids: &[i64]) {
    client.batch_execute("begin").unwrap();
    let sql = "select from event_outbox where id = any($1) order by id for no key update";
    assert_eq!(client.query(sql, &[&ids]).unwrap().len(), ids.len());
}

/// Pauses a claim after it has locked the second event of a key, and before it checks the order. Another session has
/// locked the first event.
///
/// A row-level security policy calls a function for each row that the claim reads. At the table's last row, the
/// function waits while the gate is closed. It does not stop a transaction without an id, which has locked no row yet.
struct Gate {
    world: World,
    url: String,
    /// The ids of the event that `other` has locked, and of the next event of its key.
    ids: [i64; 2],
    other: Client,
}

impl Gate {
    fn new() -> Gate {
        let mut world = World::new();
        let mut other = world.database.connect();
        let [first, second] = insert_chain(&mut world.client, "t", Some("k"), 2)[..] else { unreachable!() };
        let last = world.insert("t", "{}");
        let role = world.create_role("all");
        let sql = format!(
            "create table gate (closed boolean);
            insert into gate values (true);
            create function passes(row_id bigint) returns boolean language plpgsql volatile security definer as $$
            begin
                while row_id = {last} and txid_current_if_assigned() is not null and (select closed from gate) loop
                    perform pg_sleep(0.005);
                end loop;
                return true;
            end $$;
            alter table event_outbox enable row level security;
            create policy gate on event_outbox to {} using (passes(id));",
            role.name
        );
        world.sql(&sql);
        lock(&mut other, &[first]);
        Gate { world, url: role.url, ids: [first, second], other }
    }

    /// Starts a claim, runs `meanwhile` while the claim is paused, and returns the claim's result.
    fn claim(&mut self, meanwhile: impl FnOnce(&mut Client, [i64; 2])) -> Claim {
        let mut claimer = claimer(&self.url, |builder| builder);
        thread::scope(|scope| {
            let claim = scope.spawn(|| claims::claim(&mut claimer, &FROM_THE_START).unwrap());
            let stands = "select count(*) from pg_stat_activity where datname = current_database() \
                 and wait_event = 'PgSleep'";
            let client = &mut self.world.client;
            wait_until("the claim stands at the gate", DEADLINE, || {
                (client.query_one(stands, &[]).unwrap().get::<_, i64>(0) == 1).then_some(())
            });
            // The claim has already locked the second event.
            let free = "select from event_outbox where id = $1 for no key update skip locked";
            assert!(client.query(free, &[&self.ids[1]]).unwrap().is_empty());
            meanwhile(&mut self.other, self.ids);
            client.batch_execute("update gate set closed = false").unwrap();
            claim.join().unwrap()
        })
    }
}

#[test]
fn a_claim_takes_an_event_whose_predecessor_is_published_during_the_claim() {
    let mut gate = Gate::new();
    let claim = gate.claim(|other, [first, _]| {
        set(other, &[first], "status = 'PUBLISHED'");
        other.batch_execute("commit").unwrap();
    });
    let [_, second] = gate.ids;
    assert_eq!(claim.ids[0], second, "{claim:?}");
}

#[test]
fn a_claim_omits_an_event_whose_predecessor_fails_during_the_claim() {
    for change in [
        "status = 'FAILED', available_at = clock_timestamp() + interval '1 hour'",
        "status = 'FAILED', available_at = null, last_retried_at = clock_timestamp()",
        "status = 'DEAD'",
        "last_error = 'sent, no confirm'",
    ] {
        let mut gate = Gate::new();
        let claim = gate.claim(|other, [first, _]| {
            set(other, &[first], change);
            other.batch_execute("commit").unwrap();
        });
        let [_, second] = gate.ids;
        assert!(!claim.ids.contains(&second), "{change}: {claim:?}");
        assert_eq!(claim.blocked_keys, ["k"], "{change}");
    }
}

#[test]
fn a_claim_omits_an_event_if_the_claim_on_its_predecessor_is_rolled_back_meanwhile() {
    let mut gate = Gate::new();
    let claim = gate.claim(|other, _| other.batch_execute("rollback").unwrap());
    let [first, second] = gate.ids;
    assert!(!claim.ids.contains(&second), "{claim:?}");
    drop(claim);
    // PostgreSQL unlocks the rows of a dropped claim only once it notices the closed session.
    let mut claimer = claimer(&gate.world.database.url, |builder| builder);
    let both = wait_until("the rows are free", DEADLINE, || {
        let claim = claims::claim(&mut claimer, &FROM_THE_START).unwrap();
        (claim.ids.len() == 3).then_some(claim.ids)
    });
    assert_eq!(both[..2], [first, second]);
}

/// In the snapshot of the locking statement, the second event has no unfinished predecessor.
#[test]
fn a_claim_omits_an_event_whose_predecessor_becomes_unfinished_during_the_claim() {
    let mut gate = Gate::new();
    let [first, second] = gate.ids;
    gate.other.batch_execute("rollback").unwrap();
    for (before, comes_up) in [
        ("status = 'SKIPPED'", "status = 'WAITING'"),
        ("status = 'PUBLISHED'", "status = 'FAILED', available_at = clock_timestamp() + interval '1 hour'"),
        ("ordering_key = 'other', status = 'EXPIRED'", "ordering_key = 'k', status = 'WAITING'"),
    ] {
        gate.world.sql("update gate set closed = true");
        set(&mut gate.other, &[first], before);
        let claim = gate.claim(|other, [first, _]| set(other, &[first], comes_up));
        assert!(!claim.ids.contains(&second), "{comes_up}: {claim:?}");
        drop(claim);
        let free = "select from event_outbox where status = 'WAITING' for no key update nowait";
        wait_until("its rows are free", DEADLINE, || gate.world.client.query(free, &[]).ok());
    }
}

/// A generator of numbers that are the same in every run.
struct Dice(u64);

impl Dice {
    fn below(&mut self, sides: u64) -> usize {
        // The constants are from Numerical Recipes. The low bits are the least random, so they are dropped.
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        ((self.0 >> 33) % sides) as usize
    }
}

/// Each state of a row: its column values, whether a claim may take it, and whether it holds back later events of its
/// key.
const STATES: [(&str, bool, bool); 13] = [
    ("status = 'WAITING'", true, true),
    ("status = 'FAILED', fail_count = 1", true, true),
    ("status = 'FAILED', fail_count = 1, available_at = clock_timestamp() - interval '1 s'", true, true),
    ("status = 'WAITING', available_at = clock_timestamp() + interval '1 hour'", false, true),
    ("status = 'FAILED', available_at = clock_timestamp() + interval '1 hour'", false, true),
    ("created_at = clock_timestamp()", false, true),
    // A claim takes these rows to mark them EXPIRED or DEAD, even if they are not due.
    ("expired_at = clock_timestamp()", true, true),
    ("expired_at = clock_timestamp(), available_at = 'infinity', created_at = clock_timestamp()", true, true),
    ("status = 'FAILED', fail_count = 3, available_at = 'infinity'", true, true),
    ("status = 'DEAD', fail_count = 3", false, true),
    ("status = 'PUBLISHED'", false, false),
    ("status = 'SKIPPED'", false, false),
    ("status = 'EXPIRED'", false, false),
];

const DEAD: usize = 9;

/// Compares claims on random tables with a simple model. Of each key, a claim takes the unfinished events up to the
/// first one that is locked or not due. Of the events without a key, it takes all that are unlocked and due.
#[test]
fn a_claim_takes_the_events_of_each_key_up_to_the_first_that_is_locked_or_not_due() {
    let mut dice = Dice(4);
    let mut world = World::new();
    let mut other = world.database.connect();
    let mut taken = 0;
    for round in 0..60 {
        let on_dead = if dice.below(3) == 0 { OnDead::Skip } else { OnDead::Block };
        // Most rows are claimable. Otherwise few keys would yield more than one event.
        let states: Vec<usize> =
            (0..24).map(|_| if dice.below(4) > 0 { dice.below(3) } else { dice.below(13) }).collect();
        let keys: Vec<Option<&str>> =
            states.iter().map(|_| [None, Some("a"), Some("b"), Some("")][dice.below(4)]).collect();
        world.sql("delete from event_outbox");
        let rows = insert_keys(&mut world.client, "t", &keys);
        // An empty key counts as none.
        let keys = Vec::from_iter(keys.iter().map(|key| key.filter(|key| !key.is_empty())));
        let locked: Vec<i64> = rows.iter().copied().filter(|_| dice.below(12) == 0).collect();
        for (id, state) in rows.iter().zip(&states) {
            set(&mut world.client, &[*id], STATES[*state].0);
        }
        lock(&mut other, &locked);

        let mut expected = Vec::new();
        let mut over: BTreeMap<&str, bool> = BTreeMap::new();
        for ((id, state), key) in rows.iter().zip(&states).zip(&keys) {
            let (_, due, holds) = STATES[*state];
            let holds = holds && !(*state == DEAD && on_dead == OnDead::Skip);
            let free = due && !locked.contains(id);
            let over = key.is_some_and(|key| {
                let over = over.entry(key).or_default();
                *over |= holds && !free;
                *over
            });
            if free && !over {
                expected.push(*id);
            }
        }
        let mut claimer = claimer(&world.database.url, |builder| builder.on_dead(on_dead));
        let claim = claims::claim(&mut claimer, &FROM_THE_START).unwrap();
        let story = || format!("round {round}: {rows:?} {states:?} {keys:?} locked {locked:?} {on_dead:?}");
        assert_eq!(claim.ids, expected, "{}", story());
        for chain in &claim.chains {
            let mine = rows.iter().zip(&keys).filter(|(id, _)| expected.contains(id));
            let mine: Vec<i64> =
                mine.filter(|(_, key)| **key == Some(&chain.key)).map(|(id, _)| *id).collect();
            assert_eq!(chain.ids, mine, "{}", story());
            let last = mine.last().copied().unwrap_or(i64::MAX);
            let mut behind = rows.iter().zip(&states).zip(&keys).filter(|((id, _), _)| **id > last);
            let more = behind.any(|((_, state), key)| {
                let passed = *state == DEAD && on_dead == OnDead::Skip;
                *key == Some(chain.key.as_str()) && STATES[*state].2 && !passed
            });
            assert_eq!(chain.more, more, "{}: whether {:?} goes on", story(), chain.key);
        }
        taken += expected.len();
        drop(claim);
        other.batch_execute("rollback").unwrap();
    }
    assert!(taken > 250, "{taken}");
}

/// Even with tiny batches, no claim gets an event without all earlier events of its key. This holds for claims by id
/// range and for claims by key.
#[test]
fn concurrent_claims_never_take_events_of_the_same_key() {
    let mut dice = Dice(7);
    let mut world = World::new();
    let keys: Vec<String> = (0..200).map(|_| format!("k{}", dice.below(7))).collect();
    let keys: Vec<Option<&str>> = keys.iter().map(|it| Some(it.as_str())).collect();
    let rows = insert_keys(&mut world.client, "t", &keys);
    let mut claimers: Vec<Claimer> = (3..6)
        .map(|rows_max| claimer(&world.database.url, |builder| builder.set("batch_rows", rows_max)))
        .collect();
    let key_of: BTreeMap<i64, &str> = rows.iter().copied().zip(keys.iter().flatten().copied()).collect();
    let mut next: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
    for (id, key) in key_of.iter().rev() {
        next.entry(key).or_default().push(*id);
    }
    let (mut open, mut held) = (BTreeSet::new(), Vec::new());
    let mut after = 0;
    for turn in 0..300 {
        let scope = match dice.below(3) {
            0 => Scope::Keys(vec![format!("k{}", dice.below(7)), format!("k{}", dice.below(7))]),
            1 => Scope::After(after),
            _ => FROM_THE_START,
        };
        let claim = claims::claim(&mut claimers[dice.below(3)], &scope).unwrap();
        after = claim.more_after.unwrap_or(0);
        let mut ahead: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
        for &id in &claim.ids {
            ahead.entry(key_of[&id]).or_default().push(id);
        }
        // Nothing was settled, so only the claim that holds a key's first event may hold any event of that key.
        for (key, ids) in ahead {
            let mine: Vec<i64> = next[key].iter().rev().take(ids.len()).copied().collect();
            assert_eq!(ids, mine, "turn {turn}, {scope:?}: {key}");
            assert!(open.insert(key), "turn {turn}, {scope:?}: {key} is in two claims");
        }
        held.push(claim);
        if open.len() == 7 {
            return;
        }
    }
    panic!("after 300 turns only {} of 7 keys were taken", open.len());
}

/// A lock is a write to the row's page, and would keep an operator's `skip` waiting.
#[test]
fn a_claim_locks_no_event_of_a_key_that_is_held_back() {
    let mut world = World::new();
    let backs_off = "status = 'FAILED', fail_count = 1, available_at = now() + interval '1 hour'";
    for (key, change) in [("later", backs_off), ("dead", "status = 'DEAD'")] {
        let rows = insert_chain(&mut world.client, "t", Some(key), 3);
        set(&mut world.client, &rows[..1], change);
    }
    let free = insert_chain(&mut world.client, "t", Some("free"), 2);
    let mut claimer = claimer(&world.database.url, |builder| builder);
    let claim = claims::claim(&mut claimer, &FROM_THE_START).unwrap();
    assert_eq!(claim.ids, free);
    let unlocked = world.client.query("select from event_outbox for no key update skip locked", &[]).unwrap();
    assert_eq!(unlocked.len(), 6);
}
