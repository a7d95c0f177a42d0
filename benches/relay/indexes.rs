//! Does an earlier poller's index slow a drain, if the statistics still say that no event waits?

use crate::floor;
use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, World};

const HISTORY: usize = 50_000;
const INDEX: &str = "(status, created_at)";

/// The size of each backlog, and its rounds.
const SIZES: [(usize, usize); 2] = [(50_000, 5), (500_000, 3)];

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!(
            "A drain behind {} published events, with the statistics from before the backlog. The index is on `{INDEX}`.",
            count(HISTORY)
        ),
        &["backlog", "rounds", "events/s without the index", "with it", "ratio"],
    );
    world.disable_autovacuum();
    for (size, rounds) in SIZES {
        let backlog = Events::new(size);
        let [without, with] =
            in_turns(rounds, &[false, true], |has_index| rate(world, &backlog, *has_index)).map(Rounds);
        let ratios = with.over(&without);
        let cells = [count(ratios.0.len()), number(without.median()), number(with.median()), spread(&ratios)];
        table.row(&count(backlog.count), &cells);
        floor::at_least("the ratio", ratios.median(), 0.8);
    }
    vec![table]
}

fn rate(world: &World, backlog: &Events, has_index: bool) -> f64 {
    world.empty();
    world.execute("drop index if exists of_poller");
    if has_index {
        world.execute(&format!("create index of_poller on event_outbox {INDEX}"));
    }
    world.insert("event_outbox", &Events::new(HISTORY).published());
    world.insert_unanalysed("event_outbox", backlog);
    world.execute("checkpoint");
    backlog.rate(&world.once(&[], backlog.count))
}
