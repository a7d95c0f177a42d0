//! How long do the events of a healthy queue wait while another queue confirms nothing?

use std::thread;
use std::time::{Duration, Instant};

use crate::floor;
use crate::harness::poll;
use crate::rounds::Rounds;
use crate::table::{Table, count, number};
use crate::world::{Events, PAYLOAD_BYTES, QUEUE, SOON, World, payload};

/// The queue that confirms nothing, and the type of its events.
const SILENT: &str = "silent";

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The events that are written in this time after the silence began show what its beginning costs.
const ONSET: Duration = Duration::from_secs(5);

/// Events are written for this long in all.
const WRITING: Duration = Duration::from_secs(10);

/// Each queue gets a new event this often.
const PAUSE: Duration = Duration::from_millis(50);

/// The second queue's backlog in each case, and whether that queue is silent.
const CASES: [(usize, bool); 4] = [(0, false), (0, true), (10_000, true), (100_000, true)];

/// The times from writing to PUBLISHED of the healthy events, in milliseconds.
struct Waits {
    onset: Rounds,
    afterwards: Rounds,
}

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!(
            "`run --interval 100ms --min-age 0s --publish-timeout {PUBLISH_TIMEOUT:?}` serves two queues, and each gets \
             an event every {PAUSE:?} for {WRITING:?}. The times are those of the healthy queue's events, from writing \
             to PUBLISHED. One round."
        ),
        &[
            "the other queue",
            &format!("longest in the first {ONSET:?}, ms"),
            "median afterwards",
            "longest afterwards",
        ],
    );
    for (backlog, is_silent) in CASES {
        let backlog = Events::new(backlog).of_type(SILENT);
        let Waits { onset, afterwards } = waits(world, &backlog, is_silent);
        let name = match (is_silent, backlog.count) {
            (false, _) => "confirms".into(),
            (true, 0) => "is silent".into(),
            (true, events) => format!("is silent, with a backlog of {}", count(events)),
        };
        table.row(&name, &[onset.highest(), afterwards.median(), afterwards.highest()].map(number));
        floor::at_most(
            "the longest wait at the beginning",
            onset.highest(),
            2000.0 * PUBLISH_TIMEOUT.as_secs_f64(),
        );
        floor::at_most("the median wait afterwards", afterwards.median(), 250.0);
    }
    vec![table]
}

fn waits(world: &World, backlog: &Events, is_silent: bool) -> Waits {
    let (rabbit, broker) = (world.servers.rabbit().unwrap(), world.servers.broker());
    world.empty();
    broker.declare_queue(SILENT, &[]);
    let timeout = format!("{PUBLISH_TIMEOUT:?}");
    let mut relay = world.running(&["--interval", "100ms", "--min-age", "0s", "--publish-timeout", &timeout]);
    if is_silent {
        rabbit.suspend_queue(SILENT);
    }
    if backlog.count > 0 {
        // The relay is stopped meanwhile, so that it meets the backlog when the first healthy event is written.
        relay.signal("STOP");
        world.insert("event_outbox", backlog);
        relay.signal("CONT");
    }
    let first = world.number("select max(id) + 1 from event_outbox") as i64;
    write_to_both(world);
    let waits = healthy_waits(world, first);
    relay.kill();
    if is_silent {
        rabbit.resume_queue(SILENT);
    }
    broker.delete_queue(SILENT);
    waits
}

fn write_to_both(world: &World) {
    let (mut client, payload, began) = (world.database.connect(), payload(PAYLOAD_BYTES), Instant::now());
    while began.elapsed() < WRITING {
        client
            .execute("select outbox_append($1, $3), outbox_append($2, $3)", &[&SILENT, &QUEUE, &payload])
            .unwrap();
        thread::sleep(PAUSE);
    }
}

/// Returns the waits of the healthy events from id `first` on. An event that is not published soon has an infinite wait.
fn healthy_waits(world: &World, first: i64) -> Waits {
    let healthy = format!("from event_outbox where event_type = '{QUEUE}' and id >= {first}");
    poll(SOON, || {
        (world.number(&format!("select count(*) - count(published_at) {healthy}")) == 0.0).then_some(())
    });
    let sql = format!(
        "select extract(epoch from created_at - min(created_at) over ())::float8,
             coalesce(1000 * extract(epoch from published_at - created_at)::float8, 'infinity')
         {healthy}"
    );
    let rows = world.database.connect().query(&sql, &[]).unwrap();
    let (onset, afterwards): (Vec<_>, Vec<_>) =
        rows.iter().partition(|row| row.get::<_, f64>(0) < ONSET.as_secs_f64());
    Waits {
        onset: Rounds::of(&onset, |row| row.get(1)),
        afterwards: Rounds::of(&afterwards, |row| row.get(1)),
    }
}
