//! What does polling cost while there is nothing to publish?

use std::thread;
use std::time::Duration;

use crate::process::{cpu_seconds, server_cpu_seconds};
use crate::rounds::scaled;
use crate::table::{Table, count};
use crate::world::{Events, World};

/// Until the relay has done what it does only at its start.
const WARM_UP: Duration = Duration::from_secs(1);

pub fn measure(world: &World) -> Vec<Table> {
    let (events, seconds) = (Events::new(100_000).published(), scaled(10));
    world.fill(&events);
    let mut table = Table::new(
        &format!("CPU over {seconds} s, beside {} published events.", count(events.count)),
        &["`interval`", "PostgreSQL, % of a core", "the relay, % of a core"],
    );
    for interval in [None, Some("1s"), Some("100ms")] {
        let relay = interval.map(|interval| world.running(&["--interval", interval, "--min-age", "0s"]));
        thread::sleep(WARM_UP);
        let used = || [server_cpu_seconds(world.postgres), relay.as_ref().map_or(0.0, cpu_seconds)];
        let before = used();
        thread::sleep(Duration::from_secs(seconds as u64));
        let after = used();
        let cells =
            [0, 1].map(|it| format!("{:.1}", (after[it] - before[it]).max(0.0) * 100.0 / seconds as f64));
        table.row(interval.unwrap_or("no relay"), &cells);
    }
    vec![table]
}
