//! The broker refuses some events among many that it accepts. Only the refused events fail, and the others arrive in
//! the same drain or soon after. Duplicates, connections, memory and time are all bounded.

mod auth_backend;
mod connection_errors;
mod limits;
mod storms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::harness::{Broker, Certificates, ExchangeType, Proc, Rabbit, free_port, unique};
use crate::world::{DEADLINE, World};

/// The largest message that this broker accepts, in bytes.
const MESSAGE_MAX: usize = 65_536;

/// The broker's `frame_max`, in bytes. RabbitMQ's default is 131,072.
const FRAME_MAX: usize = 8_192;

/// The broker's TLS port.
static TLS_PORT: LazyLock<u16> = LazyLock::new(free_port);

/// Returns a broker with low limits. All tests in this module share it, because none of them breaks it.
fn narrow() -> &'static Rabbit {
    static NARROW: LazyLock<Rabbit> = LazyLock::new(|| {
        let mut options = Certificates::make().server().rabbit_options(*TLS_PORT);
        options.config.extend([
            format!("max_message_size = {MESSAGE_MAX}"),
            format!("frame_max = {FRAME_MAX}"),
            "channel_max = 16".into(),
            "heartbeat = 0".into(),
        ]);
        options.plugins = true;
        Rabbit::start(&options)
    });
    &NARROW
}

/// Returns a world on the broker with low limits.
fn world() -> World {
    World::with_broker(&narrow().url())
}

/// Declares an exchange and a bound queue. Returns the name that they share, which is also the binding key.
fn exchange(world: &World, kind: ExchangeType) -> String {
    let name = unique("exchange");
    world.broker.declare_queue(&name, &[]);
    world.broker.declare_exchange(&name, kind);
    world.broker.bind(&name, &name, &name);
    name
}

/// Adds a user who may write to the exchanges that match this pattern. Returns the user's name and URL.
fn writer(pattern: &str) -> (String, String) {
    let user = unique("user");
    narrow().add_user(&user, "secret");
    narrow().set_permissions("/", &user, ["^$", pattern, "^$"]);
    let url = format!("amqp://{user}:secret@127.0.0.1:{}/%2F", narrow().port());
    (user, url)
}

/// Adds a user who may publish to this exchange only with the routing key `allowed`. Returns the user's URL.
fn user_for_topic(exchange: &str, allowed: &str) -> String {
    let (user, url) = writer(".*");
    narrow().allow_only_topic(&user, exchange, allowed);
    url
}

/// Returns routes that send each of these event types to the exchange of the same name.
fn routes(names: &[&str]) -> String {
    let route = |name: &&str| format!("[[route]]\nevent_type = \"{name}\"\nexchange = \"{name}\"\n");
    names.iter().map(route).collect()
}

/// Counts the rows of this event type by status and fail count.
fn states(world: &mut World, event_type: &str) -> Vec<(String, i32, i64)> {
    let sql = "select status::text, fail_count::integer, count(*) from event_outbox where event_type = $1 \
        group by 1, 2 order by 1, 2";
    let rows = world.client.query(sql, &[&event_type]).unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1), row.get(2))).collect()
}

/// Asserts that there are `count` rows of this event type, all with this status and fail count.
fn assert_all(world: &mut World, event_type: &str, status: &str, fail_count: i32, count: i64) {
    let found = states(world, event_type);
    assert_eq!(found, [(status.to_owned(), fail_count, count)], "status, fail_count, count");
}

/// Counts the rows of this event type whose `last_error` contains all these texts.
fn saying(world: &mut World, event_type: &str, reasons: &[&str]) -> i64 {
    let sql = "select last_error from event_outbox where event_type = $1 and last_error is not null";
    let rows = world.client.query(sql, &[&event_type]).unwrap();
    let said = |text: String| reasons.iter().all(|reason| text.contains(reason));
    rows.iter().filter(|row| said(row.get(0))).count() as i64
}

/// Asserts that `count` distinct events arrived in the queue, and returns the number of duplicates.
fn surplus(world: &World, queue: &str, count: usize) -> usize {
    let arrived = Broker::open(&narrow().url()).drain_ready(queue);
    let ids: BTreeSet<&str> = arrived.iter().map(|message| message.id()).collect();
    assert_eq!(ids.len(), count, "events in {queue} on {}", world.broker.queue_len(queue));
    arrived.len() - count
}

/// Waits for a condition, and shows the relay's output if the deadline passes.
fn wait_with(relay: &Proc, what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < DEADLINE, "waited in vain: {what}:\n{relay}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until every row has been tried, so that none is WAITING.
fn wait_for_verdicts(world: &mut World, relay: &Proc) {
    wait_with(relay, "each has its outcome", || world.count("WAITING") == 0);
}

/// Returns the peak resident memory of the process, in bytes.
fn peak_memory(relay: &Proc) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/status", relay.id())).unwrap();
    let values: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once(':')).collect();
    let kib: u64 = values["VmHWM"].trim().trim_end_matches(" kB").parse().unwrap();
    kib * 1024
}

/// Counts the channels of this user that the broker closed with an error. Each can duplicate the messages in flight.
fn channel_exceptions(user: &str) -> usize {
    let log = fs::read(narrow().log_path()).unwrap();
    String::from_utf8_lossy(&log)
        .lines()
        .filter(|line| line.contains("Channel error on connection") && line.contains(user))
        .count()
}

#[test]
fn only_the_event_type_without_an_exchange_fails_in_a_mixed_batch() {
    let mut world = world();
    let kept = [exchange(&world, ExchangeType::Direct), exchange(&world, ExchangeType::Topic)];
    let lost = unique("missing");
    world.configure(&routes(&[&kept[0], &kept[1], &lost]));
    for _ in 0..10 {
        for name in [&kept[0], &lost, &kept[1]] {
            world.insert_many(name, 20);
        }
    }
    let output = world.once(&["--batch-rows", "600"], 75);
    assert_eq!(output.stdout, "claimed 600: published 400, failed 200\n", "{output:?}");
    assert_all(&mut world, &lost, "FAILED", 1, 200);
    assert_eq!(saying(&mut world, &lost, &["NOT_FOUND", "404", &lost]), 200);
    for name in &kept {
        assert_all(&mut world, name, "PUBLISHED", 0, 200);
        assert_eq!(surplus(&world, name, 200), 0, "the exchange was asked for before anything was sent");
    }
}

#[test]
fn deleting_an_exchange_mid_drain_duplicates_at_most_a_window_per_closed_channel() {
    const EACH: i64 = 4_000;
    const WINDOW: usize = 64;
    let mut world = world();
    let (kept, lost) = (exchange(&world, ExchangeType::Direct), exchange(&world, ExchangeType::Direct));
    let user = unique("user");
    narrow().add_user(&user, "secret");
    narrow().set_permissions("/", &user, [".*", ".*", ".*"]);
    world.amqp_url = format!("amqp://{user}:secret@127.0.0.1:{}/%2F", narrow().port());
    world.configure(&routes(&[&kept, &lost]));
    for _ in 0..40 {
        world.insert_many(&kept, EACH / 40);
        world.insert_many(&lost, EACH / 40);
    }
    let window = WINDOW.to_string();
    let limits = [
        "--interval",
        "200ms",
        "--workers",
        "2",
        "--batch-rows",
        "200",
        "--backoff-base",
        "1h",
        "--backoff-max",
        "1h",
    ];
    let relay = world.start(&[&limits[..], &["--window", &window]].concat());
    wait_with(&relay, "the drain is on its way", || {
        states(&mut world, &lost).iter().any(|it| it.0 == "PUBLISHED")
    });
    world.broker.delete_exchange(&lost);
    wait_for_verdicts(&mut world, &relay);

    assert_all(&mut world, &kept, "PUBLISHED", 0, EACH);
    let found = states(&mut world, &lost);
    let failed = found.iter().find(|it| it.0 == "FAILED").map_or(0, |it| it.2);
    assert!((1..EACH).contains(&failed), "it was deleted in the middle: {found:?}");
    let rest = ("PUBLISHED".to_owned(), 0, EACH - failed);
    assert_eq!(found, [("FAILED".to_owned(), 1, failed), rest], "{relay}");
    // A message can find the exchange and then miss its bindings while the broker deletes both. It is returned.
    let not_found = saying(&mut world, &lost, &["NOT_FOUND", "404", &lost]);
    let returned = saying(&mut world, &lost, &["NO_ROUTE", "312", &lost]);
    assert!(
        not_found > 0 && not_found + returned == failed,
        "{not_found} + {returned} of {failed}:\n{relay}"
    );
    assert!(!relay.output().1.contains("connection was lost"), "{relay}");
    let bound = WINDOW * channel_exceptions(&user);
    // An event in flight may arrive twice, or may fail although it arrived without a confirm.
    let arrived = world.arrivals(&lost);
    let invented = "select from event_outbox where status = 'PUBLISHED' and event_type = $1 and event_id::text <> all($2)";
    assert!(world.client.query(invented, &[&lost, &arrived]).unwrap().is_empty(), "{relay}");
    let lost_arrived = arrived.len();
    let published = (EACH - failed) as usize;
    assert!(lost_arrived >= published, "{lost_arrived} of {published} arrived:\n{relay}");
    let twice = surplus(&world, &kept, EACH as usize) + lost_arrived - published;
    assert!(twice <= bound, "{twice} came in excess, at most {bound} were in flight:\n{relay}");
}
