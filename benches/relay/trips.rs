//! For how many round trips to the database does each command wait, one after another?

use crate::floor;
use crate::harness::Proc;
use crate::process::Run;
use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::Table;
use crate::versus::{PLAIN_SOURCE, PLAIN_TABLE};
use crate::world::{Events, World, binary, delayed, write_file};

const ROUNDS: usize = 3;
const FAR_MS: u64 = 50;
const EVENTS: usize = 100;
const TENANTS: usize = 20;

#[derive(Clone, Copy)]
enum Scene {
    Idle,
    Events,
    Keys,
    IdleSource,
    Source,
    IdleTenants,
}

/// Each case has the command, what it finds, its exit code, and the floor of its trips.
const CASES: [(&str, Scene, i32, f64); 15] = [
    ("once", Scene::Idle, 0, 16.0),
    ("once", Scene::Events, 0, 18.0),
    ("once", Scene::Keys, 0, 24.0),
    ("once", Scene::IdleSource, 0, 19.0),
    ("once", Scene::Source, 0, 27.0),
    ("list --status waiting", Scene::Events, 0, 10.0),
    ("show row:1", Scene::Events, 0, 15.0),
    ("purge --older-than 30d", Scene::Events, 0, 14.0),
    ("status", Scene::Events, 0, 26.0),
    ("alerts", Scene::Events, 75, 17.0),
    ("alerts", Scene::Source, 75, 27.0),
    ("check", Scene::Events, 0, 60.0),
    ("check", Scene::Source, 0, 100.0),
    ("check", Scene::IdleTenants, 0, 260.0),
    ("init", Scene::Idle, 0, 30.0),
];

/// The proxy's timer is a little late at each trip, so a count may be this much too high.
const NOISE: f64 = 1.05;

pub fn measure(world: &World) -> Vec<Table> {
    world.execute(PLAIN_TABLE);
    for n in 0..scaled(TENANTS) {
        world.execute(&format!(
            "create schema tenant_{n} create table plain_outbox (like public.plain_outbox including all)"
        ));
    }
    let mut table = Table::new(
        &format!(
            "The round trips are the time that a command takes longer with the database {FAR_MS} ms away, divided by\n\
             {FAR_MS} ms, in {ROUNDS} rounds. They include a login without a password, but not the handshakes of TCP and TLS."
        ),
        &["command", "it finds", "round trips"],
    );
    for (command, scene, code, trips_max) in CASES {
        let [near, far] = in_turns(ROUNDS, &[0, FAR_MS], |ms| milliseconds(world, command, scene, code, *ms));
        let trips = (Rounds(far).minus(&Rounds(near)).median() / FAR_MS as f64).round();
        table.row(&format!("`{command}`"), &[scene.label(), trips.to_string()]);
        floor::at_most("the number of round trips", trips, (trips_max * NOISE).round());
    }
    vec![table]
}

fn milliseconds(world: &World, command: &str, scene: Scene, code: i32, distance_ms: u64) -> f64 {
    let file = write_file("trips.toml", &scene.set_up(world));
    let (url, _proxy) = delayed(&world.database.url, distance_ms);
    let variables = [
        ("DATABASE_URL", url.as_str()),
        ("AMQP_URL", world.servers.amqp_url()),
        ("OUTBOXD_CONFIG", file.to_str().unwrap()),
    ];
    Run::of(Proc::spawn(binary(), &Vec::from_iter(command.split(' ')), &variables), code).seconds * 1000.0
}

impl Scene {
    fn label(self) -> String {
        match self {
            Self::Idle => "an empty outbox".into(),
            Self::Events => format!("{EVENTS} events"),
            Self::Keys => format!("{EVENTS} events, three for each key"),
            Self::IdleSource => "an empty source".into(),
            Self::Source => format!("{EVENTS} rows in a source"),
            Self::IdleTenants => format!("{TENANTS} tenants with an empty source each"),
        }
    }

    /// Fills the tables, and returns the configuration.
    fn set_up(self, world: &World) -> String {
        world.empty();
        world.execute("truncate plain_outbox");
        let events = Events::new(EVENTS);
        match self {
            Self::Events => world.insert("event_outbox", &events),
            Self::Keys => world.insert("event_outbox", &events.keys("'order-' || n / 3")),
            Self::Source => world.insert("plain_outbox", &events),
            Self::Idle | Self::IdleSource | Self::IdleTenants => {}
        }
        match self {
            Self::Idle | Self::Events | Self::Keys => String::new(),
            Self::IdleSource | Self::Source => PLAIN_SOURCE.into(),
            Self::IdleTenants => PLAIN_SOURCE.replace("plain_outbox", "tenant_*.plain_outbox"),
        }
    }
}
