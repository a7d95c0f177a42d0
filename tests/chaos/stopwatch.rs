//! Measures how long a relay publishes nothing when its node is gone.
//!
//! The run's relays cannot show that: their timeouts are short, and each takes over the others' events. So one more
//! relay is started, with the default timeouts and a table of its own. Its queue's leader is on its node, and is lost
//! with it.

use std::time::{Duration, Instant};
use std::{fs, thread};

use postgres::Client;

use crate::harness::{AmqpValue, Broker, Database, Proc, unique, wait_until};
use crate::ledger::Failover;
use crate::world::{self, DEADLINE, OUTBOXD, World, lock};

/// The pause between two events.
const PAUSE: Duration = Duration::from_millis(50);

/// How long the next publish is waited for: longer than RabbitMQ waits for a silent peer by default.
const PATIENCE: Duration = Duration::from_secs(120);

pub struct Stopwatch<'a> {
    world: &'a World,
    relay: Proc,
    queue: String,
    client: Client,
    _database: Database,
}

impl<'a> Stopwatch<'a> {
    /// Starts a relay that knows all nodes and publishes through this one.
    pub fn start(world: &'a World, node: usize) -> Stopwatch<'a> {
        let database = lock(&world.postgres).database();
        world::init(&database, &[]);
        let queue = unique("stopwatch");
        let quorum = ("x-queue-type", AmqpValue::LongString("quorum".into()));
        Broker::open(&world.broker_urls[node]).declare_queue(&queue, &[quorum]);
        let (url, broker) = (database.url.clone(), world::amqp_url(&world.node_ports));
        let arguments = ["run", "--interval", "100ms", "--min-age", "0s"];
        let spawn = || Proc::spawn(OUTBOXD, &arguments, &[("DATABASE_URL", &url), ("AMQP_URL", &broker)]);
        let client = database.connect();
        let mut stopwatch = Stopwatch { world, relay: spawn(), queue, client, _database: database };
        // A relay chooses its node at random, so it is restarted until it has chosen `node`.
        wait_until("a relay on the node to be struck", DEADLINE, || {
            assert!(stopwatch.publishes(), "nothing is published on a whole cluster:\n{}", stopwatch.relay);
            if world.node_of(stopwatch.relay.id()) == Some(node) {
                return Some(());
            }
            stopwatch.relay = spawn();
            None
        });
        stopwatch
    }

    /// The longest time without a publish, from before `strike` until an event written after it is published.
    pub fn time(mut self, fault: &str, strike: impl FnOnce() + Send) -> Failover {
        let first = self.write();
        assert!(self.publishes(), "nothing is published on a whole cluster:\n{}", self.relay);
        thread::scope(|scope| {
            let striking = scope.spawn(strike);
            while !striking.is_finished() {
                self.write();
            }
        });
        let longest = "select (1000 * extract(epoch from max(gap)))::bigint from ( \
            select published_at - lag(published_at) over (order by published_at) as gap \
            from event_outbox where id >= $1) as gaps";
        let took = self.publishes().then(|| self.number(longest, first) as u64);
        let log = self.world.folder.join(format!("log-{}-{fault}", self.queue));
        fs::write(log, self.relay.output().1).expect("a relay's log");
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        Failover { fault: fault.into(), took, load: load.split(' ').next().unwrap_or_default().into() }
    }

    /// Writes events until one of them is published. Returns false if none is within `PATIENCE`.
    fn publishes(&mut self) -> bool {
        let (began, first) = (Instant::now(), self.write());
        while self.number("select count(published_at) from event_outbox where id >= $1", first) == 0 {
            if began.elapsed() > PATIENCE {
                return false;
            }
            self.write();
        }
        true
    }

    /// Writes an event, waits for `PAUSE`, and returns the row's id.
    fn write(&mut self) -> i64 {
        let sql =
            "insert into event_outbox (event_id, event_type, payload) values ($1, $2, '{}') returning id";
        let row = self.client.query_one(sql, &[&ulid::Ulid::generate().to_string(), &self.queue]);
        thread::sleep(PAUSE);
        row.expect("an event").get(0)
    }

    fn number(&mut self, sql: &str, id: i64) -> i64 {
        self.client.query_one(sql, &[&id]).expect(sql).get(0)
    }
}
