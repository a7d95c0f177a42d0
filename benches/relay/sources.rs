//! What does it cost to relay from the application's own table, and from those of many tenants?

use outboxd::relay::Relay;

use crate::floor;
use crate::process::Run;
use crate::rounds::{Rounds, in_turns, scaled};
use crate::scheduled::polls_ms;
use crate::table::{Table, count, number, spread};
use crate::world::{Events, QUEUE, World, payload, write_file};

/// The hard case: no index finds the pending rows, and there are no statistics.
const COLUMNS: &str = "(
    id uuid primary key default gen_random_uuid(), type text not null, content jsonb not null,
    occurred_at timestamptz not null default clock_timestamp(), processed_at timestamptz
) with (autovacuum_enabled = off)";

const ROUNDS: usize = 3;
const POLLS: usize = 11;
const RSS_MAX_MIB: f64 = 44.0;

pub fn measure(world: &World) -> Vec<Table> {
    vec![drains(world), tenants(world)]
}

fn drains(world: &World) -> Table {
    let mut table = Table::new(
        &format!(
            "A drain through a source without an index or statistics: {ROUNDS} rounds of the small one, and one of the large."
        ),
        &["rows", "events/s", "over the rate from the outbox", "peak RSS, MiB"],
    );
    let events = Events::new(30_000);
    let drains = [from_source, from_outbox];
    let runs = in_turns(ROUNDS, &drains, |drain| drain(world, &events));
    let [moved, direct] = runs.each_ref().map(|runs| Rounds::of(runs, |it| events.rate(it)));
    let (ratios, rss) = (moved.over(&direct), Rounds::of(&runs[0], |it| it.peak_rss_mib).highest());
    table.row(&count(events.count), &[number(moved.median()), spread(&ratios), number(rss)]);
    floor::at_least("the ratio", ratios.median(), 0.55);
    floor::at_most("peak RSS", rss, RSS_MAX_MIB);

    let events = Events::new(500_000);
    let run = from_source(world, &events);
    let (rate, rss) = (number(events.rate(&run)), run.peak_rss_mib);
    table.row(&count(events.count), &[rate, String::new(), number(rss)]);
    floor::at_most("peak RSS", rss, RSS_MAX_MIB);
    table
}

fn from_outbox(world: &World, events: &Events) -> Run {
    world.fill(events);
    world.once(&[], events.count)
}

fn from_source(world: &World, events: &Events) -> Run {
    world.empty();
    // A JSON string, whose quotes count.
    let (text, rows) = (payload(events.bytes - 2), events.count);
    world.execute(&format!(
        "create table messages {COLUMNS};
         insert into messages (type, content) select '{QUEUE}', '\"{text}\"' from generate_series(1, {rows})"
    ));
    world.execute("checkpoint");
    let file = write_file("source.toml", &source("messages"));
    let run = world.once(&["--config", file.to_str().unwrap()], rows);
    world.execute("drop table messages");
    run
}

fn tenants(world: &World) -> Table {
    world.empty();
    let (tenants, mut client) = (scaled(200), world.database.connect());
    for n in 0..tenants {
        client.batch_execute(&format!("create schema tenant_{n} create table messages {COLUMNS}")).unwrap();
    }
    let mut table = Table::new(
        &format!("{POLLS} idle polls of a source with a schema for each tenant."),
        &["tenants", "a poll, ms", "over that of one"],
    );
    let [one, all] = ["tenant_0.messages", "tenant_*.messages"].map(|pattern| {
        let builder = crate::world::builder(&world.database.url, world.servers.amqp_url());
        let settings = builder.toml(&source(pattern)).unwrap().build().unwrap();
        polls_ms(Relay::with(settings), POLLS)
    });
    let ratio = all.median() / one.median();
    table.row("1", &[spread(&one), number(1.0)]);
    table.row(&count(tenants), &[spread(&all), number(ratio)]);
    floor::at_most("the ratio", ratio, 20.0);
    table
}

fn source(table: &str) -> String {
    format!(
        "[[source]]\ntable = '{table}'\npending = 'processed_at is null'\ndone = 'processed_at = now()'\n\
         order_by = 'occurred_at'\nevent_id = 'id'\nevent_type = 'type'\npayload = 'content'\n"
    )
}
