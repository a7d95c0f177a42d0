//! How long does a new event wait while the relay drains a large backlog?

use std::thread;
use std::time::{Duration, Instant};

use crate::floor;
use crate::process::memory_mib;
use crate::rounds::scaled;
use crate::table::{Table, count, number};
use crate::world::{Events, QUEUE, World};

/// They take less time than the backlog does.
const NEW_EVENTS: usize = 160;
const PAUSE: Duration = Duration::from_millis(50);

pub fn measure(world: &World) -> Vec<Table> {
    let backlog = Events::new(400_000);
    let mut table = Table::new(
        &format!(
            "`run --min-age 0s` begins on {} events, and {NEW_EVENTS} new ones are written {PAUSE:?} apart. One round.",
            count(backlog.count)
        ),
        &["backlog", "a new event's median time to PUBLISHED, s", "the drain, events/s", "peak RSS, MiB"],
    );
    for (name, key) in [("no keys", "null"), ("5,000 keys", "'key-' || n % 5000")] {
        world.fill(&backlog.clone().keys(key));
        let mut client = world.database.connect();
        let (relay, began) = (world.outboxd(&["run", "--min-age", "0s"]), Instant::now());
        for _ in 0..scaled(NEW_EVENTS) {
            client.execute("select outbox_append($1, '{}', gen_random_uuid()::text)", &[&QUEUE]).unwrap();
            thread::sleep(PAUSE);
        }
        let (seconds, rss) = (began.elapsed().as_secs_f64(), memory_mib(&relay, "VmHWM:").unwrap());
        relay.kill();
        let wait = world.number(&format!(
            "select percentile_disc(0.5) within group
                 (order by coalesce(extract(epoch from published_at - created_at)::float8, 'infinity'))
             from event_outbox where id > {}",
            backlog.count
        ));
        let published = world.number("select count(*) from event_outbox where status = 'PUBLISHED'");
        assert!(published < backlog.count as f64, "the backlog is too small for this machine");
        table.row(name, &[number(wait), number(published / seconds), number(rss)]);
        floor::at_most("the time to PUBLISHED", wait, 10.0);
    }
    vec![table]
}
