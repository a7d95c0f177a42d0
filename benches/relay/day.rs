//! What does a relay without a backlog cost the database, beside the loop that one would write by hand (`versus/steady.js`)?

use std::collections::HashMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::floor;
use crate::harness::{Direction, Pooler, Proc, Proxy};
use crate::latency::consume;
use crate::process::{backend_cpu_seconds, cpu_seconds, server_cpu_seconds};
use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::{Table, number, spread};
use crate::versus::{PLAIN_SOURCE, PLAIN_TABLE, install_loop};
use crate::world::{Events, PAYLOAD_BYTES, QUEUE, World, binary, payload, write_file};

const ROUNDS: usize = 3;
const SECONDS: usize = 4;

/// By this time a relay has prepared its statements.
const WARM_UP: Duration = Duration::from_millis(3500);

/// A relay replaces its sessions after this many seconds, so this time includes all that an idle relay does.
const SESSION_SECONDS: usize = 30;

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
    vec![
        beside_the_loop(world, &pooler_url),
        idle_in_all(world, &pooler_url),
        as_deployed(world),
        transfer(world),
    ]
}

fn beside_the_loop(world: &World, pooler_url: &str) -> Table {
    let script = install_loop("steady.js", include_str!("versus/steady.js"));
    world.execute(PLAIN_TABLE);
    let mut table = Table::new(
        &format!(
            "PostgreSQL's CPU time for the sessions of `run` and of [the loop](relay/versus/steady.js), over {} s in {ROUNDS} rounds.\n\
             Without `listen`, both poll every 100 ms. The relay has prepared its statements before.",
            scaled(SECONDS)
        ),
        &["shape", "outboxd, % of a core", "the loop", "ratio", "outboxd's median latency, ms", "the loop's"],
    );
    for shape in SHAPES {
        let url = if shape.has_pooler { pooler_url } else { &world.database.url };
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
    table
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

fn idle_in_all(world: &World, pooler_url: &str) -> Table {
    let seconds = scaled(SESSION_SECONDS);
    world.notify(false);
    world.fill(&Events::new(100_000).published());
    let mut table = Table::new(
        &format!(
            "The CPU time of the whole server over {seconds} s, beside 100,000 published events. This includes the relay's new\n\
             session, the polls before it has prepared its statements, and its checks of the table."
        ),
        &["an idle relay that polls every 100 ms", "PostgreSQL, % of a core", "the relay, % of a core"],
    );
    let cases =
        [("no relay", None), ("direct", Some(&*world.database.url)), ("behind a pooler", Some(pooler_url))];
    for (name, url) in cases {
        let relay = url.map(|url| start(world, &IDLE, url, None));
        table.row(name, &percent_of_core(world, relay.as_ref(), seconds).map(|it| format!("{it:.1}")));
    }
    table
}

/// Measures the table that `idle_in_all` has filled.
fn as_deployed(world: &World) -> Table {
    // The purge runs once a minute.
    let seconds = scaled(60);
    let mut table = Table::new(
        &format!(
            "The same over {seconds} s for [the recommended configuration](../docs/deploy.md#checklist-for-production): a poll a second,\n\
             metrics and retention."
        ),
        &["an idle relay", "PostgreSQL, % of a core", "the relay, % of a core"],
    );
    let mut measure = |name: &str| {
        let relay = world.outboxd(&[
            "run",
            "--interval=1s",
            "--min-age=0s",
            "--retention=30d",
            "--metrics-addr=127.0.0.1:0",
        ]);
        table.row(name, &percent_of_core(world, Some(&relay), seconds).map(number));
    };
    measure("no unfinished event");
    world.execute(&format!("select outbox_append('{QUEUE}', '{{}}', available_in => '1 day')"));
    measure("one event scheduled for tomorrow");
    table
}

/// Counts bytes, so the relays can run side by side.
fn transfer(world: &World) -> Table {
    const MONTH_SECONDS: f64 = 30.0 * 24.0 * 3600.0;
    let seconds = scaled(2 * SESSION_SECONDS);
    world.empty();
    let mut table = Table::new(
        &format!(
            "The transfer of an idle relay in 30 days, from its bytes over {seconds} s. The headers of TCP and TLS are not counted."
        ),
        &["`interval`", "from PostgreSQL, GB", "to PostgreSQL, GB"],
    );
    let relays = ["30s", "1s", "100ms"].map(|interval| {
        let (proxy, url) = Proxy::in_front_of(&world.database.url);
        let relay = world.outboxd(&["run", "--min-age=0s", "--interval", interval, "--database-url", &url]);
        (interval, proxy, relay)
    });
    thread::sleep(WARM_UP);
    let bytes = |proxy: &Proxy| [Direction::ToClient, Direction::ToServer].map(|it| proxy.bytes(it));
    let before = relays.each_ref().map(|(_, proxy, _)| bytes(proxy));
    thread::sleep(Duration::from_secs(seconds as u64));
    for ((interval, proxy, _), before) in relays.iter().zip(before) {
        let after = bytes(proxy);
        let gigabytes =
            [0, 1].map(|it| (after[it] - before[it]) as f64 / seconds as f64 * MONTH_SECONDS / 1e9);
        table.row(interval, &gigabytes.map(number));
    }
    table
}

/// Returns the CPU time of the whole server and that of the relay, after the relay has warmed up.
fn percent_of_core(world: &World, relay: Option<&Proc>, seconds: usize) -> [f64; 2] {
    thread::sleep(WARM_UP);
    let used = || [server_cpu_seconds(world.postgres), relay.map_or(0.0, cpu_seconds)];
    let before = used();
    thread::sleep(Duration::from_secs(seconds as u64));
    let after = used();
    [0, 1].map(|it| (after[it] - before[it]).max(0.0) * 100.0 / seconds as f64)
}
