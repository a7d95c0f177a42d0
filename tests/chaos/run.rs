//! One chaos run: it starts the servers and relays, injects faults, drains the table, stops the relays and checks the
//! result.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::backlog::{Cut, cut_far_from_the_broker};
use crate::check::report::{Report, kinds_least};
use crate::check::{Change, Facts, Logs, Violations};
use crate::cluster::NODE_FAULTS;
use crate::consumers::consume;
use crate::dice::Dice;
use crate::faults::{Injector, Kind, clean_up, restore};
use crate::fleet::Fleet;
use crate::ledger::{Entry, Ledger, Millis, now};
use crate::mutants::NO_ORDER_TRIGGER;
use crate::setting::{BROKER_PASSWORD, DATABASE_PASSWORD, MARK, NODES, PAYLOAD_MAX, QUEUES, RELAYS, Table};
use crate::world::{self, World, lock};
use crate::writers::{WRITERS, Writer};
use crate::{migration, mute, replay, silence, takeover};

/// The run starts with this much time without faults, to measure the relays' normal use of resources.
const CALM: Duration = Duration::from_secs(6);

/// The writers continue for this long after the last fault.
const RECOVERY: Duration = Duration::from_secs(3);

/// The relays are sampled for at least this long after the last fault.
const REST: Duration = Duration::from_secs(22);

/// A run with at most this much time for faults leaves out the opening faults that wait for a timeout, so that a short
/// run stays short.
const SHORT_RUN: Duration = Duration::from_secs(10);

/// How often a run that may end early is judged.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// How long faults go on.
    pub faults: Duration,
    pub kinds: Vec<Kind>,
    /// Before the other faults begin, each of these cuts strikes a backlog of its own. The cuts stop after a backlog
    /// that is late.
    pub backlog_cuts: Vec<Cut>,
    /// Whether the relays meet a node that confirms nothing, after the cuts.
    pub has_mute_node: bool,
    /// Whether a relay then stays away during the backlog of an ordering key.
    pub has_takeover: bool,
    pub table: Table,
    /// How many nodes the broker has.
    pub nodes: usize,
    /// The number of injector threads, and so of simultaneous faults.
    pub hands: u64,
    pub pause_ms: (u64, u64),
    pub long_percent: u64,
    pub writer_pause_ms: u64,
    pub poison_percent: u64,
    /// The time that deliverable events have to be published after the faults. Any that remain count as stuck.
    pub drain: Duration,
    pub mutant: Option<&'static str>,
    /// The run ends as soon as one of these invariants is broken for certain.
    pub ends_on: Vec<&'static str>,
}

impl Plan {
    /// Returns a plan with every kind of fault that needs no cluster.
    pub fn all(seed: u64, faults: Duration) -> Plan {
        let is_long = faults > SHORT_RUN;
        Plan {
            seed,
            faults,
            kinds: Kind::all(),
            backlog_cuts: if is_long { vec![Cut::Reset, Cut::Timeout] } else { vec![Cut::Reset] },
            has_mute_node: is_long,
            has_takeover: is_long,
            table: Table::Plain,
            nodes: 1,
            hands: 2,
            pause_ms: (200, 1500),
            long_percent: 20,
            writer_pause_ms: 120,
            poison_percent: 6,
            drain: Duration::from_secs(180),
            mutant: None,
            ends_on: Vec::new(),
        }
    }

    /// A run on a cluster, with one fault at a time.
    pub fn cluster(seed: u64, faults: Duration) -> Plan {
        Plan {
            kinds: NODE_FAULTS.map(Kind::BrokerNode).into_iter().chain([Kind::QueueSilent]).collect(),
            backlog_cuts: Vec::new(),
            has_mute_node: false,
            has_takeover: false,
            nodes: NODES,
            hands: 1,
            pause_ms: (3000, 5000),
            // The writers are slower, because one machine has to write every message on three nodes.
            writer_pause_ms: 400,
            ..Plan::all(seed, faults)
        }
    }

    /// How many kinds of faults have to be met, and how much longer faults may go on for that. One fault can last 16 s,
    /// so the extra time does not shrink with the run.
    pub fn least(&self) -> (usize, Duration) {
        match self.nodes {
            1 => (kinds_least(self.kinds.len()), Duration::from_secs(180)),
            _ => (self.kinds.len(), Duration::from_secs(3600)),
        }
    }
}

/// The result of a run.
pub struct Verdict {
    pub violations: Violations,
    pub report: Report,
    /// The folder with the ledger and the relays' logs.
    pub folder: PathBuf,
}

/// Carries a plan out.
pub fn run(plan: &Plan) -> Verdict {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!(
        "chaos-{}-{}",
        plan.mutant.unwrap_or("run"),
        std::process::id()
    ));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder for the ledger");
    let ledger = Ledger::create(&folder.join("ledger"));
    let world = World::start(folder.clone(), plan.nodes, plan.table);
    if plan.mutant == Some(NO_ORDER_TRIGGER) {
        world.drop_order_trigger();
    }
    let found = OnceLock::new();
    let healed = work(plan, &world, &ledger, &found);
    for (number, node) in lock(&world.nodes).all.iter().enumerate() {
        fs::copy(node.log_path(), folder.join(format!("broker-{number}"))).expect("a broker's log");
    }
    let history = history(&world).expect("the history");
    let facts = Facts { table: plan.table, ..Facts::new(ledger.read(), history, logs(&folder), healed) };
    let violations = found.into_inner().unwrap_or_else(|| facts.judge());
    let report = Report::of(&facts, &violations);
    Verdict { violations, report, folder }
}

/// Runs the relays, writers, consumers and faults, and returns the time at which the last fault ended.
fn work(plan: &Plan, world: &World, ledger: &Ledger, found: &OnceLock<Violations>) -> Millis {
    let fleet = Fleet::launch(world, ledger, plan.mutant);
    let (transactions, healed) = (AtomicU64::new(1), AtomicBool::new(false));
    let [end_writing, end_consuming, end_watching] = [(); 3].map(|()| AtomicBool::new(false));
    let ends = [&end_writing, &end_consuming, &end_watching];
    thread::scope(|scope| {
        // The guard also stops the threads after a panic. Otherwise the scope would wait for them forever.
        let _ends = Ends(ends);
        let mut writers = Vec::new();
        for number in 0..WRITERS {
            let (dice, transactions, end) = (Dice::of(plan.seed, number), &transactions, &end_writing);
            let (pause_ms, poison_percent) = (plan.writer_pause_ms, plan.poison_percent);
            let began = Instant::now();
            let writer =
                Writer { world, ledger, dice, transactions, end, pause_ms, poison_percent, began, heads: 0 };
            writers.push(scope.spawn(move || writer.run()));
        }
        for queue in QUEUES {
            scope.spawn(|| consume(world, queue, ledger, &end_consuming));
        }
        scope.spawn(|| fleet.watch(&healed, &end_watching));

        thread::sleep(CALM);
        if plan.kinds.contains(&Kind::QueueSilent) {
            // This fault comes first, because an earlier one would excuse the waits of the healthy events.
            silence::strike_alone(world, ledger, transactions.fetch_add(1, Ordering::Relaxed));
        }
        for cut in &plan.backlog_cuts {
            if !cut_far_from_the_broker(world, ledger, transactions.fetch_add(1, Ordering::Relaxed), *cut) {
                break;
            }
        }
        if plan.has_mute_node {
            mute::strike_alone(world, ledger);
        }
        if plan.has_takeover {
            takeover::strike_alone(world, &fleet, ledger, transactions.fetch_add(1, Ordering::Relaxed));
        }
        if plan.kinds.contains(&Kind::Migration) {
            migration::strike_alone(world, ledger, transactions.fetch_add(1, Ordering::Relaxed));
        }
        let until = Instant::now() + plan.faults;
        let met = Mutex::default();
        let mut deck = plan.kinds.clone();
        Dice::of(plan.seed, 99).shuffle(&mut deck);
        thread::scope(|hands| {
            for number in 0..plan.hands {
                let dice = Dice::of(plan.seed, 100 + number);
                let (kinds, fleet) = (plan.kinds.clone(), &fleet);
                // The threads first divide the kinds among them, so that a short run injects as many kinds as it can.
                let deck = deck.iter().skip(number as usize).step_by(plan.hands as usize).copied().collect();
                let (pause_ms, long_percent) = (plan.pause_ms, plan.long_percent);
                let ((least, more), met) = (plan.least(), &met);
                let injector = Injector {
                    world,
                    fleet,
                    ledger,
                    dice,
                    kinds,
                    deck,
                    pause_ms,
                    long_percent,
                    met,
                    least,
                    found,
                };
                hands.spawn(move || injector.run(until, more));
            }
            if let Some(violations) = look_out(plan, world, ledger, until) {
                found.get_or_init(|| violations);
            }
        });
        if found.get().is_some() {
            return now();
        }
        // A broker that was killed may have lost its latest declarations.
        restore(world);
        healed.store(true, Ordering::Relaxed);
        let (healed_at, healed) = (now(), Instant::now());

        thread::sleep(RECOVERY);
        let until = Instant::now() + plan.drain;
        while !all_publish(world, healed_at) && Instant::now() < until {
            thread::sleep(Duration::from_millis(200));
        }
        end_writing.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.join().expect("a writer ends in order");
        }
        drain(plan, world, &fleet);
        thread::sleep((healed + REST).saturating_duration_since(Instant::now()));
        end_watching.store(true, Ordering::Relaxed);
        // All relays are stopped at once, whatever they are doing.
        thread::scope(|ends| {
            for relay in 0..RELAYS {
                let fleet = &fleet;
                ends.spawn(move || fleet.ask(&mut lock(fleet.ship(relay))));
            }
        });
        let deadline = Instant::now() + plan.drain;
        while !is_consumed(&world.broker_urls[0], ledger) && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(500));
        }
        ledger.append(&QUEUES.map(|queue| Entry::Audit(world.inbox.audit(&fleet, queue))));
        if plan.table != Table::Deleting {
            ledger.append(&[Entry::Replayed(replay::run(world, &fleet))]);
        }
        healed_at
    })
}

/// Judges the run while it goes on, until one of the plan's `ends_on` is broken or the time is over.
fn look_out(plan: &Plan, world: &World, ledger: &Ledger, until: Instant) -> Option<Violations> {
    while !plan.ends_on.is_empty() && Instant::now() < until {
        thread::sleep(LOOK_EVERY);
        let Ok(history) = history(world) else { continue };
        let violations = Facts::new(ledger.read(), history, Logs::default(), now()).judge_so_far();
        if plan.ends_on.iter().any(|invariant| violations.0.contains_key(invariant)) {
            return Some(violations);
        }
    }
    None
}

/// Whether each relay has published an event since `since`. The writers are still running, so each relay gets some.
fn all_publish(world: &World, since: Millis) -> bool {
    let sql = "select count(distinct who) from history where new_status = 'PUBLISHED' and who like 'relay-%' \
        and at >= to_timestamp($1::bigint / 1000.0)";
    let mut client = world.connect().expect("a session");
    client.query_one(sql, &[&(since as i64)]).expect("a count").get::<_, i64>(0) == RELAYS as i64
}

/// Waits until every deliverable event is published, or until `plan.drain` has passed.
fn drain(plan: &Plan, world: &World, fleet: &Fleet<'_>) {
    let open =
        "select count(*) + (select count(*) from chaos_source where not sent) from event_outbox where (
            status in ('WAITING', 'FAILED') and event_type not in ('unroutable.x', 'full')
                and exchange is distinct from 'missing' and octet_length(payload) <= $1::bigint)
            or (status = 'WAITING')
            or (status = 'DEAD' and (event_type like 'brittle.%' or event_type like 'volatile.%'))";
    let deadline = Instant::now() + plan.drain;
    let mut client = world.connect().expect("a session");
    while Instant::now() < deadline {
        clean_up(fleet);
        let open: i64 = client.query_one(open, &[&(PAYLOAD_MAX as i64)]).expect("a count").get(0);
        if open == 0 {
            return;
        }
        thread::sleep(Duration::from_millis(500));
    }
}

/// Whether the queues are empty, and nothing came for a while.
fn is_consumed(url: &str, ledger: &Ledger) -> bool {
    let size = || fs::metadata(ledger.path()).map_or(0, |data| data.len());
    let empty = || {
        let lengths = world::with_channel(url, |channel| {
            let length = |queue: &&str| {
                Ok(channel.queue_declare_passive(*queue)?.declared_message_count().unwrap_or(1))
            };
            QUEUES.iter().map(length).sum::<amiquip::Result<u32>>()
        });
        matches!(lengths, Ok(0))
    };
    let before = size();
    empty() && {
        thread::sleep(Duration::from_secs(2));
        empty() && size() == before
    }
}

fn history(world: &World) -> Result<Vec<Change>, postgres::Error> {
    let sql = "select event_id, id, floor(1000 * extract(epoch from at))::bigint, operation, old_status, new_status, \
            coalesce(old_count, 0)::bigint, coalesce(new_count, old_count, 0)::bigint, last_error, who, \
            (1000000 * extract(epoch from pg_xact_commit_timestamp(xmin)))::bigint \
        from history order by number";
    let rows = world.connect()?.query(sql, &[])?;
    let change = |row: &postgres::Row| Change {
        event_id: row.get(0),
        id: row.get(1),
        at: row.get::<_, i64>(2) as Millis,
        operation: row.get(3),
        old_status: row.get(4),
        new_status: row.get(5),
        old_count: row.get(6),
        new_count: row.get(7),
        last_error: row.get(8),
        who: row.get(9),
        commit_us: row.get(10),
    };
    Ok(rows.iter().map(change).collect())
}

/// Searches the relays' logs for secrets and panics.
fn logs(folder: &Path) -> Logs {
    let mut logs = Logs::default();
    for entry in fs::read_dir(folder).expect("the run's folder").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let log = fs::read(entry.path()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if name.starts_with("log-") {
            let secrets = [DATABASE_PASSWORD, BROKER_PASSWORD, MARK].into_iter();
            let found = secrets.filter(|secret| log.contains(secret));
            logs.leaks.extend(found.map(|secret| format!("{secret} in {}", entry.path().display())));
            let panics = log.lines().filter(|line| line.contains("a bug: panic"));
            logs.panics.extend(panics.map(|line| format!("{name}: {line}")));
        }
    }
    logs
}

/// Tells the threads of a run to end.
struct Ends<'a>([&'a AtomicBool; 3]);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|end| end.store(true, Ordering::Relaxed));
    }
}
