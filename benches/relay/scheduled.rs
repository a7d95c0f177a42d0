//! What does a search of the whole table read beside many events that are scheduled, or that back off?

use std::thread;
use std::time::{Duration, Instant};

use outboxd::relay::{Relay, Stop};

use crate::floor;
use crate::rounds::Rounds;
use crate::table::{Table, count, number};
use crate::world::{Events, SOON, World};

const POLLS: usize = 3;
const INTERVAL: Duration = Duration::from_millis(200);

/// Returns each backlog with its name, and the percentage of the table that a search may read.
fn cases() -> [(&'static str, Events, f64); 5] {
    let scheduled = Events::new(500_000).with("available_at", "clock_timestamp() + interval '7 days'");
    let failed = Events::new(200_000)
        .with("status", "'FAILED'")
        .with("fail_count", "1")
        .with("last_retried_at", "clock_timestamp()")
        .with("available_at", "clock_timestamp() + interval '5 minutes' * (1 + random())");
    let first_failed = Events::new(100_000)
        .keys("'order-' || n / 3")
        .with("status", "case n % 3 when 0 then 'FAILED' else 'WAITING' end")
        .with("fail_count", "(n % 3 = 0)::int")
        .with("last_retried_at", "case n % 3 when 0 then clock_timestamp() end")
        .with("available_at", "case n % 3 when 0 then clock_timestamp() + interval '10 minutes' end");
    [
        ("scheduled for next week", scheduled.clone(), 1.0),
        ("scheduled, three events a key", scheduled.keys("'order-' || n / 3"), 1.0),
        ("backing off", failed.clone(), 1.0),
        ("backing off, a key each", failed.keys("'order-' || n"), 1.0),
        // The later events of these keys are due, so the search has to read each key to find that it is blocked. It then
        // reads three times the table's pages. If that takes over a second, the relay also claims the newest rows, which
        // reads twice the table's pages on top.
        ("three events a key, the first backing off", first_failed, 550.0),
    ]
}

pub fn measure(world: &World) -> Vec<Table> {
    world.disable_autovacuum();
    let mut table = Table::new(
        &format!(
            "Pages of the table and its indexes that are read, from the cache or the disk, when nothing can be published.\n\
             `Relay::tick` searches the whole table, as `once` does. Its pages are the mean of {POLLS} calls after a relay's first."
        ),
        &[
            "backlog",
            "events",
            "the table, pages",
            "`Relay::tick`, ms",
            "`Relay::tick`, pages",
            "`once`, pages",
            "the larger, % of the table",
        ],
    );
    for (name, events, percent_max) in cases() {
        world.fill(&events);
        let size = world.number("pg_relation_size('event_outbox') / current_setting('block_size')::int");
        let (once, _) = world.pages_read(|| world.once(&["--max-duration", "30s"], 0));
        let (first, _) = world.pages_read(|| polls_ms(Relay::with(world.settings.clone()), 0));
        let (all, ms) = world.pages_read(|| polls_ms(Relay::with(world.settings.clone()), POLLS));
        let poll = (all - first) / POLLS as f64;
        let percent = poll.max(once) * 100.0 / size;
        let [size, poll, once] = [size, poll, once].map(|pages| count(pages.round() as usize));
        table.row(name, &[count(events.count), size, number(ms.median()), poll, once, number(percent)]);
        floor::at_most("the percentage of the table", percent, percent_max);
    }
    vec![table]
}

/// Times so many idle polls after the first, which opens the sessions.
pub fn polls_ms(mut relay: Relay, polls: usize) -> Rounds {
    let mut ms = Vec::new();
    for _ in 0..=polls {
        thread::sleep(INTERVAL);
        let began = Instant::now();
        let tick = relay.tick_within(&Stop::new(), Some(SOON), None);
        ms.push(began.elapsed().as_secs_f64() * 1000.0);
        assert!(tick.trouble.is_none() && !tick.more && tick.tally.published == 0, "{tick:?}");
    }
    relay.close();
    Rounds(ms.split_off(1))
}
