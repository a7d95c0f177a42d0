//! `make bench`: measures the relay on real servers that it starts itself, and writes `benches/FIGURES.md`.
//!
//! Each group answers one question. Arguments choose groups by name. benches/README.md has the method.

#![allow(
    missing_docs,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout
)]

#[path = "../../tests/it/harness/mod.rs"]
mod harness;

mod floor;
mod page;
mod process;
mod rounds;
mod table;
mod world;

mod alerts;
mod audit;
mod backlog;
mod blocked;
mod database;
mod day;
mod footprint;
mod history;
mod indexes;
mod latency;
mod order;
mod recovery;
mod scheduled;
mod settings;
mod silent;
mod size;
mod snapshot;
mod sources;
mod stages;
mod takeover;
mod trips;
mod versus;
mod writers;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use harness::{PostgresOptions, RabbitOptions, Servers};
use page::Page;
use table::Table;
use world::World;

type Measure = fn(&World) -> Vec<Table>;

/// Name, heading and code. The manual links to the headings.
const GROUPS: [(&str, &str, Measure); 23] = [
    ("versus", "Beside a hand-written loop", versus::measure),
    ("trips", "Round trips to the database", trips::measure),
    ("size", "Memory and size", size::measure),
    ("latency", "Latency", latency::measure),
    ("stages", "Both stages together", stages::measure),
    ("database", "Load on the database", database::measure),
    ("footprint", "An ordinary day", footprint::measure),
    ("day", "Warm polls, without logins, metrics or retention", day::measure),
    ("scheduled", "Events that are not due", scheduled::measure),
    ("alerts", "The command alerts", alerts::measure),
    ("writers", "Cost to writers", writers::measure),
    ("audit", "Audit and replay", audit::measure),
    ("history", "Commands beside a long history", history::measure),
    ("order", "Ordering keys", order::measure),
    ("backlog", "New events beside a backlog", backlog::measure),
    ("blocked", "Finding events beside blocked keys", blocked::measure),
    ("recovery", "After a lost connection", recovery::measure),
    ("takeover", "When one of two relays ends", takeover::measure),
    ("snapshot", "Beside an old snapshot", snapshot::measure),
    ("indexes", "Beside an earlier poller's index", indexes::measure),
    ("silent", "Beside a silent queue", silent::measure),
    ("settings", "Settings", settings::measure),
    ("sources", "Sources", sources::measure),
];

fn main() {
    // `cargo test` runs benches too, to see that they start; `--bench` says that measuring is wanted.
    let (options, names): (Vec<String>, Vec<String>) =
        std::env::args().skip(1).partition(|argument| argument.starts_with("--"));
    if !options.iter().any(|option| option == "--bench") {
        return;
    }
    let known = GROUPS.map(|(name, ..)| name);
    for name in &names {
        assert!(known.contains(&name.as_str()), "there is no group {name}; choose from: {}", known.join(" "));
    }
    let mut groups = GROUPS.to_vec();
    groups.retain(|(name, ..)| names.is_empty() || names.iter().any(|it| it == name));

    let servers = Servers::start(PostgresOptions::default(), RabbitOptions::default());
    let chosen: Vec<_> = groups.iter().map(|(_, heading, _)| *heading).collect();
    let mut page = Page::open(&servers, &GROUPS.map(|(_, heading, _)| heading), &chosen);
    let (mut failed, mut below_floor) = (Vec::new(), Vec::new());
    for (name, heading, measure) in groups {
        println!("\n## {heading}");
        let began = Instant::now();
        // A run is long, so a failed group does not end it.
        match catch_unwind(AssertUnwindSafe(|| measure(&World::new(&servers)))) {
            Ok(tables) => page.write(heading, &tables),
            Err(_) => failed.push(name),
        }
        // A trial has other sizes or another binary than the floors are made for.
        if floor::take_missed() > 0 && !page::is_trial() {
            below_floor.push(name);
        }
        println!("\n{name} took {} s", began.elapsed().as_secs());
    }
    assert!(failed.is_empty(), "these groups failed: {}", failed.join(" "));
    assert!(below_floor.is_empty(), "these groups missed a floor: {}", below_floor.join(" "));
}
