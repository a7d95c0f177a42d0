//! What does changing one setting do to a drain?

use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, World};

const ROUNDS: usize = 3;

const FLAGS: [&[&str]; 7] = [
    &[],
    &["--workers", "1"],
    &["--workers", "4"],
    &["--window", "16"],
    &["--window", "64"],
    &["--batch-rows", "100"],
    &["--batch-rows", "500"],
];

pub fn measure(world: &World) -> Vec<Table> {
    let events = Events::new(20_000);
    let mut table = Table::new(
        &format!("A drain of {} events with one setting changed, in {ROUNDS} rounds.", count(events.count)),
        &["setting", "events/s", "over the defaults' rate", "the relay's CPU, µs an event", "peak RSS, MiB"],
    );
    let all = in_turns(ROUNDS, &FLAGS, |flags| {
        world.fill(&events);
        world.once(flags, events.count)
    });
    let defaults = Rounds::of(&all[0], |it| events.rate(it));
    for (flags, runs) in FLAGS.iter().zip(&all) {
        let name = if flags.is_empty() { "the defaults".into() } else { format!("`{}`", flags.join(" ")) };
        let rates = Rounds::of(runs, |it| events.rate(it));
        let cpu = Rounds::of(runs, |it| it.cpu_seconds * 1e6 / events.count as f64).median();
        let rss = Rounds::of(runs, |it| it.peak_rss_mib).highest();
        table.row(&name, &[number(rates.median()), spread(&rates.over(&defaults)), number(cpu), number(rss)]);
    }
    vec![table]
}
