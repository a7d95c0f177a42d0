//! The servers under test: the run's own database and broker, and the proxies ("roads") that lead to them.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use amiquip::{
    AmqpProperties, AmqpValue, Connection, ExchangeDeclareOptions, ExchangeType, FieldTable, Publish,
    QueueDeclareOptions, QueueDeleteOptions,
};
use postgres::{Client, NoTls};

use crate::harness::{Database, Nodes, Postgres, PostgresOptions, Proc, Proxy, Rabbit, manual};
use crate::inbox::Inbox;
use crate::setting::{self, BRITTLE, BROKER_PASSWORD, BROKER_USER, DATABASE_PASSWORD, DIRECT, FULL, KEPT};
use crate::setting::{RELAYS, STALLING, Table, VOLATILE};

/// The binary under test.
pub const OUTBOXD: &str = env!("CARGO_BIN_EXE_outboxd");

/// This limit allows for starting and stopping servers on a slow machine.
pub const DEADLINE: Duration = Duration::from_secs(180);

/// Everything that faults strike.
pub struct World {
    pub postgres: Mutex<Postgres>,
    pub nodes: Mutex<Nodes>,
    pub database: Database,
    pub inbox: Inbox,
    /// The URL of each broker node.
    pub broker_urls: Vec<String>,
    pub node_ports: Vec<u16>,
    /// Each relay has its own proxy to each server. Network faults are injected there.
    pub broker_roads: Vec<Road>,
    pub database_roads: Vec<Road>,
    pub folder: PathBuf,
}

/// The proxy between one relay and one server.
pub struct Road {
    pub proxy: Proxy,
    /// A fault holds this lock while it uses the proxy, because healing the proxy ends all faults on it.
    pub taken: Mutex<()>,
}

impl World {
    /// Starts the servers, and makes the table, the exchanges and the queues.
    pub fn start(folder: PathBuf, nodes: usize, table: Table) -> World {
        // Commits must survive a kill of PostgreSQL, though not a crash of the machine. The checker needs the
        // timestamps of commits.
        let config = vec!["fsync = off".into(), "track_commit_timestamp = on".into()];
        let options = PostgresOptions { config, ..PostgresOptions::default() };
        let (postgres, nodes, inbox) = std::thread::scope(|scope| {
            let postgres = scope.spawn(|| Postgres::start(&options));
            let nodes = scope.spawn(|| Nodes::start(nodes));
            let inbox = Inbox::start();
            (postgres.join().expect("PostgreSQL"), nodes.join().expect("RabbitMQ"), inbox)
        });
        let rabbit = &nodes.all[0];
        // `rabbitmqctl` would take a second for each of these.
        rabbit.eval(&format!(
            r#"User = <<"{BROKER_USER}">>, All = <<".*">>,
            ok = rabbit_auth_backend_internal:add_user(User, <<"{BROKER_PASSWORD}">>, User),
            ok = rabbit_auth_backend_internal:set_permissions(User, <<"/">>, All, All, All, User)."#
        ));
        let database = postgres.database();
        prepare(&database, table);
        topology(&rabbit.url())
            .unwrap_or_else(|error| panic!("cannot declare exchanges and queues: {error}"));
        declare_stalling(&rabbit.url(), nodes.all.len()).expect("the stalling queue");
        let roads = |to: fn(u16) -> Proxy, port| {
            (0..RELAYS).map(|_| Road { proxy: to(port), taken: Mutex::new(()) }).collect()
        };
        fs::write(folder.join("outboxd.toml"), setting::config(table)).expect("a configuration file");
        World {
            broker_roads: roads(Proxy::to_broker, rabbit.port()),
            database_roads: roads(Proxy::to, postgres.port()),
            postgres: Mutex::new(postgres),
            broker_urls: nodes.all.iter().map(Rabbit::url).collect(),
            node_ports: nodes.all.iter().map(Rabbit::port).collect(),
            nodes: Mutex::new(nodes),
            database,
            inbox,
            folder,
        }
    }

    /// Opens a database session that bypasses the proxies.
    pub fn connect(&self) -> Result<Client, postgres::Error> {
        connect(&self.database.url)
    }

    /// Drops the trigger that keeps the order of a key.
    pub fn drop_order_trigger(&self) {
        let sql = "drop trigger outbox_order_at_commit on event_outbox";
        self.database.connect().batch_execute(sql).expect(sql);
    }

    /// Returns every relay's proxy to the broker, for a fault that strikes alone and so needs no lock.
    pub fn broker_proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.broker_roads.iter().map(|road| &road.proxy)
    }

    /// How many connections a relay has opened to the broker, and to the database.
    pub fn opened(&self, relay: usize) -> (u64, u64) {
        (self.broker_roads[relay].proxy.accepted(), self.database_roads[relay].proxy.accepted())
    }

    /// Where a relay finds the broker. It reaches the nodes of a cluster without a proxy.
    pub fn broker_ports(&self, relay: usize) -> Vec<u16> {
        match self.broker_roads.get(relay) {
            Some(road) if self.node_ports.len() == 1 => vec![road.proxy.port()],
            _ => self.node_ports.clone(),
        }
    }

    /// The node that a process is connected to.
    pub fn node_of(&self, pid: u32) -> Option<usize> {
        self.node_ports.iter().position(|port| connections(pid, *port) > 0)
    }

    /// Returns a relay's environment. Its URLs have distinctive passwords, so that a leak into a log can be found.
    pub fn environment(&self, relay: usize) -> Vec<(String, String)> {
        let heartbeat = setting::settings(relay).heartbeat;
        let port = match self.database_roads.get(relay) {
            Some(road) => road.proxy.port(),
            None => url::Url::parse(&self.database.url).ok().and_then(|url| url.port()).expect("a port"),
        };
        let database = format!(
            "postgres://postgres:{DATABASE_PASSWORD}@127.0.0.1:{port}/{}?application_name={}",
            self.database.name,
            setting::name(relay)
        );
        let broker = format!("{}?heartbeat={heartbeat}", amqp_url(&self.broker_ports(relay)));
        vec![
            ("DATABASE_URL".into(), database),
            ("AMQP_URL".into(), broker),
            ("OUTBOXD_CONFIG".into(), self.folder.join("outboxd.toml").display().to_string()),
            // The systemd unit sets this too.
            ("MALLOC_ARENA_MAX".into(), "2".into()),
        ]
    }
}

/// A relay's URL for the nodes on these ports.
pub fn amqp_url(ports: &[u16]) -> String {
    let hosts: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("amqp://{BROKER_USER}:{BROKER_PASSWORD}@{}/%2F", hosts.join(","))
}

/// How many established connections to this port of 127.0.0.1 a process holds.
pub fn connections(pid: u32, port: u16) -> u64 {
    let own = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let own: HashSet<String> = own
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .filter_map(|link| Some(link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let inodes = table.lines().filter_map(|line| {
        // The columns are: number, local address, remote address, state, queues, timer, retransmits, user, timeout,
        // inode.
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_established_there = words.get(2)?.ends_with(&format!(":{port:04X}")) && *words.get(3)? == "01";
        words.get(9).copied().filter(|inode| is_established_there && own.contains(*inode))
    });
    // The table can list a socket several times, if other sockets open or close while it is read.
    inodes.collect::<HashSet<_>>().len() as u64
}

/// Opens a session with a connect timeout of 10 s.
pub fn connect(url: &str) -> Result<Client, postgres::Error> {
    let mut config: postgres::Config = url.parse()?;
    config.connect_timeout(Duration::from_secs(10)).connect(NoTls)
}

/// Runs `outboxd init`.
pub fn init(database: &Database, flags: &[&str]) {
    let made = Proc::run(
        OUTBOXD,
        &[&["init"], flags].concat(),
        &[("DATABASE_URL", database.url.as_str())],
        DEADLINE,
    );
    assert_eq!(made.code, Some(0), "{made:?}");
}

fn prepare(database: &Database, table: Table) {
    let mut client = database.connect();
    if table == Table::Partitioned {
        let layout = manual::block(include_str!("../../docs/partitions.md"), "sql");
        client.batch_execute(layout).expect("the manual's layout");
    }
    init(database, &["--notify"]);
    client
        .batch_execute("create index on event_outbox (status, created_at)")
        .expect("an earlier poller's index");
    let history = include_str!("history.sql").replace("{table}", &table.name());
    client.batch_execute(&history).expect("the history of changes");
    let keys = "insert into chaos_key (key) select $1 || n from generate_series(0, $2::bigint - 1) as n";
    for (prefix, count) in [
        ("key-", setting::KEYS),
        ("troubled-", setting::TROUBLED_KEYS),
        ("brittle-", setting::KEYS),
        ("stalling-", setting::STALLING_KEYS),
        ("racing-", setting::RACING_KEYS),
        ("source-", setting::SOURCE_KEYS),
    ] {
        client.execute(keys, &[&prefix, &(count as i64)]).expect("keys");
    }
}

/// Declares the exchanges and queues that are missing.
pub fn topology(url: &str) -> amiquip::Result<()> {
    with_channel(url, |channel| {
        for (name, kind) in
            [(KEPT, ExchangeType::Topic), (BRITTLE, ExchangeType::Topic), (VOLATILE, ExchangeType::Topic)]
        {
            declare(channel, name, kind)?;
        }
        for queue in [KEPT, DIRECT, BRITTLE, VOLATILE] {
            declare_queue(channel, queue)?;
        }
        // This queue is full from the start: its limit is one message, and it gets one here.
        let arguments =
            [("x-max-length", AmqpValue::LongInt(1)), ("x-overflow", text("reject-publish"))].into_iter();
        let arguments = arguments.map(|(name, value)| (name.to_owned(), value)).collect();
        let options = QueueDeclareOptions { durable: true, arguments, ..QueueDeclareOptions::default() };
        if channel.queue_declare(FULL, options)?.declared_message_count() == Some(0) {
            let properties = AmqpProperties::default().with_delivery_mode(2);
            channel.basic_publish("", Publish::with_properties(b"full", FULL, properties))?;
        }
        Ok(())
    })
}

/// Declares the stalling queue and its exchange. They are no part of `topology`, because other faults call that, and a
/// silent queue answers no declaration.
fn declare_stalling(url: &str, nodes: usize) -> amiquip::Result<()> {
    let mut arguments = FieldTable::new();
    arguments.insert("x-single-active-consumer".into(), AmqpValue::Boolean(true));
    if nodes > 1 {
        arguments.insert("x-queue-type".into(), text("quorum"));
        arguments.insert("x-quorum-initial-group-size".into(), AmqpValue::LongInt(2));
    }
    let options = QueueDeclareOptions { durable: true, arguments, ..QueueDeclareOptions::default() };
    with_channel(url, |channel| {
        declare(channel, STALLING, ExchangeType::Topic)?;
        channel.queue_declare(STALLING, options)?;
        channel.queue_bind(STALLING, STALLING, "#", FieldTable::new())
    })
}

/// Runs `act` on a channel of a new connection.
pub fn with_channel<T>(
    url: &str,
    act: impl FnOnce(&amiquip::Channel) -> amiquip::Result<T>,
) -> amiquip::Result<T> {
    let mut connection = Connection::insecure_open(&format!("{url}?heartbeat=5"))?;
    let channel = connection.open_channel(None)?;
    let done = act(&channel);
    let closed = connection.close();
    let value = done?;
    closed.map(|()| value)
}

/// Declares a durable exchange.
pub fn declare(channel: &amiquip::Channel, name: &str, kind: ExchangeType) -> amiquip::Result<()> {
    let options = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    channel.exchange_declare(kind, name, options).map(drop)
}

/// Declares a quorum queue with a single active consumer, because two consumers could not observe the order.
pub fn declare_queue(channel: &amiquip::Channel, name: &str) -> amiquip::Result<()> {
    let mut arguments = FieldTable::new();
    arguments.insert("x-queue-type".into(), text("quorum"));
    arguments.insert("x-single-active-consumer".into(), AmqpValue::Boolean(true));
    let options = QueueDeclareOptions { durable: true, arguments, ..QueueDeclareOptions::default() };
    channel.queue_declare(name, options)?;
    if name != DIRECT {
        channel.queue_bind(name, name, format!("{name}.#"), FieldTable::new())?;
    }
    Ok(())
}

/// Deletes a queue with what is in it.
pub fn delete_queue(channel: &amiquip::Channel, name: &str) -> amiquip::Result<()> {
    channel.queue_delete(name, QueueDeleteOptions::default()).map(drop)
}

fn text(text: &str) -> AmqpValue {
    AmqpValue::LongString(text.into())
}

/// Locks `mutex` even if it is poisoned. The thread that failed reports its own panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
