//! How do the time and the memory of `audit` and `replay` grow with the outbox?

use crate::process::Run;
use crate::table::{Table, count, number};
use crate::world::{Events, QUEUE, World, write_file};

/// The exit code of an audit that has found missing events.
const MISSING: i32 = 75;

pub fn measure(world: &World) -> Vec<Table> {
    Run::of(world.outboxd(&["init", "--inbox"]), 0);
    let mut table = Table::new(
        "A consumer has missed every fifth event. `audit --json` lists those, and `replay --ids` sends them. One round.",
        &["published events", "`audit`, s", "its peak RSS, MiB", "`replay`, s", "its peak RSS, MiB"],
    );
    for events in [10_000, 500_000] {
        let events = Events::new(events).published();
        world.fill(&events);
        world.execute(
            "truncate event_inbox;
             insert into event_inbox (consumer, event_id, received_at)
             select 'billing', event_id, published_at from event_outbox where id % 5 > 0",
        );
        world.execute("vacuum analyze event_inbox");
        let audit = Run::of(world.outboxd(&["audit", "--consumer", "billing", "--json"]), MISSING);
        let ids = write_file("audit.json", &audit.stdout);
        let replay = Run::of(world.outboxd(&["replay", "--to", QUEUE, "--ids", ids.to_str().unwrap()]), 0);
        world.expect_messages(events.count / 5);
        table.row(
            &count(events.count),
            &[audit.seconds, audit.peak_rss_mib, replay.seconds, replay.peak_rss_mib].map(number),
        );
    }
    vec![table]
}
