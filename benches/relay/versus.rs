//! The relay at its defaults against the loop that one would write by hand (`versus/loop.js`), each from its process's start
//! to its end. The loop has a table with only what it needs. Who goes first changes with each round.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::bare::Bare;
use crate::drain::{Drain, drain};
use crate::ground::{Ground, QUEUE, payload};
use crate::harness::Direction;
use crate::page::{self, Figure, Page, count, median, with_unit};

const ROUNDS: usize = 5;
const PACKAGES: [&str; 2] = ["pg@8", "amqplib@2"];

const PLAIN_TABLE: &str = "
    drop table if exists plain_outbox;
    create table plain_outbox (
        id bigint generated always as identity primary key, event_id text not null unique, event_type text not null,
        payload text not null, status text not null default 'WAITING', created_at timestamptz not null default now(),
        published_at timestamptz
    );
    create index on plain_outbox (id) where status = 'WAITING';
    insert into plain_outbox (event_id, event_type, payload) select event_id, event_type, payload from event_outbox";

struct Case {
    name: &'static str,
    events: usize,
    bytes: usize,
    round_trip_ms: u64,
    /// The least ratio to the loop, with RabbitMQ 3 and with later ones; and the same to a bare publisher.
    goal: [f64; 2],
    goal_bare: Option<[f64; 2]>,
    rss_max_mib: f64,
}

const NEAR: Case = Case {
    name: "near",
    events: 50_000,
    bytes: 500,
    round_trip_ms: 0,
    goal: [1.0, 1.2],
    goal_bare: None,
    rss_max_mib: 32.0,
};

const CASES: [Case; 3] = [
    NEAR,
    Case { name: "database 20 ms away", round_trip_ms: 20, goal: [0.95, 0.9], ..NEAR },
    Case {
        name: "large",
        events: 20_000,
        bytes: 10_000,
        goal: [1.0, 1.0],
        goal_bare: Some([0.85, 0.6]),
        rss_max_mib: 40.0,
        ..NEAR
    },
];

/// The relay's drain, and the seconds of the loop and of the bare publisher.
type Round = (Drain, f64, Option<f64>);

pub fn measure(ground: &Ground, page: &mut Page) {
    let Some(script) = install() else {
        return println!(
            "not measured: the loop needs node and npm, and the packages {}",
            PACKAGES.join(" and ")
        );
    };
    let newer = usize::from(!ground.broker.version().starts_with("3."));
    for case in CASES {
        let (proxy, far) = ground.database_proxy();
        for direction in [Direction::ToServer, Direction::ToClient] {
            proxy.delay(direction, Duration::from_millis(case.round_trip_ms / 2));
        }
        let url = if case.round_trip_ms > 0 { &far } else { &ground.database.url };
        let mut node = Command::new("node");
        node.arg(&script).env("DATABASE_URL", url).env("AMQP_URL", ground.servers.amqp_url());
        let rounds: Vec<Round> =
            (0..ROUNDS).map(|n| round(ground, &case, url, &mut node, n % 2 == 0)).collect();

        let name = format!("{}, {} events of {} bytes", case.name, count(case.events), count(case.bytes));
        let middle = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
        let against = |who: &str, seconds: fn(&Round) -> f64| {
            Figure::new(&name, case.events as f64 / middle(|it| it.0.seconds), "events/s")
                .beside(format!("{who}: {}", with_unit(case.events as f64 / middle(seconds), "events/s")))
                .ratios(&rounds.iter().map(|it| seconds(it) / it.0.seconds).collect::<Vec<_>>())
        };
        page.add(against("the loop", |it| it.1).at_least(case.goal[newer]));
        if case.round_trip_ms == 0 {
            let bare = against("a bare publisher", |it| it.2.unwrap());
            page.add(case.goal_bare.into_iter().fold(bare, |bare, goal| bare.at_least(goal[newer])));
        }
        let rss = middle(|it| it.0.peak_rss_mib);
        page.add(Figure::new(format!("{name}: the relay's peak RSS"), rss, "MiB").at_most(case.rss_max_mib));
    }
}

fn round(ground: &Ground, case: &Case, url: &str, node: &mut Command, relay_first: bool) -> Round {
    ground.fill(case.events, case.bytes);
    let mut client = ground.database.connect();
    for sql in [PLAIN_TABLE, "vacuum analyze plain_outbox", "checkpoint"] {
        client.batch_execute(sql).unwrap();
    }
    let arrived = || {
        assert_eq!(ground.broker.queue_len(QUEUE) as usize, case.events);
        ground.renew_queue();
    };
    let mut by_hand = || {
        let started = Instant::now();
        assert!(node.status().unwrap().success());
        let seconds = started.elapsed().as_secs_f64();
        arrived();
        seconds
    };
    let before = (!relay_first).then(&mut by_hand);
    let ours = drain(ground, url);
    arrived();
    let theirs = before.unwrap_or_else(by_hand);
    assert_eq!(ground.count("status = 'PUBLISHED'"), case.events);
    let (broker, port, body) =
        (&ground.config.broker, ground.servers.rabbit().unwrap().port(), payload(case.bytes));
    let bare = Bare { port, workers: broker.workers, window: broker.window, body: body.as_bytes() };
    let bare = (case.round_trip_ms == 0).then(|| bare.publish(case.events)).inspect(|_| arrived());
    println!("{}: outboxd {:.2} s, the loop {theirs:.2} s", case.name, ours.seconds);
    (ours, theirs, bare)
}

/// The loop's script, with its packages beside it.
fn install() -> Option<PathBuf> {
    let folder = page::folder().join("loop");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("loop.js"), include_str!("versus/loop.js")).unwrap();
    let mut npm = Command::new("npm");
    npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"]).arg(&folder).args(PACKAGES);
    npm.status().ok()?.success().then(|| folder.join("loop.js"))
}
