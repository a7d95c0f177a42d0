//! Is the relay, at its defaults, as fast as the loop that one would write by hand (`versus/loop.js`)?

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::floor;
use crate::harness::Proc;
use crate::process::Run;
use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{Events, PAYLOAD_BYTES, World, binary, delayed, write_file};

const ROUNDS: usize = 5;
const PACKAGES: [&str; 2] = ["pg@8", "amqplib@2"];

/// The loop's table has only what the loop needs.
pub const PLAIN_TABLE: &str = "
    create table plain_outbox (
        id bigint generated always as identity primary key, event_id text not null unique, event_type text not null,
        payload text not null, ordering_key text, status text not null default 'WAITING',
        created_at timestamptz not null default now(), published_at timestamptz
    );
    create index on plain_outbox (id) where status = 'WAITING'";

pub const PLAIN_SOURCE: &str = r#"
    [[source]]
    table = "plain_outbox"
    pending = "status = 'WAITING'"
    done = "status = 'PUBLISHED', published_at = now()"
    order_by = "id"
    event_id = "event_id"
    event_type = "event_type"
    payload = "payload"
"#;

struct Shape {
    name: &'static str,
    events: usize,
    bytes: usize,
    key: &'static str,
    queue: &'static str,
    /// Round trips.
    database_ms: u64,
    broker_ms: u64,
    /// Whether the relay takes the loop's own table as a source.
    is_source: bool,
    /// With `0s`, the outbox keeps no second history beside that of the source's table.
    retention: &'static str,
    /// The floors for the ratio of the rates and for the relay's memory.
    ratio_min: f64,
    rss_max_mib: f64,
}

const NEAR: Shape = Shape {
    name: "both servers near",
    events: 50_000,
    bytes: PAYLOAD_BYTES,
    key: "null",
    queue: "classic",
    database_ms: 0,
    broker_ms: 0,
    is_source: false,
    retention: "none",
    ratio_min: 0.85,
    rss_max_mib: 36.0,
};

const QUORUM: Shape = Shape { queue: "quorum", ..NEAR };
const FAR_DATABASE: Shape = Shape { name: "database 20 ms away", database_ms: 20, ..NEAR };
const SOURCE: Shape =
    Shape { name: "the loop's table as a source", is_source: true, ratio_min: 0.65, ..NEAR };

const SHAPES: [Shape; 10] = [
    NEAR,
    QUORUM,
    Shape {
        name: "10 kB payloads",
        events: 10_000,
        bytes: 10_240,
        ratio_min: 1.25,
        rss_max_mib: 40.0,
        ..NEAR
    },
    FAR_DATABASE,
    Shape {
        name: "database 20 ms away, three events a key",
        key: "'order-' || n / 3",
        ratio_min: 0.7,
        ..FAR_DATABASE
    },
    Shape { name: "broker 20 ms away", broker_ms: 20, ..QUORUM },
    Shape { name: "broker 80 ms away", broker_ms: 80, ratio_min: 0.75, ..NEAR },
    SOURCE,
    Shape { name: "that source, `retention = \"0s\"`", retention: "0s", ratio_min: 0.75, ..SOURCE },
    Shape { name: "that source, database 20 ms away", database_ms: 20, ratio_min: 0.55, ..SOURCE },
];

/// A classic queue of RabbitMQ 3 is itself the bottleneck, so the broker's CPU time for a message limits the rate. The
/// relay's messages cost it more, because they carry `timestamp` and `app_id`, and the loop's do not. With both added to
/// the loop, the broker needs the same CPU time for either. With such a queue, a ratio has to reach only this share of
/// its floor.
const SHARE_ON_RABBITMQ_3: f64 = 0.8;

pub fn measure(world: &World) -> Vec<Table> {
    let script = install_loop("loop.js", include_str!("versus/loop.js"));
    let (_, rabbitmq) = world.servers.versions();
    world.execute(PLAIN_TABLE);
    let mut table = Table::new(
        &format!("`once` and [the loop](relay/versus/loop.js) drain the same backlog, in {ROUNDS} rounds."),
        &[
            "shape",
            "queue",
            "events",
            "outboxd, events/s",
            "the loop, events/s",
            "ratio",
            "outboxd's peak RSS, MiB",
        ],
    );
    for shape in SHAPES {
        let events = Events::new(shape.events).bytes(shape.bytes).keys(shape.key);
        let runs = drains(world, &shape, &events, &script);
        let [ours, theirs] = runs.each_ref().map(|runs| Rounds::of(runs, |it| events.rate(it)));
        let (ratios, rss) = (ours.over(&theirs), Rounds::of(&runs[0], |it| it.peak_rss_mib).highest());
        let cells = [
            shape.queue.into(),
            count(events.count),
            number(ours.median()),
            number(theirs.median()),
            spread(&ratios),
            number(rss),
        ];
        table.row(shape.name, &cells);
        let is_slow_queue = shape.queue == "classic" && rabbitmq.starts_with("3.");
        let share = if is_slow_queue { SHARE_ON_RABBITMQ_3 } else { 1.0 };
        floor::at_least("the ratio", ratios.median(), shape.ratio_min * share);
        floor::at_most("peak RSS", rss, shape.rss_max_mib);
    }
    vec![table]
}

/// Those of the relay, and those of the loop.
fn drains(world: &World, shape: &Shape, events: &Events, script: &Path) -> [Vec<Run>; 2] {
    let (database_url, _proxy) = delayed(&world.database.url, shape.database_ms);
    let (amqp_url, _proxy) = delayed(world.servers.amqp_url(), shape.broker_ms);
    let urls = [("DATABASE_URL", database_url.as_str()), ("AMQP_URL", &amqp_url)];
    let config = write_file("plain.toml", &format!("retention = '{}'{PLAIN_SOURCE}", shape.retention));
    let relay = match shape.is_source {
        true => (binary(), vec!["once", "--config", config.to_str().unwrap()], "plain_outbox"),
        false => (binary(), vec!["once"], "event_outbox"),
    };
    let programs = [relay, ("node".into(), vec![script.to_str().unwrap()], "plain_outbox")];
    in_turns(ROUNDS, &programs, |(program, arguments, table)| {
        world.new_queue(shape.queue);
        world.execute("truncate event_outbox, plain_outbox");
        world.insert(table, events);
        world.execute("checkpoint");
        let run = Run::of(Proc::spawn(program, arguments, &urls), 0);
        world.expect_messages(events.count);
        assert_eq!(world.number(&format!("select count(*) from {table} where status <> 'PUBLISHED'")), 0.0);
        run
    })
}

/// Writes a loop's script, with its packages beside it.
pub fn install_loop(name: &str, text: &str) -> PathBuf {
    let script = write_file(name, text);
    let mut npm = Command::new("npm");
    npm.args(["install", "--prefer-offline", "--no-audit", "--no-fund", "--prefix"]);
    let output =
        npm.arg(script.parent().unwrap()).args(PACKAGES).output().expect("the loop needs Node.js and npm");
    assert!(output.status.success(), "npm cannot install {PACKAGES:?}: {output:?}");
    script
}
