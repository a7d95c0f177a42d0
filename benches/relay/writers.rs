//! What do the application's writers pay for the indexes of times, for the order of a key, and for a low latency?
//!
//! Commit rates swing with the disk, so the rounds are many and short.

use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use outboxd::NewEvent;
use postgres::types::Type;
use postgres::{Client, Transaction};

use crate::floor;
use crate::rounds::{Rounds, in_turns};
use crate::table::{self, Table, number, spread};
use crate::world::{PAYLOAD_BYTES, QUEUE, World, payload};

const TURN: Duration = Duration::from_millis(100);

static PAYLOAD: LazyLock<String> = LazyLock::new(|| payload(PAYLOAD_BYTES));

/// A batch has this many events, each with a key that is drawn from `BATCH_KEYS` keys.
const BATCH_EVENTS: usize = 50;
const BATCH_KEYS: usize = 1_000;

/// Appends the events of one transaction. A single event gets this key if it takes one.
type Append = fn(&mut Transaction<'_>, &str);

const PLAIN: Append = |it, key| in_sql(it, "select outbox_append($1, $2)", key);
const SCHEDULED: Append = |it, key| in_sql(it, "select outbox_append($1, $2, available_in => '7 days')", key);
const KEYED: Append = |it, key| in_sql(it, "select outbox_append($1, $2, $3)", key);
const PLAIN_IN_RUST: Append = |it, _| drop(outboxd::append(it, &event()).unwrap());
const KEYED_IN_RUST: Append = |it, key| drop(outboxd::append(it, &event().ordering_key(key)).unwrap());

const PLAIN_BATCH: Append = |it, _| batch_in_sql(it, "null");
const KEYED_BATCH: Append = |it, _| batch_in_sql(it, &format!("'key-' || floor(random() * {BATCH_KEYS})"));
const PLAIN_BATCH_IN_RUST: Append = |it, _| batch_in_rust(it, event);
const KEYED_BATCH_IN_RUST: Append = |it, _| batch_in_rust(it, || event().ordering_key(random_key()));

pub fn measure(world: &World) -> Vec<Table> {
    vec![ordering_keys(world), order_trigger(world), low_latency(world), time_indexes(world)]
}

fn ordering_keys(world: &World) -> Table {
    const ROUNDS: usize = 31;
    let mut table = Table::new(
        &format!(
            "Writers commit as fast as they can. A transaction has one event, unless a row says otherwise.\n\n\
             Their rate with ordering keys over that without, in {ROUNDS} rounds."
        ),
        &["writers", "`outbox_append`", "`outboxd::append` or `append_all`"],
    );
    let single = [[KEYED, PLAIN], [KEYED_IN_RUST, PLAIN_IN_RUST]];
    let batch = [[KEYED_BATCH, PLAIN_BATCH], [KEYED_BATCH_IN_RUST, PLAIN_BATCH_IN_RUST]];
    let of_batches =
        format!("eight, with batches of {BATCH_EVENTS} random keys out of {}", table::count(BATCH_KEYS));
    for (name, count, keys, appends, ratio_min) in [
        ("one", 1, 1, single, None),
        ("eight, a key each", 8, 8, single, Some(0.7)),
        ("eight on one key", 8, 1, single, Some(0.7)),
        (of_batches.as_str(), 8, 8, batch, None),
    ] {
        world.empty();
        let mut writers = Writers::new(world, count, keys);
        let [in_sql, in_rust] = appends.map(|pair| {
            let [with, without] = in_turns(ROUNDS, &pair, |it| writers.rate(*it, TURN)).map(Rounds);
            with.over(&without)
        });
        table.row(name, &[spread(&in_sql), spread(&in_rust)]);
        if let Some(ratio_min) = ratio_min {
            floor::at_least("the ratio in SQL", in_sql.median(), ratio_min);
            floor::at_least("the ratio in Rust", in_rust.median(), ratio_min);
        }
    }
    table
}

fn order_trigger(world: &World) -> Table {
    with_and_without(
        world,
        "Their rate for events without a key, with the trigger that keeps the order of keys",
        "drop trigger outbox_order_at_commit on event_outbox",
        &[("one", 1, PLAIN), ("eight", 8, PLAIN)],
    )
}

fn low_latency(world: &World) -> Table {
    const ROUNDS: usize = 5;
    let mut table = Table::new(
        &format!(
            "Their rate over that without notifications or a relay, in {ROUNDS} rounds. Relay and broker use the same cores."
        ),
        &["beside them", "one writer", "eight writers"],
    );
    let cases: [(&str, bool, Option<&[&str]>); 4] = [
        ("nothing", false, None),
        ("`run --interval 100ms`", false, Some(&["--interval", "100ms", "--min-age", "0s"])),
        ("the trigger of `init --notify`", true, None),
        ("that trigger, and `run --listen`", true, Some(&["--listen"])),
    ];
    let mut writers = [1, 8].map(|count| Writers::new(world, count, count));
    let rates = in_turns(ROUNDS, &cases, |(_, trigger, flags)| {
        world.empty();
        world.notify(*trigger);
        let _relay = flags.map(|flags| world.running(flags));
        // Long enough for several polls.
        writers.each_mut().map(|it| it.rate(PLAIN, 5 * TURN))
    });
    for ((name, ..), beside) in cases.iter().zip(&rates).skip(1) {
        let ratios =
            |column: usize| Rounds::of(beside, |it| it[column]).over(&Rounds::of(&rates[0], |it| it[column]));
        table.row(name, &[spread(&ratios(0)), spread(&ratios(1))]);
    }
    table
}

fn time_indexes(world: &World) -> Table {
    with_and_without(
        world,
        "Their rate with the indexes `event_outbox_due` and `event_outbox_expiring`",
        "drop index event_outbox_due, event_outbox_expiring",
        &[("one", 1, PLAIN), ("eight", 8, PLAIN), ("eight, of scheduled events", 8, SCHEDULED)],
    )
}

/// Compares an outbox as `init` makes it with one on which the statement `removal` has run. Each shape has its name, its
/// number of writers, and their append.
fn with_and_without(world: &World, caption: &str, removal: &str, shapes: &[(&str, usize, Append)]) -> Table {
    const ROUNDS: usize = 61;
    let mut table = Table::new(
        &format!("{caption}, and without, in {ROUNDS} rounds."),
        &["writers", "with, commits/s", "without, commits/s", "ratio"],
    );
    world.empty();
    let worlds = [World::new(world.servers), World::new(world.servers)];
    worlds[1].execute(removal);
    for &(name, count, append) in shapes {
        let mut writers = worlds.each_ref().map(|world| Writers::new(world, count, count));
        let [with, without] = in_turns(ROUNDS, &[0, 1], |it| writers[*it].rate(append, TURN)).map(Rounds);
        let ratios = with.over(&without);
        table.row(name, &[number(with.median()), number(without.median()), spread(&ratios)]);
        floor::at_least("the ratio", ratios.median(), 0.88);
    }
    table
}

/// A session and a key for each writer.
struct Writers(Vec<(Client, String)>);

impl Writers {
    fn new(world: &World, count: usize, keys: usize) -> Self {
        let mut writers =
            Self((0..count).map(|n| (world.database.connect(), format!("key-{}", n % keys))).collect());
        // A new session has to fill its caches.
        writers.rate(PLAIN, TURN);
        writers
    }

    /// Commits a second, of all together.
    fn rate(&mut self, append: Append, time: Duration) -> f64 {
        let began = Instant::now();
        let write = |(client, key): &mut (Client, String)| {
            let mut commits = 0;
            while began.elapsed() < time {
                let mut transaction = client.transaction().unwrap();
                append(&mut transaction, key);
                transaction.commit().unwrap();
                commits += 1;
            }
            commits
        };
        let commits: u32 = thread::scope(|scope| {
            let threads: Vec<_> = self.0.iter_mut().map(|it| scope.spawn(move || write(it))).collect();
            threads.into_iter().map(|it| it.join().unwrap()).sum()
        });
        f64::from(commits) / began.elapsed().as_secs_f64()
    }
}

fn in_sql(transaction: &mut Transaction<'_>, sql: &str, key: &str) {
    transaction
        .query_typed(sql, &[(&QUEUE, Type::TEXT), (&*PAYLOAD, Type::TEXT), (&key, Type::TEXT)])
        .unwrap();
}

/// Appends a batch in one statement. `key` is an SQL expression.
fn batch_in_sql(transaction: &mut Transaction<'_>, key: &str) {
    let sql = format!("select outbox_append($1, $2, {key}) from generate_series(1, {BATCH_EVENTS})");
    in_sql(transaction, &sql, "");
}

fn batch_in_rust(transaction: &mut Transaction<'_>, event: fn() -> NewEvent) {
    let events: Vec<NewEvent> = (0..BATCH_EVENTS).map(|_| event()).collect();
    outboxd::append_all(transaction, &events).unwrap();
}

fn random_key() -> String {
    format!("key-{}", ulid::Ulid::generate().random() % BATCH_KEYS as u128)
}

fn event() -> NewEvent {
    NewEvent::new(QUEUE).payload(PAYLOAD.as_str())
}
