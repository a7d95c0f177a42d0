//! The manual's recipe for ordered parallel consumers (`docs/scaling.md`).

use std::collections::HashMap;

use crate::harness::{AmqpValue, ExchangeType, Rabbit, RabbitOptions, manual};
use crate::world::World;

#[test]
fn a_consistent_hash_exchange_keeps_each_key_in_one_queue_and_in_order() {
    let rabbit = Rabbit::start(&RabbitOptions { plugins: true, ..RabbitOptions::default() });
    rabbit.eval(
        r#"{ok, File} = application:get_env(rabbit, enabled_plugins_file),
        ok = file:write_file(File, "[rabbitmq_consistent_hash_exchange]."),
        {ok, _, _} = rabbit_plugins:ensure(File)."#,
    );
    let mut world = World::with_broker(&rabbit.url());
    world.broker.declare_exchange("orders", ExchangeType::Custom("x-consistent-hash".into()));
    let queues = ["a", "b", "c"];
    for queue in queues {
        world.broker.declare_queue(queue, &[("x-single-active-consumer", AmqpValue::Boolean(true))]);
        world.broker.bind(queue, "orders", "1");
    }
    let page = include_str!("../../../../../docs/scaling.md");
    world.configure(manual::block(page, "toml"));
    let append = "select outbox_append('order.' || n % 7, n::text, 'key-' || n % 50) from generate_series(0, 499) as n";
    world.sql(append);

    let _relays =
        [(); 2].map(|()| world.start(&["--min-age", "0s", "--interval", "100ms", "--batch-rows", "20"]));
    world.wait_for_published(500);

    let mut arrived = HashMap::<_, Vec<u32>>::new();
    for queue in queues {
        let messages = world.broker.drain_ready(queue);
        assert!(!messages.is_empty(), "queue {queue} got no key");
        for number in messages.iter().map(|it| it.text().parse::<u32>().unwrap()) {
            arrived.entry((queue, number % 50)).or_default().push(number);
        }
    }
    assert_eq!(arrived.len(), 50);
    for ((_, key), numbers) in arrived {
        assert_eq!(numbers, Vec::from_iter((key..500).step_by(50)));
    }
}
