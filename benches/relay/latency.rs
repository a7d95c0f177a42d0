//! How long does an event take from its commit to a consumer?

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, Instant};

use amiquip::{Connection, ConsumerMessage, ConsumerOptions};
use outboxd::NewEvent;
use outboxd::relay::{Answer, Relay, Stage1, Stopped};

use crate::rounds::{Rounds, in_turns, scaled};
use crate::table::{Table, number, spread};
use crate::world::{PAYLOAD_BYTES, QUEUE, SOON, World, payload};

const ROUNDS: usize = 3;
const EVENTS: usize = 300;
const EVENTS_PER_SECOND: u32 = 100;

/// Events that are not counted, because connections are opened meanwhile.
const WARM_UP: usize = 30;

/// Returns each event's delay, in milliseconds.
type Way = fn(&World) -> Rounds;

const WAYS: [(&str, Way); 4] = [
    ("`--interval 100ms --min-age 0s`", polling),
    ("`--listen`", listening),
    ("a relay in the application, nudged after each commit", nudged),
    ("stage 1", stage1),
];

pub fn measure(world: &World) -> Vec<Table> {
    let mut table = Table::new(
        &format!(
            "From the return of a commit to the consumer, at {EVENTS_PER_SECOND} events a second, in {ROUNDS} rounds."
        ),
        &["way", "median, ms", "90th percentile", "99th percentile"],
    );
    let results = in_turns(ROUNDS, &WAYS, |(_, way)| {
        world.empty();
        world.notify(false);
        way(world)
    });
    for ((name, _), rounds) in WAYS.iter().zip(results) {
        let [p50, p90, p99] = [50, 90, 99].map(|percent| Rounds::of(&rounds, |it| it.percentile(percent)));
        table.row(name, &[spread(&p50), number(p90.median()), number(p99.median())]);
    }
    vec![table]
}

fn polling(world: &World) -> Rounds {
    let _relay = world.outboxd(&["run", "--interval", "100ms", "--min-age", "0s"]);
    delays(world, |_| {})
}

fn listening(world: &World) -> Rounds {
    world.notify(true);
    let _relay = world.outboxd(&["run", "--listen"]);
    delays(world, |_| {})
}

fn nudged(world: &World) -> Rounds {
    let relay = Relay::with(world.settings.clone()).spawn().unwrap();
    let delays = delays(world, |_| relay.nudge());
    assert!(matches!(relay.stop(SOON), Stopped::Ended(_)));
    delays
}

fn stage1(world: &World) -> Rounds {
    let stage1 = Stage1::start_with(world.settings.clone()).unwrap();
    delays(world, |event_id| assert_eq!(stage1.publish_now(&[event_id], SOON), [Answer::Published]))
}

fn delays(world: &World, after_commit: impl Fn(&str)) -> Rounds {
    let (mut client, url) = (world.database.connect(), world.servers.amqp_url().to_owned());
    let (event, count) = (NewEvent::new(QUEUE).payload(payload(PAYLOAD_BYTES)), WARM_UP + scaled(EVENTS));
    let consumer = thread::spawn(move || consume(&url, count));
    let (mut due, mut commits) = (Instant::now(), Vec::new());
    for _ in 0..count {
        due += Duration::from_secs(1) / EVENTS_PER_SECOND;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut transaction = client.transaction().unwrap();
        let event_id = outboxd::append(&mut transaction, &event).unwrap();
        transaction.commit().unwrap();
        commits.push((event_id.clone(), Instant::now()));
        after_commit(&event_id);
    }
    let arrivals = consumer.join().unwrap();
    // An event may arrive before the writer hears of its commit.
    Rounds::of(&commits[WARM_UP..], |(id, at)| {
        arrivals[id].saturating_duration_since(*at).as_secs_f64() * 1000.0
    })
}

/// When each event arrived.
pub fn consume(url: &str, count: usize) -> HashMap<String, Instant> {
    let mut connection = Connection::insecure_open(url).unwrap();
    let channel = connection.open_channel(None).unwrap();
    let consumer = channel.basic_consume(QUEUE, ConsumerOptions::default()).unwrap();
    let mut arrivals = HashMap::new();
    while arrivals.len() < count {
        let message = consumer.receiver().recv_timeout(SOON).unwrap();
        let ConsumerMessage::Delivery(delivery) = message else { panic!("{message:?}") };
        let id = delivery.properties.message_id().clone().unwrap();
        assert!(arrivals.insert(id, Instant::now()).is_none(), "a duplicate");
        consumer.ack(delivery).unwrap();
    }
    consumer.cancel().unwrap();
    connection.close().unwrap();
    arrivals
}
