//! The injector draws faults, causes them, ends them, and records them in the ledger.
//!
//! The seed determines the kinds, targets and durations, but not the state in which a fault finds the system. Several
//! injector threads ("hands") run at once, so that faults overlap. Two faults of the same target never overlap: each
//! target has a lock, which is held until the target has recovered.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use crate::check::Violations;
use crate::cluster::{self, NodeFault};
use crate::dice::Dice;
use crate::fleet::Fleet;
use crate::harness::Direction::{ToClient, ToServer};
use crate::harness::{Direction, Proxy};
use crate::ledger::{Entry, Fault, Ledger, now};
use crate::setting::{
    BRITTLE, ONCE, ONCE_MAX, OPERATOR, RELAYS, TROUBLED, TROUBLED_KEYS, VOLATILE, flags, settings,
};
use crate::silence;
use crate::world::{self, DEADLINE, World, lock};

/// Closes every connection, as an operator does.
const CLOSE_ALL: &str =
    "[rabbit_networking:close_connection(P, \"bye\") || P <- rabbit_networking:connections()].";

/// This is held while queues are changed, and while the broker is killed. A quorum queue can stay unusable if it is deleted
/// during its declaration, or if the broker dies then.
static TOPOLOGY: Mutex<()> = Mutex::new(());

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    RelayKill,
    RelayFreeze,
    RelayEnd,
    BrokerKill,
    BrokerRestart,
    BrokerFreeze,
    BrokerAlarm,
    BrokerCloses,
    DatabaseKill,
    DatabaseFast,
    DatabaseImmediate,
    DatabaseFreeze,
    DatabaseCloses,
    BrokerRoad(Trouble),
    DatabaseRoad(Trouble),
    ExchangeGone,
    QueueGone,
    QueueSilent,
    RowsHeld,
    IndexBuilt,
    Migration,
    Once,
    Operator,
    BrokerNode(NodeFault),
}

/// The faults of a road, which is the proxy between one relay and one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Reset,
    Refuse,
    /// The proxy drops all bytes in both directions.
    Swallow,
    SwallowAnswers,
    SwallowRequests,
    /// Nothing passes, and nothing is lost: all of it arrives in the end.
    Stall,
    Slow,
    Narrow,
}

const TROUBLES: [Trouble; 8] = [
    Trouble::Reset,
    Trouble::Refuse,
    Trouble::Swallow,
    Trouble::SwallowAnswers,
    Trouble::SwallowRequests,
    Trouble::Stall,
    Trouble::Slow,
    Trouble::Narrow,
];

impl Kind {
    /// Returns every kind that needs no cluster.
    pub fn all() -> Vec<Kind> {
        use Kind::*;
        let mut all = vec![
            RelayKill,
            RelayFreeze,
            RelayEnd,
            BrokerKill,
            BrokerRestart,
            BrokerFreeze,
            BrokerAlarm,
            BrokerCloses,
            DatabaseKill,
            DatabaseFast,
            DatabaseImmediate,
            DatabaseFreeze,
            DatabaseCloses,
            ExchangeGone,
            QueueGone,
            QueueSilent,
            RowsHeld,
            IndexBuilt,
            Migration,
            Once,
            Operator,
        ];
        all.extend(TROUBLES.map(BrokerRoad));
        all.extend(TROUBLES.map(DatabaseRoad));
        all
    }

    /// Returns the kind's name in the ledger.
    pub fn name(self) -> String {
        match self {
            Kind::BrokerRoad(trouble) => format!("BrokerRoad{trouble:?}"),
            Kind::DatabaseRoad(trouble) => format!("DatabaseRoad{trouble:?}"),
            Kind::BrokerNode(fault) => format!("BrokerNode{fault:?}"),
            kind => format!("{kind:?}"),
        }
    }
}

/// One injector thread.
pub struct Injector<'a> {
    pub world: &'a World,
    pub fleet: &'a Fleet<'a>,
    pub ledger: &'a Ledger,
    pub dice: Dice,
    /// The kinds that this thread draws from, each equally often.
    pub kinds: Vec<Kind>,
    /// The kinds that this thread injects first.
    pub deck: Vec<Kind>,
    /// The shortest and the longest pause between two faults, in milliseconds.
    pub pause_ms: (u64, u64),
    /// How many faults in a hundred outlast the relay's timeouts.
    pub long_percent: u64,
    /// The kinds that any thread has injected so far. The run is extended while there are fewer than `least`.
    pub met: &'a Mutex<BTreeSet<String>>,
    pub least: usize,
    /// This is set when the run has found a violation that ends it early.
    pub found: &'a OnceLock<Violations>,
}

impl Injector<'_> {
    /// Injects faults until `until`, and ends the last one before it returns. If too few kinds were injected by then,
    /// as on a slow machine, it continues for up to `more`.
    pub fn run(mut self, until: Instant, more: Duration) {
        let mut deck = std::mem::take(&mut self.deck);
        let (met, least) = (self.met, self.least);
        let too_few = || lock(met).len() < least;
        let has_time = || Instant::now() < until || (too_few() && Instant::now() < until + more);
        while has_time() && self.found.get().is_none() {
            if deck.is_empty() {
                deck = self.kinds.clone();
                self.dice.shuffle(&mut deck);
            }
            if let Some(kind) = deck.pop() {
                self.strike(kind);
            }
            let pause = self.dice.between(self.pause_ms.0, self.pause_ms.1);
            thread::sleep(Duration::from_millis(pause));
        }
    }

    fn strike(&mut self, kind: Kind) {
        let relay = self.dice.below(RELAYS as u64) as usize;
        // All draws are made before anything is waited for, so that they follow from the seed alone.
        let (short, chance) = (self.dice.between(100, 2000), self.dice.fork());
        let long = match self.dice.percent(self.long_percent) {
            false => self.dice.between(1500, 6000),
            true => self.dice.between(6000, 16_000),
        };
        let (short, long) = (Duration::from_millis(short), Duration::from_millis(long));
        let world = self.world;
        let (relay, start) = match kind {
            Kind::RelayKill | Kind::RelayFreeze | Kind::RelayEnd => {
                let mut ship = lock(self.fleet.ship(relay));
                let start = now();
                match kind {
                    Kind::RelayKill => self.fleet.kill(&mut ship),
                    // Half of the time the relay's broker stops answering too, so only the grace period ends the relay.
                    Kind::RelayEnd if long > short * 3 => {
                        let road = &world.broker_roads[relay];
                        let _taken = lock(&road.taken);
                        [ToServer, ToClient].into_iter().for_each(|way| road.proxy.swallow(way, true));
                        self.fleet.ask(&mut ship);
                        road.proxy.heal();
                        road.proxy.reset();
                    }
                    Kind::RelayEnd => self.fleet.ask(&mut ship),
                    _ => {
                        ship.signal("STOP");
                        // The freeze sometimes lasts longer than `claim_max_idle`.
                        thread::sleep(long + short);
                        ship.signal("CONT");
                    }
                }
                if kind != Kind::RelayFreeze {
                    thread::sleep(short / 2);
                    self.fleet.start(&mut ship);
                }
                (Some(relay), start)
            }
            Kind::BrokerKill
            | Kind::BrokerRestart
            | Kind::BrokerFreeze
            | Kind::BrokerAlarm
            | Kind::BrokerCloses => (None, self.broker(kind, short, long)),
            Kind::DatabaseKill
            | Kind::DatabaseFast
            | Kind::DatabaseImmediate
            | Kind::DatabaseFreeze
            | Kind::DatabaseCloses => (None, self.database(kind, relay, short, long)),
            Kind::BrokerRoad(trouble) => {
                let road = &world.broker_roads[relay];
                let _taken = lock(&road.taken);
                let start = now();
                on_the_road(&road.proxy, trouble, long);
                (Some(relay), start)
            }
            Kind::DatabaseRoad(trouble) => {
                let road = &world.database_roads[relay];
                let _taken = lock(&road.taken);
                let start = now();
                on_the_road(&road.proxy, trouble, long);
                (Some(relay), start)
            }
            Kind::BrokerNode(fault) => {
                (None, cluster::strike(world, self.ledger, fault, self.fleet.node_of(relay), long))
            }
            Kind::ExchangeGone | Kind::QueueGone => {
                let start = now();
                self.topology(kind, short);
                (None, start)
            }
            Kind::QueueSilent => {
                let node = relay % world.node_ports.len();
                (None, silence::strike(world, self.ledger, node, || thread::sleep(long)))
            }
            Kind::RowsHeld | Kind::IndexBuilt => {
                let start = now();
                if !self.locks(kind, long) {
                    return;
                }
                (None, start)
            }
            Kind::Migration => (None, migrate(world, short)),
            Kind::Once => {
                let start = now();
                let mut words =
                    vec!["once".to_owned(), "--max-duration".into(), format!("{}s", ONCE_MAX.as_secs())];
                words.extend(flags(&settings(ONCE), true));
                self.fleet.command(ONCE, &words.iter().map(String::as_str).collect::<Vec<_>>());
                (Some(ONCE), start)
            }
            Kind::Operator => {
                let start = now();
                operate(self.fleet, chance);
                (None, start)
            }
        };
        lock(self.met).insert(kind.name());
        self.ledger.append(&[Entry::Fault(Fault { kind: kind.name(), relay, start, healed: now() })]);
    }

    fn broker(&self, kind: Kind, short: Duration, long: Duration) -> u64 {
        let rabbit = &mut lock(&self.world.nodes).all[0];
        let start = now();
        match kind {
            Kind::BrokerKill => {
                let turn = lock(&TOPOLOGY);
                rabbit.kill();
                drop(turn);
                thread::sleep(short);
                rabbit.restart();
            }
            Kind::BrokerRestart => {
                rabbit.stop();
                thread::sleep(short);
                rabbit.restart();
            }
            Kind::BrokerFreeze => {
                rabbit.freeze();
                thread::sleep(long);
                rabbit.thaw();
            }
            Kind::BrokerAlarm => {
                rabbit.memory_alarm(true);
                thread::sleep(long);
                rabbit.memory_alarm(false);
            }
            _ => drop(rabbit.eval(CLOSE_ALL)),
        }
        start
    }

    fn database(&self, kind: Kind, relay: usize, short: Duration, long: Duration) -> u64 {
        let mut postgres = lock(&self.world.postgres);
        let start = now();
        match kind {
            Kind::DatabaseKill => postgres.kill(),
            Kind::DatabaseFast => postgres.stop(),
            Kind::DatabaseImmediate => postgres.stop_by("QUIT"),
            Kind::DatabaseFreeze => {
                postgres.freeze();
                thread::sleep(long);
                postgres.thaw();
            }
            _ => {
                let sql = "select pg_terminate_backend(pid) from pg_stat_activity \
                    where application_name = $1 and datname = current_database() and backend_start < now()";
                let name = crate::setting::name(relay);
                let _ = self.world.connect().and_then(|mut client| client.execute(sql, &[&name]));
            }
        }
        if matches!(kind, Kind::DatabaseKill | Kind::DatabaseFast | Kind::DatabaseImmediate) {
            thread::sleep(short);
            postgres.restart();
        }
        start
    }

    /// Takes an exchange or a queue away, and brings it back.
    fn topology(&self, kind: Kind, pause: Duration) {
        let url = &self.world.broker_urls[0];
        insist(|| {
            world::with_channel(url, |channel| match kind {
                Kind::ExchangeGone => channel.exchange_delete(BRITTLE, false),
                _ => world::delete_queue(channel, VOLATILE),
            })
        });
        thread::sleep(pause);
        insist(|| world::topology(url));
    }

    /// Has another session lock rows or build an index for `time`. Returns false if that failed, as when the database
    /// is down.
    fn locks(&self, kind: Kind, time: Duration) -> bool {
        let sql = match kind {
            Kind::RowsHeld => {
                "begin; select from event_outbox where status in ('WAITING', 'FAILED') order by id desc \
                 limit 30 for update skip locked; \
                 select from chaos_source where not sent order by id limit 2 for update skip locked"
            }
            _ => "begin; set local lock_timeout = '3s'; create index chaos on event_outbox (created_at)",
        };
        let Ok(mut client) = self.world.connect() else { return false };
        let is_done = client.batch_execute(sql).is_ok();
        if is_done {
            thread::sleep(time);
        }
        let _ = client.batch_execute("rollback");
        is_done
    }
}

/// Runs quick migrations back to back for `time`, and returns when they began. Each waits for the open claims, and the
/// writers wait behind it.
pub fn migrate(world: &World, time: Duration) -> u64 {
    let migrations = [
        "alter table event_outbox add column note text; alter table event_outbox drop column note",
        "create index migrated on event_outbox (id) where false; drop index migrated",
        "alter table event_outbox add constraint migrated check (id > 0) not valid; \
         alter table event_outbox drop constraint migrated",
    ];
    let (start, until) = (now(), Instant::now() + time);
    let Ok(mut client) = world.connect() else { return start };
    for migration in migrations.iter().cycle().take_while(|_| Instant::now() < until) {
        // Another fault may have taken the database away, or hold the table.
        let _ = client.batch_execute(&format!("set lock_timeout = '6s'; {migration}"));
        thread::sleep(Duration::from_millis(50));
    }
    start
}

fn on_the_road(proxy: &Proxy, trouble: Trouble, time: Duration) {
    let both = |act: &dyn Fn(Direction)| [ToServer, ToClient].into_iter().for_each(act);
    match trouble {
        Trouble::Reset => return proxy.reset(),
        Trouble::Refuse => {
            proxy.refuse(true);
            proxy.reset();
        }
        Trouble::Swallow => both(&|way| proxy.swallow(way, true)),
        Trouble::SwallowAnswers => proxy.swallow(ToClient, true),
        Trouble::SwallowRequests => proxy.swallow(ToServer, true),
        Trouble::Stall => both(&|way| proxy.stall(way)),
        Trouble::Slow => both(&|way| {
            proxy.delay(way, Duration::from_millis(200));
            proxy.jitter(way, Duration::from_millis(150));
        }),
        Trouble::Narrow => both(&|way| {
            proxy.bandwidth(way, 40_000);
            proxy.slice(way, 200, Duration::from_millis(2));
        }),
    }
    thread::sleep(time);
    proxy.heal();
    if matches!(trouble, Trouble::Swallow | Trouble::SwallowAnswers | Trouble::SwallowRequests) {
        // The connections are reset, because a real TCP stream never continues with bytes missing.
        proxy.reset();
    }
}

/// Runs two random operator commands, which must not disturb the relays.
fn operate(fleet: &Fleet<'_>, mut chance: Dice) {
    let key = format!("{TROUBLED}{}", chance.below(TROUBLED_KEYS));
    let commands: [&[&str]; 6] = [
        &["status", "--json"],
        &["check", "--json"],
        &["retry", "--status", "dead", "--type", "brittle.*", "--type", "volatile.*"],
        &["skip", "--key", &key, "--head", "--reason", "given up by chance"],
        &["skip", "--type", "kept.given_up", "--reason", "given up as planned"],
        &["purge", "--older-than", "20s", "--status", "published,expired,skipped"],
    ];
    for _ in 0..2 {
        fleet.command(OPERATOR, commands[chance.below(commands.len() as u64) as usize]);
    }
}

/// Runs the operator commands that the final drain needs: it retries deliverable events and skips the others.
pub fn clean_up(fleet: &Fleet<'_>) {
    fleet.command(OPERATOR, &["skip", "--status", "dead", "--type", "kept.*"]);
    fleet.command(OPERATOR, &["skip", "--type", "kept.given_up"]);
    let again = ["retry", "--status", "dead", "--type", "brittle.*", "--type", "volatile.*"];
    fleet.command(OPERATOR, &again);
}

/// Makes sure that every exchange and queue is there.
pub fn restore(world: &World) {
    insist(|| world::topology(&world.broker_urls[0]));
}

/// Repeats `act` until it succeeds, because another fault may have taken the broker down.
fn insist(mut act: impl FnMut() -> amiquip::Result<()>) {
    let _turn = lock(&TOPOLOGY);
    let began = Instant::now();
    while let Err(error) = act() {
        assert!(began.elapsed() < DEADLINE, "exchanges and queues cannot be changed: {error}");
        thread::sleep(Duration::from_millis(200));
    }
}
