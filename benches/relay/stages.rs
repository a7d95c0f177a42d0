//! How long does an event take with both stages at the default settings, when several threads share ordering keys?

use std::thread;
use std::time::{Duration, Instant};

use outboxd::{NewEvent, Relay, Settings, Stage1};

use crate::floor;
use crate::latency::consume;
use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::{Table, number, spread};
use crate::world::{Events, PAYLOAD_BYTES, QUEUE, SOON, World, payload};

const ROUNDS: usize = 3;
const THREADS: usize = 4;
const KEYS: usize = 10;
const EVENTS: usize = 600;
const EVENTS_PER_SECOND: u32 = 100;

/// The first events are not counted, because connections are opened meanwhile.
const WARM_UP: usize = 30;

/// The queue of the events whose delays are not measured, and their type.
const OTHER_QUEUE: &str = "bench-other";

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    AllCalls,
    CallsLeftOut,
    BesideBacklog,
    BesideSilentQueue,
    BesideLongCall,
}

impl Shape {
    /// Returns the floor of the 99th percentile, in milliseconds.
    fn floor(self) -> f64 {
        match self {
            Self::AllCalls | Self::CallsLeftOut | Self::BesideBacklog => 1000.0,
            Self::BesideSilentQueue => 250.0,
            // Another key can wait a second at the end of the long call, and the machine's speed decides how many
            // measured events meet that wait. So unchanged code gives 100 to 370 ms.
            Self::BesideLongCall => 750.0,
        }
    }
}

const SHAPES: [(&str, Shape); 5] = [
    ("a call after each commit", Shape::AllCalls),
    ("1 % of the calls left out", Shape::CallsLeftOut),
    ("while stage 1 catches up on another key, 100,000 events behind", Shape::BesideBacklog),
    ("beside a call for a silent queue", Shape::BesideSilentQueue),
    ("beside a call with 5,000 events of one key", Shape::BesideLongCall),
];

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!(
            "From the return of a commit to the consumer, with stage 1 and a relay at the default settings. {THREADS} \
             threads write {EVENTS_PER_SECOND} events a second to {KEYS} shared keys, in {ROUNDS} rounds.\n\
             An event without a call leaves with the next call for its key; without one, it would wait for the relay."
        ),
        &["shape", "median, ms", "99th percentile", "slowest"],
    );
    let results = in_turns(ROUNDS, &SHAPES, |(_, shape)| delays(world, *shape));
    for ((name, shape), rounds) in SHAPES.iter().zip(results) {
        let [p50, p99, slowest] =
            [50, 99, 100].map(|percent| Rounds::of(&rounds, |it| it.percentile(percent)));
        table.row(name, &[spread(&p50), number(p99.median()), number(slowest.percentile(100))]);
        floor::at_most(&format!("{name}: the 99th percentile in ms"), p99.median(), shape.floor());
    }
    vec![table]
}

/// Returns each event's delay, in milliseconds.
fn delays(world: &World, shape: Shape) -> Rounds {
    world.empty();
    let settings = Settings::builder(&world.database.url, world.servers.amqp_url()).build().unwrap();
    let _relay = Relay::with(settings.clone()).spawn().unwrap();
    let stage1 = Stage1::start_with(settings).unwrap();
    let broker = world.servers.broker();
    broker.declare_queue(OTHER_QUEUE, &[]);
    begin_other_work(world, &stage1, shape);

    let count = WARM_UP + scaled(EVENTS);
    let (url, began) = (world.servers.amqp_url().to_owned(), Instant::now());
    let consumer = thread::spawn(move || consume(&url, count));
    let write = |first: usize, mut client| {
        let mut commits = Vec::new();
        for number in (first..count).step_by(THREADS) {
            let due = began + Duration::from_secs(number as u64) / EVENTS_PER_SECOND;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let event_id = commit(&mut client, QUEUE, &format!("key-{}", number % KEYS));
            commits.extend((number >= WARM_UP).then(|| (event_id.clone(), Instant::now())));
            // A key's last event always gets its call, because it would otherwise wait for the relay.
            let is_left_out = shape == Shape::CallsLeftOut && number % 99 == 50 && number + KEYS < count;
            if !is_left_out {
                stage1.publish_now(&[event_id], SOON);
            }
        }
        commits
    };
    let commits: Vec<(String, Instant)> = thread::scope(|scope| {
        let clients = (0..THREADS).map(|first| (first, world.database.connect()));
        let threads =
            Vec::from_iter(clients.map(|(first, client)| scope.spawn(move || write(first, client))));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let arrivals = consumer.join().unwrap();
    if shape == Shape::BesideSilentQueue {
        world.servers.rabbit().unwrap().resume_queue(OTHER_QUEUE);
    }
    drop(stage1);
    broker.delete_queue(OTHER_QUEUE);
    Rounds::of(&commits, |(id, at)| arrivals[id].saturating_duration_since(*at).as_secs_f64() * 1000.0)
}

/// Makes the call that keeps stage 1 busy during the measurement. Stage 1 goes on after the call has returned.
fn begin_other_work(world: &World, stage1: &Stage1, shape: Shape) {
    let mut client = world.database.connect();
    let of_one_key = |count| Events::new(count).of_type(OTHER_QUEUE).keys("'other'").young();
    let event_ids = match shape {
        Shape::AllCalls | Shape::CallsLeftOut => return,
        Shape::BesideBacklog => {
            world.insert("event_outbox", &of_one_key(100_000));
            vec![commit(&mut client, OTHER_QUEUE, "other")]
        }
        Shape::BesideSilentQueue => {
            world.servers.rabbit().unwrap().suspend_queue(OTHER_QUEUE);
            vec![commit(&mut client, OTHER_QUEUE, "other")]
        }
        Shape::BesideLongCall => {
            world.insert("event_outbox", &of_one_key(5_000));
            let rows = client.query("select event_id from event_outbox order by id", &[]).unwrap();
            rows.iter().map(|row| row.get(0)).collect()
        }
    };
    stage1.publish_now(&event_ids, Duration::from_millis(200));
}

fn commit(client: &mut postgres::Client, event_type: &str, key: &str) -> String {
    let event = NewEvent::new(event_type).payload(payload(PAYLOAD_BYTES)).ordering_key(key);
    let mut transaction = client.transaction().unwrap();
    let event_id = outboxd::append(&mut transaction, &event).unwrap();
    transaction.commit().unwrap();
    event_id
}
