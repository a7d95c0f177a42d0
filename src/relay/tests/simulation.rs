//! Simulates the relay's core without servers. Several relays work on one table in virtual time, with the real engine,
//! drain, walk, open claims, policy, encoding, dispatcher and ledger, against models of the database and the broker.
//!
//! Each relay blocks where a real one would, and at each such point any relay may act, fail or die: between two
//! statements of a claim, between two messages, between a confirm and its settle, before and after the commit. The models
//! cover each SQL statement, triggers that keep a row unchanged, the pool of sessions, and the publisher's threads and
//! sockets. Stage 1 is not simulated.
//!
//! The simulation finds each of these defects within some hundred histories: settling before the confirm, ignoring
//! returns, taking a multiple ack for all messages, ignoring a gap in a key, sending a key's events at once or after a
//! failure, a walk that never starts over, counting outages as failures, and forgetting confirms that come late or whose
//! claim or settle is lost.
//!
//! `SIM_SEED=17 cargo test --lib relay::tests::simulation` plays one history alone, `SIM_SEEDS=1000000` more of them.
//! `SIM_RECORD=FOLDER` writes a file for each seed. A change that only moves code must leave those files as they are.

mod checks;
mod faults;
mod relays;
mod traffic;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use world::World;

/// This many histories are played, unless `SIM_SEEDS` says otherwise. `make test` plays a tenth of them.
const SEEDS: u64 = 10_000;

/// The sums over all histories.
#[derive(Default)]
struct Total {
    events: AtomicU64,
    copies: AtomicU64,
    faults: AtomicU64,
    steps: AtomicU64,
}

/// Plays one history, and checks it.
fn play(seed: u64, total: &Total) -> World {
    let mut world = World::new(seed);
    world.play();
    let copies = checks::at_the_end(&world);
    let events = u64::try_from(world.writers.committed.len()).unwrap();
    total.events.fetch_add(events, Ordering::Relaxed);
    total.copies.fetch_add(copies, Ordering::Relaxed);
    total.faults.fetch_add(world.faults.struck, Ordering::Relaxed);
    total.steps.fetch_add(world.steps, Ordering::Relaxed);
    world
}

/// Describes a history by its length and by the messages that the broker received, in their order.
fn history(world: &World) -> String {
    let messages = world.servers.hub.borrow().broker.received.join("\n");
    format!("{} steps in {} µs\n{messages}\n", world.steps, world.now)
}

/// Writes the history to the folder `SIM_RECORD`, if that is set.
fn record(seed: u64, world: &World) {
    let Some(folder) = std::env::var_os("SIM_RECORD").map(PathBuf::from) else { return };
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join(seed.to_string()), history(world)).unwrap();
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn no_history_loses_invents_reorders_or_blames_anything() {
    let total = Total::default();
    if let Some(seed) = number("SIM_SEED") {
        record(seed, &play(seed, &total));
        return;
    }
    let (next, seeds) = (AtomicU64::new(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds {
                return;
            }
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| record(seed, &play(seed, &total)))) {
                next.store(seeds, Ordering::Relaxed);
                eprintln!("again: SIM_SEED={seed} cargo test --lib relay::tests::simulation");
                resume_unwind(panic);
            }
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..2).map(|_| scope.spawn(work)).collect();
        threads.into_iter().for_each(|it| it.join().unwrap());
    });
    let [events, copies, faults, steps] =
        [&total.events, &total.copies, &total.faults, &total.steps].map(|it| it.load(Ordering::Relaxed));
    println!("{events} events, {copies} copies, {faults} faults, {steps} steps in {seeds} histories");
    // A simulation without events, duplicates or faults would prove nothing.
    assert!(events > seeds * 10 && copies > seeds / 10 && faults > seeds, "{events} {copies} {faults}");
}

/// A failing seed is only useful if playing it again gives the same history.
#[test]
fn a_seed_is_one_history() {
    for seed in 0..40 {
        let played = || history(&play(seed, &Total::default()));
        assert_eq!(played(), played(), "seed {seed}");
    }
}
