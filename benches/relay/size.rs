//! How large is the relay, how soon does it start, and how does its memory grow with the payload and the headers?

use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::floor;
use crate::process::memory_mib;
use crate::rounds::{Rounds, scaled};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, QUEUE, SOON, World, binary};

const STARTS: usize = 11;

/// After this an idle relay has freed what it needed for its start.
const IDLE_AFTER: Duration = Duration::from_secs(3);

pub fn measure(world: &World) -> Vec<Table> {
    vec![at_rest(world), by_payload(world), by_headers(world)]
}

fn at_rest(world: &World) -> Table {
    let tls = if cfg!(feature = "tls") { "with" } else { "without" };
    let mut table = Table::new(
        &format!("The binary is built {tls} TLS. No connection uses TLS."),
        &["figure", "measured"],
    );
    let mib = fs::metadata(binary()).unwrap().len() as f64 / 1024.0 / 1024.0;
    table.row("the binary, MiB", &[number(mib)]);
    floor::at_most("the binary's size", mib, 8.0);

    let starts = Rounds((0..scaled(STARTS)).map(|_| first_message_ms(world)).collect());
    table.row("from the start of `run` to its first message, ms", &[spread(&starts)]);
    floor::at_most("the time to the first message", starts.median(), 100.0);

    world.empty();
    let relay = world.running(&[]);
    thread::sleep(IDLE_AFTER);
    let rss = memory_mib(&relay, "VmRSS:").unwrap();
    table.row("RSS when idle, MiB", &[number(rss)]);
    floor::at_most("RSS", rss, 12.0);
    table
}

fn first_message_ms(world: &World) -> f64 {
    world.fill(&Events::new(1));
    let broker = world.servers.broker();
    let began = Instant::now();
    let relay = world.outboxd(&["run"]);
    while broker.queue_len(QUEUE) == 0 {
        assert!(began.elapsed() < SOON, "{relay}");
        // Asking without a pause would keep the broker busy.
        thread::sleep(Duration::from_millis(1));
    }
    began.elapsed().as_secs_f64() * 1000.0
}

fn by_payload(world: &World) -> Table {
    let mut table = Table::new(
        "One drain for each size of payload.",
        &["payload, bytes", "events", "events/s", "MB/s", "peak RSS, MiB"],
    );
    for (bytes, events) in
        [(100, 20_000), (1_000, 20_000), (100_000, 1_000), (1_000_000, 100), (16_000_000, 8)]
    {
        let events = Events::new(events).bytes(bytes);
        world.fill(&events);
        let run = world.once(&[], events.count);
        let rate = events.rate(&run);
        table.row(
            &count(bytes),
            &[count(events.count), number(rate), number(rate * bytes as f64 / 1e6), number(run.peak_rss_mib)],
        );
    }
    table
}

fn by_headers(world: &World) -> Table {
    let mut table = Table::new(
        "One drain for each kind of headers.",
        &["headers", "events", "events/s", "the relay's CPU, ms an event", "peak RSS, MiB"],
    );
    for (name, events, headers) in [
        (
            "20 strings of 100 bytes",
            20_000,
            "(select jsonb_object_agg('h' || i, repeat('x', 100)) from generate_series(1, 20) as i)",
        ),
        (
            "2,000 values in nested objects",
            200,
            "(select jsonb_build_object('items', jsonb_agg(jsonb_build_object('n', i))) \
             from generate_series(1, 999) as i) || '{\"n\": 0}'",
        ),
        ("2,000 headers", 200, "(select jsonb_object_agg('h' || i, i) from generate_series(1, 2000) as i)"),
    ] {
        let events = Events::new(events).with("headers", headers);
        world.fill(&events);
        let run = world.once(&[], events.count);
        let cpu_ms = run.cpu_seconds * 1000.0 / events.count as f64;
        let figures = [events.rate(&run), cpu_ms, run.peak_rss_mib].map(number);
        table.row(name, &[&[count(events.count)], &figures[..]].concat());
        floor::at_most("peak RSS", run.peak_rss_mib, 128.0);
    }
    table
}
