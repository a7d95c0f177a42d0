//! The chaos run: relays, writers and consumers work through random faults, a ledger records what happens, and a
//! checker compares that with outboxd's guarantees.
//!
//! ```sh
//! make chaos SECONDS_MAX=180 SEED=7    # faults for 180 seconds, drawn by this seed
//! make chaos KINDS=BrokerRoad,Relay    # only the kinds of faults with these prefixes
//! make chaos TABLE=partitioned         # another kind of outbox: partitioned, or deleting
//! make chaos-cluster                   # a broker of three nodes, and its faults
//! make chaos-mutants                   # known defects in the relay, each of which has to be caught
//! ```
//! A plain `cargo test` runs it for 60 seconds with a random seed. Each violation is printed with the seed and the
//! command that repeats the run. The seed fixes the faults, their targets and durations, and the events. It does not
//! fix their timing, which depends on the machine.

#![allow(
    unreachable_pub,
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr
)]

#[path = "../it/harness/mod.rs"]
mod harness;

mod backlog;
// The test target `checker` runs this module's tests.
#[allow(dead_code, unused_imports)]
mod check;
mod cluster;
mod consumers;
mod defects;
mod dice;
mod faults;
mod fleet;
mod inbox;
mod ledger;
mod migration;
mod mutants;
mod mute;
mod replay;
mod run;
mod setting;
mod silence;
mod stopwatch;
mod takeover;
mod world;
mod writers;

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs};

use run::{Plan, Verdict};
use setting::Table;

/// How long faults go on in a plain `cargo test`, in seconds.
const SECONDS: u64 = 60;

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    if words.iter().any(|word| word == "--list") {
        println!("chaos: test");
        return ExitCode::SUCCESS;
    }
    let seed = number("SEED").unwrap_or_else(by_chance);
    let faults = Duration::from_secs(number("SECONDS_MAX").unwrap_or(SECONDS));
    match words.iter().map(String::as_str).find(|word| !word.starts_with("--")) {
        Some("mutants") => mutants::all(seed),
        Some("chaos-cluster") => chaos("chaos-cluster", Plan::cluster(seed, faults)),
        // The name filter of `cargo test` selects another test.
        Some(word) if !"chaos".contains(word) => ExitCode::SUCCESS,
        _ => chaos("chaos", Plan::all(seed, faults)),
    }
}

fn chaos(target: &str, mut plan: Plan) -> ExitCode {
    let (seed, seconds) = (plan.seed, plan.faults.as_secs());
    plan.table = table();
    let table = plan.table.name();
    println!("chaos: seed {seed}, {table} table, faults for {seconds} s");
    // After any failure, the last line of output says how to repeat the run.
    let kinds = env::var("KINDS").unwrap_or_default();
    let only = if kinds.is_empty() { String::new() } else { format!(" KINDS={kinds}") };
    let again = Again(format!("make {target} SECONDS_MAX={seconds} SEED={seed} TABLE={table}{only}"));
    let began = Instant::now();
    plan.kinds.retain(|kind| kinds.split(',').any(|start| kind.name().starts_with(start)));
    assert!(!plan.kinds.is_empty(), "no kind of fault begins with any of KINDS={kinds}");
    let Verdict { violations, report, folder } = run::run(&plan);
    println!("{report}");
    println!("chaos: seed {seed}, {} s in all", began.elapsed().as_secs());
    let too_little = report.too_little(plan.kinds.len());
    if violations.is_empty() && too_little.is_none() {
        let _ = fs::remove_dir_all(folder);
        again.not_needed();
        return ExitCode::SUCCESS;
    }
    println!("{violations}");
    println!("{}", too_little.unwrap_or_default());
    println!("The ledger and the relays' logs are in {}", folder.display());
    ExitCode::FAILURE
}

fn table() -> Table {
    let name = env::var("TABLE").unwrap_or_default();
    let mut tables = [Table::Plain, Table::Partitioned, Table::Deleting].into_iter();
    tables
        .find(|it| name.is_empty() || it.name() == name)
        .expect("TABLE must be plain, partitioned or deleting")
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, not {text}")))
}

fn by_chance() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| u64::from(time.subsec_nanos()) ^ time.as_secs())
}

/// Says on drop how to repeat a run.
struct Again(String);

impl Again {
    fn not_needed(self) {
        std::mem::forget(self);
    }
}

impl Drop for Again {
    fn drop(&mut self) {
        println!("To see it again: {}", self.0);
    }
}
