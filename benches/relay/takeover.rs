//! How soon does a second relay go on with a backlog when the relay that sends it ends?

use std::thread;
use std::time::{Duration, Instant};

use crate::floor;
use crate::harness::{Proc, wait_until};
use crate::table::{Table, count, number};
use crate::world::{DEADLINE, Events, SOON, World, binary};

const FLAGS: [&str; 3] = ["run", "--interval", "1s"];

/// The second relay has this long to search the backlog before the first one ends.
const BOTH_RUN: Duration = Duration::from_secs(5);

const CASES: [(&str, &str, &str); 3] =
    [("one key", "'k'", "KILL"), ("4 keys", "'k' || n % 4", "KILL"), ("4 keys", "'k' || n % 4", "TERM")];

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!(
            "Two relays run with `--interval 1s`. After {BOTH_RUN:?}, the one that is sending ends. The pause is the \
             time from its end until the other has published an event. One round."
        ),
        &["backlog", "events", "signal", "pause, s"],
    );
    for (name, key, signal) in CASES {
        let events = Events::new(200_000).keys(key);
        world.fill(&events);
        let pause = pause(world, signal);
        table.row(name, &[count(events.count), format!("SIG{signal}"), number(pause)]);
        floor::at_most("the pause", pause, 3.0);
    }
    vec![table]
}

fn pause(world: &World, signal: &str) -> f64 {
    let mut relays = Vec::from(["first", "second"].map(|name| {
        let url = format!("{}?application_name={name}", world.database.url);
        Proc::spawn(binary(), &FLAGS, &[("DATABASE_URL", &url), ("AMQP_URL", world.servers.amqp_url())])
    }));
    thread::sleep(BOTH_RUN);
    let sender = wait_until("a relay has a claim", SOON, || {
        let sql = "select application_name like 'second%' from pg_stat_activity \
            where datname = current_database() and backend_xid is not null order by xact_start limit 1";
        world.database.connect().query_opt(sql, &[]).unwrap().map(|row| usize::from(row.get::<_, bool>(0)))
    });
    let mut sender = relays.remove(sender);
    sender.signal(signal);
    sender.wait(SOON);

    let (ended, mut client) = (Instant::now(), world.database.connect());
    let mut first_waiting = || {
        let sql = "select min(id) from event_outbox where status in ('WAITING', 'FAILED')";
        client.query_one(sql, &[]).unwrap().get::<_, Option<i64>>(0)
    };
    let before = first_waiting();
    wait_until("the other relay publishes", DEADLINE, || {
        (before.is_none() || first_waiting() != before).then_some(())
    });
    ended.elapsed().as_secs_f64()
}
