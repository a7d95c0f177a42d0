//! How long does a new event wait while an old snapshot keeps vacuum from removing the finished rows?

use std::thread;
use std::time::{Duration, Instant};

use crate::floor;
use crate::harness::wait_until;
use crate::rounds::Rounds;
use crate::table::{Table, count, number};
use crate::world::{Events, PAYLOAD_BYTES, QUEUE, SOON, World, payload};

const FLAGS: [&str; 4] = ["--interval", "100ms", "--min-age", "0s"];

/// The writer commits this many events at a time, with this pause between its commits.
const AT_ONCE: i32 = 20;
const PAUSE: Duration = Duration::from_millis(20);

/// The events of the first seconds do not count, because a new relay reads the whole table.
const WARM_UP: Duration = Duration::from_secs(3);
const WRITING: Duration = Duration::from_secs(6);

const KEYS: [(&str, &str); 2] = [("no keys", "null"), ("50 keys", "'k' || n % 50")];

pub fn measure(world: &World) -> Vec<Table> {
    let finished = Events::new(200_000);
    let mut table = Table::new(
        &format!(
            "`run --interval 100ms --min-age 0s` gets {AT_ONCE} events every {PAUSE:?} for {WRITING:?}, after {} have been \
             published. A wait is the time from writing to PUBLISHED. One round.",
            count(finished.count)
        ),
        &["events", "a snapshot from before them", "median wait, ms", "longest wait, ms"],
    );
    for (name, key) in KEYS {
        for has_snapshot in [false, true] {
            let waits = waits(world, &finished.clone().keys(key), key, has_snapshot);
            let snapshot = if has_snapshot { "is held" } else { "none" };
            table.row(name, &[snapshot.into(), number(waits.median()), number(waits.highest())]);
            // Each event with a key reads that key's dead rows, so only events without one have a floor beside a snapshot.
            if key == KEYS[0].1 || !has_snapshot {
                floor::at_most("the median wait", waits.median(), 500.0);
            }
        }
    }
    vec![table]
}

fn waits(world: &World, finished: &Events, key: &str, has_snapshot: bool) -> Rounds {
    world.fill(finished);
    let mut report = world.database.connect();
    if has_snapshot {
        report.batch_execute("begin isolation level repeatable read; select 1").unwrap();
    }
    // This leaves the same dead rows as a relay does, only sooner.
    world.execute("update event_outbox set status = 'PUBLISHED', published_at = now()");
    world.execute("vacuum analyze event_outbox");

    let _relay = world.outboxd(&[&["run"], &FLAGS[..]].concat());
    write(world, key, WARM_UP);
    let last_uncounted = world.number("select max(id) from event_outbox");
    write(world, key, WRITING);
    let counted = format!("from event_outbox where id > {last_uncounted}");
    wait_until("all events are published", SOON, || {
        (world.number(&format!("select count(*) - count(published_at) {counted}")) == 0.0).then_some(())
    });
    let sql = format!("select 1000 * extract(epoch from published_at - created_at)::float8 {counted}");
    Rounds::of(&world.database.connect().query(&sql, &[]).unwrap(), |row| row.get(0))
}

fn write(world: &World, key: &str, time: Duration) {
    let sql = format!(
        "insert into event_outbox (event_id, event_type, payload, ordering_key)
         select gen_random_uuid(), $1, $2, {key} from generate_series($3::int, $3 + {AT_ONCE} - 1) as n"
    );
    let (mut client, payload, began) = (world.database.connect(), payload(PAYLOAD_BYTES), Instant::now());
    for first in (0..).map(|commit| commit * AT_ONCE).take_while(|_| began.elapsed() < time) {
        client.execute(&sql, &[&QUEUE, &payload, &first]).unwrap();
        thread::sleep(PAUSE);
    }
}
