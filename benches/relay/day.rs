//! What do warm polls cost the database, beside those of the loop that one would write by hand (`versus/steady.js`)?
//!
//! A round is shorter than a session, and has no metrics and no retention. The group `footprint` counts those too.

use std::collections::HashMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::floor;
use crate::harness::{Pooler, Proc};
use crate::latency::consume;
use crate::process::backend_cpu_seconds;
use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::{Table, number, spread};
use crate::versus::{PLAIN_SOURCE, PLAIN_TABLE, install_loop};
use crate::world::{PAYLOAD_BYTES, QUEUE, World, binary, payload, write_file};

const ROUNDS: usize = 3;
const SECONDS: usize = 4;

/// By this time a relay has prepared its statements.
const WARM_UP: Duration = Duration::from_millis(3500);

const PLAIN_TRIGGER: &str = "
    create function notify_loop() returns trigger language plpgsql as 'begin notify plain_outbox; return null; end';
    create trigger notify_loop after insert on plain_outbox execute function notify_loop()";

struct Shape {
    name: &'static str,
    events_per_second: u32,
    has_keys: bool,
    has_pooler: bool,
    /// Whether the relay takes the loop's own table as a source.
    is_source: bool,
    /// Whether each commit wakes the relay and the loop. Otherwise both poll every 100 ms.
    listens: bool,
    /// The floor for the ratio of the CPU times.
    ratio_max: f64,
}

const IDLE: Shape = Shape {
    name: "idle",
    events_per_second: 0,
    has_keys: false,
    has_pooler: false,
    is_source: false,
    listens: false,
    ratio_max: 2.6,
};

const TRICKLE: Shape = Shape { name: "20 events a second", events_per_second: 20, ..IDLE };

const SHAPES: [Shape; 10] = [
    IDLE,
    Shape { name: "idle, behind a pooler", has_pooler: true, ..IDLE },
    Shape { name: "idle, with a source", is_source: true, ratio_max: 5.0, ..IDLE },
    TRICKLE,
    Shape { name: "20 a second, with keys", has_keys: true, ratio_max: 3.0, ..TRICKLE },
    Shape { name: "20 a second, behind a pooler", has_pooler: true, ratio_max: 5.5, ..TRICKLE },
    Shape { name: "20 a second, from a source", is_source: true, ratio_max: 9.0, ..TRICKLE },
    Shape {
        name: "20 a second, from a source behind a pooler",
        is_source: true,
        has_pooler: true,
        ratio_max: 13.0,
        ..TRICKLE
    },
    Shape { name: "20 a second, `listen`", listens: true, ..TRICKLE },
    Shape { name: "200 a second, `listen`", events_per_second: 200, listens: true, ratio_max: 2.4, ..IDLE },
];

struct Cost {
    percent_of_core: f64,
    /// The median time from a commit to the consumer, or zero without events.
    delay_ms: f64,
}

pub fn measure(world: &World) -> Vec<Table> {
    let pooler = Pooler::to(world.postgres.port(), &[]);
    let pooler_url = pooler.url(&world.database.name);
    let script = install_loop("steady.js", include_str!("versus/steady.js"));
    world.execute(PLAIN_TABLE);
    let mut table = Table::new(
        &format!(
            "PostgreSQL's CPU time for the sessions of `run` and of [the loop](relay/versus/steady.js), over {} s in {ROUNDS} rounds.\n\
             Without `listen`, both poll every 100 ms. The relay has logged in, checked the table and prepared its statements before.\n\
             [An ordinary day](#an-ordinary-day) has the whole cost.",
            scaled(SECONDS)
        ),
        &["shape", "outboxd, % of a core", "the loop", "ratio", "outboxd's median latency, ms", "the loop's"],
    );
    for shape in SHAPES {
        let url = if shape.has_pooler { &pooler_url } else { &world.database.url };
        let costs = in_turns(ROUNDS, &[None, Some(&*script)], |script| cost(world, &shape, url, *script));
        let [ours, theirs] = costs.each_ref().map(|costs| Rounds::of(costs, |it| it.percent_of_core));
        let [our_delay, their_delay] = costs.each_ref().map(|costs| match shape.events_per_second {
            0 => String::new(),
            _ => number(Rounds::of(costs, |it| it.delay_ms).median()),
        });
        let ratios = ours.over(&theirs);
        let cells = [number(ours.median()), number(theirs.median()), spread(&ratios), our_delay, their_delay];
        table.row(shape.name, &cells);
        floor::at_most("the ratio", ratios.median(), shape.ratio_max);
    }
    vec![table]
}

/// Measures the loop if its `script` is given, and otherwise the relay.
fn cost(world: &World, shape: &Shape, database_url: &str, script: Option<&Path>) -> Cost {
    world.empty();
    world.notify(shape.listens);
    world.execute("truncate plain_outbox; drop function if exists notify_loop cascade");
    if shape.listens {
        world.execute(PLAIN_TRIGGER);
    }
    let _program = start(world, shape, database_url, script);
    let table = if shape.is_source || script.is_some() { "plain_outbox" } else { "event_outbox" };
    let mut writer = Writer { client: world.database.connect(), shape, table, written: 0 };

    let measured = Duration::from_secs(scaled(SECONDS) as u64);
    let (url, count) =
        (world.servers.amqp_url().to_owned(), writer.events_in(WARM_UP) + writer.events_in(measured));
    let consumer = thread::spawn(move || consume(&url, count));
    writer.write_for(WARM_UP);
    let (before, began) = (cpu_of_other_sessions(&mut writer.client), Instant::now());
    let commits = writer.write_for(measured);
    let (after, took) = (cpu_of_other_sessions(&mut writer.client), began.elapsed());
    let used: f64 =
        after.iter().map(|(backend, seconds)| seconds - before.get(backend).unwrap_or(&0.0)).sum();

    let arrivals = consumer.join().unwrap();
    let delay_ms =
        |(id, at): &(String, Instant)| arrivals[id].saturating_duration_since(*at).as_secs_f64() * 1000.0;
    Cost {
        percent_of_core: 100.0 * used / took.as_secs_f64(),
        delay_ms: if commits.is_empty() { 0.0 } else { Rounds::of(&commits, delay_ms).median() },
    }
}

fn start(world: &World, shape: &Shape, database_url: &str, script: Option<&Path>) -> Proc {
    let poll_ms = if shape.listens { "30000" } else { "100" };
    let mut environment = vec![("DATABASE_URL", database_url), ("AMQP_URL", world.servers.amqp_url())];
    if let Some(script) = script {
        environment.push(("POLL_MS", poll_ms));
        environment.extend(shape.listens.then_some(("CHANNEL", "plain_outbox")));
        environment.extend(shape.has_pooler.then_some(("HAS_POOLER", "yes")));
        return Proc::spawn("node", &[script.to_str().unwrap()], &environment);
    }
    let source = if shape.is_source { PLAIN_SOURCE } else { "" };
    let settings = format!("interval = '{poll_ms}ms'\nmin_age = '0s'\nlisten = {}\n{source}", shape.listens);
    let config = write_file("day.toml", &settings);
    Proc::spawn(binary(), &["run", "--config", config.to_str().unwrap()], &environment)
}

fn cpu_of_other_sessions(client: &mut Client) -> HashMap<i32, f64> {
    let sql = "select pid from pg_stat_activity
        where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()";
    let backends = client.query(sql, &[]).unwrap().into_iter().map(|row| row.get::<_, i32>(0));
    backends.map(|backend| (backend, backend_cpu_seconds(backend.unsigned_abs()))).collect()
}

/// Commits one event at a time, at the shape's rate.
struct Writer<'a> {
    client: Client,
    shape: &'a Shape,
    table: &'a str,
    written: usize,
}

impl Writer<'_> {
    fn events_in(&self, time: Duration) -> usize {
        (time * self.shape.events_per_second).as_secs() as usize
    }

    /// Returns the id of each event, and the time at which its commit returned.
    fn write_for(&mut self, time: Duration) -> Vec<(String, Instant)> {
        let sql = format!(
            "insert into {} (event_id, event_type, payload, ordering_key) values ($1, '{QUEUE}', $2, $3)",
            self.table
        );
        let (began, payload, mut commits) = (Instant::now(), payload(PAYLOAD_BYTES), Vec::new());
        for slot in 0..self.events_in(time) {
            // Each event gets another place within its slot, so that the events do not keep step with the polls.
            let place = (slot as f64 * std::f64::consts::SQRT_2).fract();
            let due =
                Duration::from_secs_f64((slot as f64 + place) / f64::from(self.shape.events_per_second));
            thread::sleep(due.saturating_sub(began.elapsed()));
            self.written += 1;
            let event_id = format!("{:026}", self.written);
            let key = self.shape.has_keys.then(|| format!("order-{}", self.written));
            self.client.execute(&sql, &[&event_id, &payload, &key]).unwrap();
            commits.push((event_id, Instant::now()));
        }
        thread::sleep(time.saturating_sub(began.elapsed()));
        commits
    }
}
