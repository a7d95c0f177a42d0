//! What does publishing an event cost the servers and the relay, if the relay marks it, and if it deletes it?

use crate::floor;
use crate::process::{own_cpu_seconds, server_cpu_seconds};
use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, World};

const ROUNDS: usize = 3;

/// Label, `retention`, and the floor for bytes of log.
const CASES: [(&str, &str, Option<f64>); 2] =
    [("marked PUBLISHED", "none", None), ("deleted, with `retention = \"0s\"`", "0s", Some(200.0))];

/// For each event.
struct Cost {
    log_bytes: f64,
    postgres_cpu_us: f64,
    broker_cpu_us: f64,
    relay_cpu_us: f64,
}

pub fn measure(world: &World) -> Vec<Table> {
    world.disable_autovacuum();
    let events = Events::new(20_000);
    let mut table = Table::new(
        &format!(
            "For each event of a drain of {}, in {ROUNDS} rounds. The insert, a later purge and vacuum are not counted.\n\
             If a checkpoint comes between the insert and the drain, the log also gets an image of each page (one round).",
            count(events.count)
        ),
        &[
            "the event is",
            "write-ahead log, bytes",
            "after a checkpoint, bytes",
            "PostgreSQL's CPU, µs",
            "RabbitMQ's",
            "the relay's",
        ],
    );
    let results = in_turns(ROUNDS, &CASES, |(_, retention, _)| {
        world.empty();
        world.execute("checkpoint");
        world.insert("event_outbox", &events);
        drain(world, &events, retention)
    });
    for ((name, retention, bytes_max), costs) in CASES.into_iter().zip(results) {
        world.fill(&events);
        let with_images = drain(world, &events, retention).log_bytes;
        let bytes = Rounds::of(&costs, |it| it.log_bytes).median();
        let postgres = spread(&Rounds::of(&costs, |cost| cost.postgres_cpu_us));
        let broker = spread(&Rounds::of(&costs, |cost| cost.broker_cpu_us));
        let relay = spread(&Rounds::of(&costs, |cost| cost.relay_cpu_us));
        table.row(name, &[number(bytes), number(with_images), postgres, broker, relay]);
        if let Some(bytes_max) = bytes_max {
            floor::at_most("the write-ahead log", bytes, bytes_max);
        }
    }
    vec![table, disk_space(world)]
}

fn disk_space(world: &World) -> Table {
    let events = Events::new(100_000).keys("'order-' || n / 3");
    let mut table = Table::new(
        &format!(
            "`pg_table_size` and `pg_indexes_size` for each of {} events with an ordering key.",
            count(events.count)
        ),
        &["the event is", "in the table, bytes", "in the indexes, bytes"],
    );
    let mut measure = |state| {
        let bytes = |size| number(world.number(&format!("{size}('event_outbox')")) / events.count as f64);
        table.row(state, &["pg_table_size", "pg_indexes_size"].map(bytes));
    };
    world.fill(&events);
    measure("waiting");
    world.once(&[], events.count);
    measure("published, before vacuum");
    world.execute("vacuum full event_outbox");
    measure("published, after `vacuum full`");
    table
}

fn drain(world: &World, events: &Events, retention: &str) -> Cost {
    let log_position = || world.number("pg_current_wal_insert_lsn() - '0/0'");
    let per_event = |total: f64| total / events.count as f64;
    let broker_process = world.servers.rabbit().unwrap().eval("list_to_integer(os:getpid()).");
    let broker_process = broker_process.trim().parse().unwrap();

    let log_before = log_position();
    let postgres_before = server_cpu_seconds(world.postgres);
    let broker_before = own_cpu_seconds(broker_process);
    let relay = world.once(&["--retention", retention], events.count);
    Cost {
        postgres_cpu_us: per_event(server_cpu_seconds(world.postgres) - postgres_before) * 1e6,
        broker_cpu_us: per_event(own_cpu_seconds(broker_process) - broker_before) * 1e6,
        relay_cpu_us: per_event(relay.cpu_seconds) * 1e6,
        log_bytes: per_event(log_position() - log_before),
    }
}
