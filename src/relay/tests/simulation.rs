//! Simulates the relay's core without servers. Several relays run their real code on one table in virtual time, against
//! models of the database and the broker. A random seed determines everything in a simulated run: the settings, the
//! events and the faults.
//!
//! Each relay blocks where a real one would, and at each such point any relay may act, fail or die: between two
//! statements of a claim, between two messages, between a confirm and its settle, before and after the commit. The
//! models cover each SQL statement, triggers that keep a row unchanged, the pool of sessions, and the publisher's
//! threads and sockets.
//!
//! A run has two halves. Faults strike in the first, and `checks.rs` sees that nothing is lost or reordered. In the
//! second the faults stay as they are, and `recovery.rs` sees that the sendable events leave in time.
//! `incidents.rs` plays the shapes that are too large or too long for such a run. `steady.rs` checks the events that
//! busy writers go on committing after the faults. `stages.rs` plays stage 1 beside a relay,
//! `moving.rs` a relay with a source, and `admission.rs` a relay that stands by.
//!
//! Each of these defects, if put into the relay, is found within a few hundred simulated runs: settling before the
//! confirm, ignoring returned messages, applying a multiple ack to all messages, skipping an event of a key, sending a
//! key's events at once or after a failure, never returning to the table's start, counting outages as failures, and
//! forgetting confirms that come late or whose claim or settle is lost.
//!
//! `SIM_SEED=17 cargo test --lib relay::tests::simulation` runs only seed 17, and `SIM_SEEDS=1000000` runs a million
//! seeds. `SIM_RECORD=FOLDER` writes the messages that the broker received to one file per seed. A refactoring must
//! leave those files unchanged.

mod admission;
mod checks;
mod faults;
mod incidents;
mod moving;
mod recovery;
mod relays;
mod search;
mod stages;
mod steady;
mod traffic;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use faults::FaultMix;
use world::World;

/// The number of simulated runs, each with its own seed, unless `SIM_SEEDS` sets another. `make test` runs a tenth
/// of them.
const SEEDS: u64 = 3_000;

/// The test stops once this many seeds have failed. Stopping at the first would let one known failure hide all later
/// seeds.
const FAILURES_MAX: usize = 5;

/// Counts summed over all simulated runs. The test uses them to check that events, duplicates and faults really
/// occurred.
#[derive(Default)]
struct Total {
    events: AtomicU64,
    copies: AtomicU64,
    faults: AtomicU64,
    steps: AtomicU64,
}

/// Runs the simulation for one seed, checks the invariants, and adds the run's counts to `total`.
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

/// Describes a finished run as text, so that two runs can be compared: its length, and the messages that the broker
/// received, in their order.
fn history(world: &World) -> String {
    let messages = world.servers.hub.borrow().broker.received.join("\n");
    format!("{} steps in {} µs\n{messages}\n", world.steps, world.now)
}

/// Writes the description of a finished run to a file in the folder `SIM_RECORD`, if that variable is set.
fn record(seed: u64, world: &World) {
    let Some(folder) = std::env::var_os("SIM_RECORD").map(PathBuf::from) else { return };
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join(seed.to_string()), history(world)).unwrap();
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn no_simulated_run_loses_invents_reorders_delays_or_wrongly_fails_an_event() {
    let total = Total::default();
    if let Some(seed) = number("SIM_SEED") {
        record(seed, &play(seed, &total));
        return;
    }
    let (next, seeds) = (AtomicU64::new(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let failed = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds || failed.lock().unwrap().len() >= FAILURES_MAX {
                return;
            }
            if catch_unwind(AssertUnwindSafe(|| record(seed, &play(seed, &total)))).is_err() {
                eprintln!("to reproduce: SIM_SEED={seed} cargo test --lib relay::tests::simulation");
                failed.lock().unwrap().push(seed);
            }
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..2).map(|_| scope.spawn(work)).collect();
        threads.into_iter().for_each(|it| it.join().unwrap());
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "the runs with these seeds have failed: {failed:?}");
    let [events, copies, faults, steps] =
        [&total.events, &total.copies, &total.faults, &total.steps].map(|it| it.load(Ordering::Relaxed));
    println!("{events} events, {copies} duplicates, {faults} faults, {steps} steps in {seeds} runs");
    // A simulation without events, duplicates or faults would prove nothing.
    assert!(events > seeds * 10 && copies > seeds / 10 && faults > seeds, "{events} {copies} {faults}");
}

/// No later poll makes up for an event that such relays miss, for example because each has skipped a row that the other
/// had locked.
#[test]
fn relays_that_run_once_at_the_same_time_leave_no_event_behind() {
    let without_faults = (0..).filter(|seed| FaultMix::of(*seed) == FaultMix::Calm);
    for seed in without_faults.take(usize::try_from(number("SIM_SEEDS").unwrap_or(SEEDS)).unwrap()) {
        assert_eq!(World::new(seed).play_once(), [0; 0], "seed {seed}");
    }
}

/// The same seed must always give the same run, or a failure could not be reproduced.
#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..40 {
        let played = || history(&play(seed, &Total::default()));
        assert_eq!(played(), played(), "seed {seed}");
    }
}
