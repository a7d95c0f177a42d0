//! The second table of "Two brokers" in `docs/scaling.md`.

use std::collections::BTreeSet;

use crate::harness::{AmqpValue, Broker, breakable, manual, wait_until};
use crate::world::{DEADLINE, World, run_in_shell};

#[test]
fn a_second_table_gets_every_event_to_a_second_broker_whose_queue_is_missing_or_full_and_that_restarts() {
    let [init, append] = manual::blocks_under(include_str!("../../../../docs/scaling.md"), "Two brokers")[..]
    else {
        panic!("two blocks")
    };
    let (mut second, mut world) = (breakable(), World::new());
    let queue = world.queue();
    assert_eq!(run_in_shell(init, &world.env()).code, Some(0));
    let write = |world: &mut World| world.sql(&append.replace("order.created", &queue).repeat(10));
    world.configure("interval = '100ms'\nmin_age = '0s'\nbackoff_base = '100ms'\nbackoff_max = '100ms'\nmax_failures = 1000");
    let _first_relay = world.start(&[]);
    let mut second_relay = world.start(&["--table", "second_outbox", "--amqp-url", &second.url()]);

    write(&mut world);
    second_relay.wait_for_line("NO_ROUTE", DEADLINE);
    let limit = [
        ("x-max-length", AmqpValue::LongLongInt(5)),
        ("x-overflow", AmqpValue::LongString("reject-publish".into())),
    ];
    Broker::open(&second.url()).declare_queue(&queue, &limit);
    second_relay.wait_for_line("nack", DEADLINE);
    second.stop();
    write(&mut world);
    world.wait_for_published(20);
    second.restart();

    let (broker, mut arrived) = (Broker::open(&second.url()), BTreeSet::new());
    wait_until("the second broker has every event", DEADLINE, || {
        arrived.extend(broker.drain_ready(&queue).iter().map(|message| message.id().to_owned()));
        (arrived.len() == 20).then_some(())
    });
    assert_eq!(world.arrivals(&queue).len(), 20);
}
