//! The manual's recipe for ordered parallel consumers (`docs/scaling.md`).

use std::collections::{BTreeSet, HashMap};

use crate::harness::{AmqpValue, Broker, Proc, Rabbit, RabbitOptions, manual, wait_until};
use crate::world::{DEADLINE, World};

const PAGE: &str = include_str!("../../../../../docs/scaling.md");

const QUEUES: [&str; 3] = ["billing.1", "billing.2", "billing.3"];

/// Returns a broker on which the shop's script has run with the recipe's lines, and a world with the recipe's route.
fn with_exchange() -> (Rabbit, World) {
    let rabbit = Rabbit::start(&RabbitOptions { plugins: true, ..RabbitOptions::default() });
    rabbit.eval(
        r#"{ok, File} = application:get_env(rabbit, enabled_plugins_file),
        ok = file:write_file(File, "[rabbitmq_consistent_hash_exchange]."),
        {ok, _, _} = rabbit_plugins:ensure(File)."#,
    );
    let world = World::with_broker(&rabbit.url());
    let script = include_str!("../../../../../packaging/declare.py");
    let (start, _) = script.split_once(r#"declare_queue("billing","#).unwrap();
    let script = format!("{start}{}", manual::block(PAGE, "python"));
    let output = Proc::run("/usr/bin/python3", &["-c", &script], &world.env(), DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    world.configure(manual::block(PAGE, "toml"));
    (rabbit, world)
}

#[test]
fn a_consistent_hash_exchange_keeps_each_key_in_one_queue_and_in_order() {
    let (_rabbit, mut world) = with_exchange();
    world.broker.declare_queue("shipping", &[]);
    world.broker.bind("shipping", "orders", "order.3");
    let append = "select outbox_append('order.' || n % 7, n::text, 'key-' || n % 50) from generate_series(0, 499) as n";
    world.sql(append);

    let _relays =
        [(); 2].map(|()| world.start(&["--min-age", "0s", "--interval", "100ms", "--batch-rows", "20"]));
    world.wait_for_published(500);

    let mut arrived = HashMap::<_, Vec<u32>>::new();
    for queue in QUEUES {
        let messages = world.broker.drain_ready(queue);
        assert!(!messages.is_empty(), "queue {queue} got no key");
        for number in messages.iter().map(|it| it.text().parse::<u32>().unwrap()) {
            arrived.entry((queue, number % 50)).or_default().push(number);
        }
    }
    assert_eq!(arrived.len(), 50);
    assert_eq!(world.broker.queue_len("shipping"), 71, "a queue that is bound by type must keep its events");
    for ((_, key), numbers) in arrived {
        assert_eq!(numbers, Vec::from_iter((key..500).step_by(50)));
    }
}

#[test]
fn a_consistent_hash_exchange_loses_nothing_to_missing_queues_a_full_queue_or_a_restart() {
    let (mut rabbit, mut world) = with_exchange();
    QUEUES.iter().for_each(|queue| world.broker.delete_queue(queue));
    world.sql(
        "select outbox_append('order.paid', n::text, 'key-' || n % 50) from generate_series(1, 200) as n",
    );
    let retrying = ["--backoff-base", "100ms", "--backoff-max", "100ms", "--max-failures", "1000"];
    let mut relay = world.start(&[&["--min-age", "0s", "--interval", "100ms"], &retrying[..]].concat());
    relay.wait_for_line("NO_ROUTE", DEADLINE);

    let queues = ["full", "roomy"];
    for (queue, length_max) in queues.into_iter().zip([10, 1000]) {
        let text = |text: &str| AmqpValue::LongString(text.into());
        let limit = ("x-max-length", AmqpValue::LongLongInt(length_max));
        world.broker.declare_queue(
            queue,
            &[("x-queue-type", text("quorum")), ("x-overflow", text("reject-publish")), limit],
        );
        world.broker.bind(queue, "billing", "1");
    }
    relay.wait_for_line("nack", DEADLINE);
    rabbit.restart();
    world.broker = Broker::open(&rabbit.url());

    let mut arrived = BTreeSet::new();
    wait_until("every event has arrived", DEADLINE, || {
        arrived.extend(queues.iter().flat_map(|queue| world.arrivals(queue)));
        (arrived.len() == 200).then_some(())
    });
}
