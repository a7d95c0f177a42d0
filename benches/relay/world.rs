//! What each group starts with: a database of its own with an outbox, an empty queue, and the binary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use outboxd::Settings;
use outboxd::config::Builder;
use sha2::{Digest, Sha256};

use crate::harness::{AmqpValue, Cluster, Database, Direction, Postgres, Proc, Proxy, Servers, wait_until};
use crate::process::Run;
use crate::rounds::scaled;

/// Another binary to measure, such as a static one: `make bench BINARY=...`.
pub fn other_binary() -> Option<String> {
    std::env::var("OUTBOXD_BENCH_BINARY").ok().filter(|path| !path.is_empty())
}

/// The binary that is measured.
pub fn binary() -> String {
    other_binary().unwrap_or_else(|| env!("CARGO_BIN_EXE_outboxd").into())
}

/// The queue, and the type of the events that go there without any route.
pub const QUEUE: &str = "bench";

pub const PAYLOAD_BYTES: usize = 512;

/// Far beyond what any program takes here.
pub const DEADLINE: Duration = Duration::from_secs(300);

/// For what takes a moment.
pub const SOON: Duration = Duration::from_secs(30);

/// Events to insert. They are an hour old, so they are due at the default `min_age`.
#[derive(Clone)]
pub struct Events {
    pub count: usize,
    pub bytes: usize,
    event_type: &'static str,
    columns: Vec<(&'static str, &'static str)>,
}

impl Events {
    pub fn new(count: usize) -> Self {
        let columns = vec![("created_at", "clock_timestamp() - interval '1 hour'")];
        Self { count: scaled(count), bytes: PAYLOAD_BYTES, event_type: QUEUE, columns }
    }

    pub fn bytes(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }

    pub fn of_type(self, event_type: &'static str) -> Self {
        Self { event_type, ..self }
    }

    /// Sets a column to an SQL expression, in which `n` counts the events from 0.
    pub fn with(mut self, column: &'static str, value: &'static str) -> Self {
        self.columns.push((column, value));
        self
    }

    pub fn keys(self, key: &'static str) -> Self {
        self.with("ordering_key", key)
    }

    /// Gives the events the current time, so that a relay waits `min_age` for them.
    pub fn young(mut self) -> Self {
        self.columns.retain(|(column, _)| *column != "created_at");
        self
    }

    pub fn published(self) -> Self {
        self.with("status", "'PUBLISHED'").with("published_at", "clock_timestamp() - interval '59 minutes'")
    }

    /// Events a second.
    pub fn rate(&self, run: &Run) -> f64 {
        self.count as f64 / run.seconds
    }
}

pub struct World<'a> {
    pub servers: &'a Servers,
    pub postgres: &'a Postgres,
    pub database: Database,
    /// For the library, with a `min_age` of zero.
    pub settings: Settings,
}

impl<'a> World<'a> {
    pub fn new(servers: &'a Servers) -> Self {
        Self::on(servers, servers.postgres().unwrap())
    }

    /// Puts the database on this server, for a group that needs other server settings than the rest.
    pub fn on(servers: &'a Servers, postgres: &'a Postgres) -> Self {
        // Dropped with its group, so that autovacuum does not work on it during the next one.
        let database = Cluster::new(postgres.url("postgres"), false).database();
        let settings = builder(&database.url, servers.amqp_url()).build().unwrap();
        outboxd::outbox::init_with(&settings).unwrap();
        let world = Self { servers, postgres, database, settings };
        world.new_queue("classic");
        world
    }

    pub fn execute(&self, sql: &str) {
        self.database.connect().batch_execute(sql).unwrap();
    }

    /// The result of a query for one number.
    pub fn number(&self, sql: &str) -> f64 {
        self.database.connect().query_one(&format!("select ({sql})::float8"), &[]).unwrap().get(0)
    }

    pub fn pages_read<T>(&self, work: impl FnOnce() -> T) -> (f64, T) {
        let so_far = || {
            // A session may keep its counts to itself until it ends.
            let sessions = "select count(*) from pg_stat_activity where datname = current_database()";
            wait_until("the other sessions end", SOON, || (self.number(sessions) == 1.0).then_some(()));
            self.number(
                "select sum(heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit)
             from pg_statio_user_tables where relname in ('event_outbox', 'event_inbox')",
            )
        };
        let before = so_far();
        let result = work();
        (so_far() - before, result)
    }

    /// Empties the outbox and the queue.
    pub fn empty(&self) {
        self.execute("truncate event_outbox restart identity");
        self.new_queue("classic");
    }

    /// Leaves only these events in the outbox, and the servers with nothing to write.
    pub fn fill(&self, events: &Events) {
        self.empty();
        self.insert("event_outbox", events);
        self.execute("checkpoint");
    }

    /// Adds events, and vacuums as autovacuum would.
    pub fn insert(&self, table: &str, events: &Events) {
        self.insert_unanalysed(table, events);
        self.execute(&format!("vacuum analyze {table}"));
    }

    /// Adds events, and leaves the statistics as they are.
    pub fn insert_unanalysed(&self, table: &str, events: &Events) {
        let (names, values): (Vec<_>, Vec<_>) = events.columns.iter().copied().unzip();
        let (names, values, last) = (names.join(", "), values.join(", "), events.count - 1);
        let sql = format!(
            "insert into {table} (event_id, event_type, payload, {names})
             select lpad((n + 1 + (select coalesce(max(id), 0) from {table}))::text, 26, '0'), $1, $2, {values}
             from generate_series(0, {last}) as n"
        );
        self.database.connect().execute(&sql, &[&events.event_type, &payload(events.bytes)]).unwrap();
    }

    /// Keeps autovacuum's reads and writes out of a figure.
    pub fn disable_autovacuum(&self) {
        self.execute("alter table event_outbox set (autovacuum_enabled = off)");
    }

    /// Adds or removes the trigger of `init --notify`.
    pub fn notify(&self, on: bool) {
        self.execute("drop function if exists event_outbox_notify cascade");
        if on {
            outboxd::outbox::init_notify_with(&self.settings).unwrap();
        }
    }

    pub fn new_queue(&self, kind: &str) {
        let broker = self.servers.broker();
        broker.delete_queue(QUEUE);
        broker.declare_queue(QUEUE, &[("x-queue-type", AmqpValue::LongString(kind.into()))]);
    }

    /// Fails unless the queue gets exactly so many messages.
    pub fn expect_messages(&self, count: usize) {
        assert_eq!(self.messages(count), count);
    }

    /// Waits until the queue has at least so many messages, and returns their number.
    pub fn messages(&self, least: usize) -> usize {
        let broker = self.servers.broker();
        let arrived = || Some(broker.queue_len(QUEUE) as usize).filter(|it| *it >= least);
        wait_until("all messages are in the queue", SOON, arrived)
    }

    pub fn outboxd(&self, arguments: &[&str]) -> Proc {
        Proc::spawn(
            binary(),
            arguments,
            &[("DATABASE_URL", &self.database.url), ("AMQP_URL", self.servers.amqp_url())],
        )
    }

    /// `outboxd once`, which has to publish so many events.
    pub fn once(&self, flags: &[&str], count: usize) -> Run {
        let run = Run::of(self.outboxd(&[&["once"], flags].concat()), 0);
        self.expect_messages(count);
        run
    }

    /// `outboxd run`, after it has published one event.
    pub fn running(&self, flags: &[&str]) -> Proc {
        self.new_queue("classic");
        self.insert("event_outbox", &Events::new(1));
        let relay = self.outboxd(&[&["run"], flags].concat());
        self.expect_messages(1);
        relay
    }
}

/// A URL of the same server at a distance. It works as long as the proxy lives.
pub fn delayed(url: &str, round_trip_ms: u64) -> (String, Option<Proxy>) {
    if round_trip_ms == 0 {
        return (url.into(), None);
    }
    let (proxy, url) = Proxy::in_front_of(url);
    for direction in [Direction::ToServer, Direction::ToClient] {
        proxy.delay(direction, Duration::from_millis(round_trip_ms) / 2);
    }
    (url, Some(proxy))
}

/// Hex text, which hardly compresses. Events can share it, since neither server compresses across them.
pub fn payload(bytes: usize) -> String {
    // It repeats after 128 KiB, which is further than pglz or lz4 looks back.
    let random = (0..2048_u32).flat_map(|n| Sha256::digest(n.to_be_bytes()));
    let block: String = random.take(bytes).map(|byte| format!("{byte:02x}")).collect();
    block.repeat(bytes.div_ceil(block.len()))[..bytes].into()
}

/// Writes a file under `target`.
pub fn write_file(name: &str, text: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("bench");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join(name), text).unwrap();
    folder.join(name)
}

/// Begins the settings of a relay that runs inside the benchmark's process.
pub fn builder(database_url: &str, amqp_url: &str) -> Builder {
    Settings::builder(database_url, amqp_url).min_age(Duration::ZERO)
}
