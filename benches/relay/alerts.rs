//! What does `outboxd alerts` read, and how long does it take, beside a long history, a large backlog or many queues?

use crate::floor;
use crate::harness::{AmqpValue, Proc};
use crate::process::Run;
use crate::rounds::{Rounds, scaled};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, QUEUE, World, binary, delayed, write_file};

const ROUNDS: usize = 5;
const QUEUES: usize = 50;
const SIZES: [usize; 2] = [100_000, 1_000_000];
const FAR_MS: u64 = 50;

type Shape = fn(Events) -> Events;

/// Each case has a label, its events, and the command's exit code.
const CASES: [(&str, Shape, i32); 4] = [
    ("published", Events::published, 0),
    ("scheduled for tomorrow", |events| events.with("available_at", "now() + interval '1 day'"), 0),
    ("overdue", |events| events, 75),
    ("overdue, with 10,000 ordering keys", |events| events.keys("'key-' || n % 10000"), 75),
];

pub fn measure(world: &World) -> Vec<Table> {
    world.disable_autovacuum();
    let mut table = Table::new(
        &format!(
            "One run of `outboxd alerts`, in {ROUNDS} rounds. The pages are those of the outbox and its indexes, and a page\n\
             counts each time that it is read."
        ),
        &["the table's events are", "events", "pages", "time, ms"],
    );
    for (label, shape, code) in CASES {
        let [fewer, more] = SIZES.map(|size| {
            let events = shape(Events::new(size));
            world.fill(&events);
            let run = || Run::of(world.outboxd(&["alerts"]), code).seconds * 1000.0;
            let (pages, _) = world.pages_read(run);
            let times = Rounds((0..scaled(ROUNDS)).map(|_| run()).collect());
            table.row(label, &[count(events.count), number(pages), spread(&times)]);
            floor::at_most("the time", times.median(), 1000.0);
            pages
        });
        floor::at_most("the pages at ten times the size, as a ratio", more / fewer, 1.5);
    }
    vec![table, with_queues(world), with_consumers(world)]
}

/// An empty queue without a consumer raises no alert, so each run exits with 0.
fn with_queues(world: &World) -> Table {
    let mut table = Table::new(
        &format!(
            "The time that {QUEUES} queues in `alert_queues` add to a run beside an empty outbox, in {ROUNDS} rounds."
        ),
        &["queues", "added time, ms"],
    );
    world.execute("truncate event_outbox");
    let broker = world.servers.broker();
    for kind in ["classic", "quorum"] {
        let queues = Vec::from_iter((0..QUEUES).map(|number| format!("{kind}-{number}")));
        for queue in &queues {
            broker.declare_queue(queue, &[("x-queue-type", AmqpValue::LongString(kind.into()))]);
        }
        let run =
            |named: &str| Run::of(world.outboxd(&["alerts", "--alert-queues", named]), 0).seconds * 1000.0;
        let added = Rounds((0..scaled(ROUNDS)).map(|_| run(&queues.join(",")) - run("none")).collect());
        table.row(kind, &[spread(&added)]);
        floor::at_most("the added time", added.median(), 1000.0);
        queues.iter().for_each(|queue| broker.delete_queue(queue));
    }
    table
}

/// The consumers have handled every event, so each run exits with 0.
fn with_consumers(world: &World) -> Table {
    let events = scaled(1_000_000);
    Run::of(world.outboxd(&["init", "--inbox"]), 0);
    world.empty();
    world.execute(&format!(
        "truncate event_inbox;
         insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
         select lpad(n::text, 26, '0'), 'order.' || n % 10, repeat(md5(n::text), 16), 'PUBLISHED', time, time
         from generate_series(1, {events}) as n, lateral (select now() - ({events} - n) * interval '5 ms') as at (time);
         insert into event_inbox
         select '{QUEUE}.' || n, event_id, published_at from event_outbox, generate_series(1, 3) as n"
    ));
    world.execute("vacuum analyze");
    let mut queues = String::new();
    for number in 1..=3 {
        world.servers.broker().declare_queue(&format!("{QUEUE}.{number}"), &[]);
        queues += &format!(
            "[[queue]]\nname = '{QUEUE}.{number}'\ndeclare = false
             bindings = [{{ exchange = 'amq.topic', routing_key = 'order.#' }}]\n"
        );
    }

    let mut table = Table::new(
        &format!(
            "One run beside {} events, which were published at 200 a second, in {ROUNDS} rounds. Three consumers have handled each event.",
            count(events)
        ),
        &["the configuration has", "time, ms", "round trips to the database"],
    );
    let [without, with] = [("no `[[queue]]`", ""), ("three", &queues)].map(|(label, queues)| {
        let file = write_file("alerts.toml", &format!("exchange = 'amq.topic'\n{queues}"));
        let [near, far] = [0, FAR_MS].map(|distance_ms| {
            let (url, _proxy) = delayed(&world.database.url, distance_ms);
            let variables = [("DATABASE_URL", url.as_str()), ("AMQP_URL", world.servers.amqp_url())];
            let start = || Proc::spawn(binary(), &["alerts", "--config", file.to_str().unwrap()], &variables);
            Rounds((0..scaled(ROUNDS)).map(|_| Run::of(start(), 0).seconds * 1000.0).collect())
        });
        let trips = (far.minus(&near).median() / FAR_MS as f64).round();
        table.row(label, &[spread(&near), trips.to_string()]);
        floor::at_most("the time", near.median(), 500.0);
        trips
    });
    floor::at_most("the round trips that the queues add", with - without, 6.0);
    table
}
