//! What does a lost connection cost far from the broker, and what a message that closes its channel?

use std::thread;

use crate::floor;
use crate::harness::{Direction, Proc, Proxy, wait_until};
use crate::process::Run;
use crate::rounds::{Rounds, in_turns};
use crate::table::{Table, count, number, spread};
use crate::world::{DEADLINE, Events, PAYLOAD_BYTES, QUEUE, World, binary, delayed};

const ROUNDS: usize = 3;
const EVENTS: usize = 40_000;

/// The broker's user, who may publish no topic but the events' type.
const USER: &str = "recovery";
const EXCHANGE: &str = "amq.topic";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    OneCut,
    TwoCuts,
    ClosedChannel,
}

/// Each with its name, and the most seconds that it may add to a drain.
const FAULTS: [(Fault, &str, Option<f64>); 4] = [
    (Fault::None, "none", None),
    (Fault::OneCut, "the connection is cut", Some(2.5)),
    (Fault::TwoCuts, "the next connection is cut too", None),
    (Fault::ClosedChannel, "a message closes its channel", Some(5.0)),
];

struct Drain {
    seconds: f64,
    duplicates: usize,
}

pub fn measure(world: &World) -> Vec<Table> {
    let rabbit = world.servers.rabbit().unwrap();
    rabbit.add_user(USER, "guest");
    rabbit.set_permissions("/", USER, [".*", ".*", ".*"]);
    rabbit.allow_only_topic(USER, EXCHANGE, QUEUE);
    let events = Events::new(EVENTS);
    let mut table = Table::new(
        &format!(
            "`once` drains {} events into a quorum queue, with a fault in the middle, in {ROUNDS} rounds.",
            count(events.count)
        ),
        &["broker", "fault", "seconds", "more than without a fault", "most duplicates"],
    );
    for round_trip_ms in [20, 80] {
        let drains = in_turns(ROUNDS, &FAULTS, |(fault, ..)| drain(world, &events, round_trip_ms, *fault));
        let undisturbed = Rounds::of(&drains[0], |it| it.seconds);
        for ((_, name, more_max), drains) in FAULTS.iter().zip(&drains) {
            let seconds = Rounds::of(drains, |it| it.seconds);
            let more = seconds.minus(&undisturbed);
            let cells = [
                (*name).into(),
                number(seconds.median()),
                spread(&more),
                count(drains.iter().map(|it| it.duplicates).max().unwrap()),
            ];
            table.row(&format!("{round_trip_ms} ms away"), &cells);
            if let Some(more_max) = *more_max {
                floor::at_most("the time that the fault adds", more.median(), more_max);
            }
        }
    }
    vec![table]
}

fn drain(world: &World, events: &Events, round_trip_ms: u64, fault: Fault) -> Drain {
    world.fill(events);
    world.new_queue("quorum");
    world.servers.broker().bind(QUEUE, EXCHANGE, QUEUE);
    let refused = usize::from(fault == Fault::ClosedChannel);
    if refused > 0 {
        world.execute(&format!(
            "update event_outbox set routing_key = 'denied' where id = {}",
            events.count / 2
        ));
    }
    let (amqp_url, proxy) =
        delayed(&world.servers.amqp_url().replace("guest:", &format!("{USER}:")), round_trip_ms);
    let proxy = proxy.unwrap();
    if matches!(fault, Fault::OneCut | Fault::TwoCuts) {
        proxy.cut_after(Direction::ToServer, (events.count / 2 * PAYLOAD_BYTES) as u64);
    }

    let urls = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &amqp_url)];
    let run = thread::scope(|scope| {
        if fault == Fault::TwoCuts {
            scope.spawn(|| cut_the_second_connection(&proxy, events));
        }
        Run::of(
            Proc::spawn(binary(), &["once", "--exchange", EXCHANGE], &urls),
            if refused > 0 { 75 } else { 0 },
        )
    });

    let connections = match fault {
        Fault::None | Fault::ClosedChannel => 1,
        Fault::OneCut => 2,
        Fault::TwoCuts => 3,
    };
    assert_eq!(proxy.accepted(), connections);
    assert_eq!(world.number("select count(*) from event_outbox where status <> 'PUBLISHED'"), refused as f64);
    Drain {
        seconds: run.seconds,
        duplicates: world.messages(events.count - refused) - (events.count - refused),
    }
}

/// Cuts it while it sends the events of the first connection again.
fn cut_the_second_connection(proxy: &Proxy, events: &Events) {
    wait_until("the relay has connected again", DEADLINE, || (proxy.accepted() > 1).then_some(()));
    proxy.cut_after(Direction::ToServer, (events.count / 20 * PAYLOAD_BYTES) as u64);
}
