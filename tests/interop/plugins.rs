//! The two recipes that need a plugin of RabbitMQ run as they are printed: the shovel of `docs/incident.md`, and the
//! parallel consumers of `docs/scaling.md`. Each test has a broker of its own, with the shop's virtual host.

use std::collections::BTreeSet;

use crate::PYTHON;
use crate::harness::{Proc, Rabbit, RabbitOptions, manual, wait_until};
use crate::recipes::{code_blocks, declare_printed_queue};
use crate::world::{DEADLINE, World, run_in_shell, servers_env};

const DEPLOY: &str = include_str!("../../docs/deploy.md");
const INCIDENT: &str = include_str!("../../docs/incident.md");
const SCALING: &str = include_str!("../../docs/scaling.md");

/// Starts a broker with the guide's users. Returns it, and a world whose login is the user `admin`.
fn shop() -> (Rabbit, World) {
    let rabbit = Rabbit::start(&RabbitOptions { plugins: true, ..Default::default() });
    follow(&rabbit, manual::blocks_under(DEPLOY, "4. Create the RabbitMQ users")[0]);
    let world = World::with_broker(&url("admin", &rabbit));
    (rabbit, world)
}

fn url(user: &str, rabbit: &Rabbit) -> String {
    format!("amqp://{user}:secret@127.0.0.1:{}/shop", rabbit.port())
}

/// Runs a block of commands for RabbitMQ's tools. A shell splits each command into its words.
fn follow(rabbit: &Rabbit, block: &str) {
    let printing = block
        .replace("rabbitmq-plugins ", "words rabbitmq-plugins ")
        .replace("rabbitmqctl ", "words rabbitmqctl ");
    let output =
        run_in_shell(&format!("words() {{ printf '%s\\t' \"$@\"; printf '\\f'; }}\n{printing}"), &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
    for command in output.stdout.split_terminator('\x0c') {
        let words = Vec::from_iter(command.split_terminator('\t'));
        rabbit.tool(words[0], &words[1..]);
    }
}

/// Declares the shop's queues, and publishes this many events straight to `billing.dead`.
fn fill_the_dead_letter_queue(world: &mut World, count: i64) {
    declare_printed_queue(&world.broker, "billing");
    world.insert_many("order.paid", count);
    world.once(&["--min-age", "0s", "--routing-key", "billing.dead"], 0);
}

fn shovel(rabbit: &Rabbit) {
    follow(rabbit, manual::blocks_under(INCIDENT, "If dead-lettered messages cannot be replayed")[0]);
    wait_until("the shovel deletes itself", DEADLINE, || {
        (!rabbit.ctl(&["list_parameters", "-p", "shop"]).contains("billing")).then_some(())
    });
}

/// Without `src-delete-after`, the shovel brought a rejected message back over a hundred times a second.
#[test]
fn the_shovel_moves_each_message_once_although_the_consumer_rejects_it_again() {
    let rejecting = "
import os, pika
channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
for delivery, properties, _ in channel.consume('billing'):
    print(delivery.routing_key, properties.type, properties.message_id, flush=True)
    channel.basic_reject(delivery.delivery_tag, requeue=False)";
    let (rabbit, mut world) = shop();
    fill_the_dead_letter_queue(&mut world, 10);
    let consumer = Proc::spawn(PYTHON, &["-c", rejecting], &world.env());

    shovel(&rabbit);
    wait_until("the messages are rejected again", DEADLINE, || {
        let has_all = consumer.output().0.lines().count() >= 10;
        (has_all && world.broker.queue_len("billing.dead") >= 10).then_some(())
    });
    let printed = consumer.kill().stdout;
    let mut received = Vec::from_iter(printed.lines());
    let mut expected =
        Vec::from_iter((1..=10).map(|id| format!("billing order.paid {}", world.row(id).event_id)));
    received.sort_unstable();
    expected.sort_unstable();
    assert_eq!(received, expected);
}

#[test]
fn the_shovel_loses_no_message_if_its_target_fills_up() {
    let (rabbit, mut world) = shop();
    fill_the_dead_letter_queue(&mut world, 1000);
    rabbit.ctl(&["set_policy", "-p", "shop", "limit", "^billing$", r#"{"max-length": 5}"#]);
    shovel(&rabbit);
    wait_until("the rejected messages are back", DEADLINE, || {
        let [moved, left] = ["billing", "billing.dead"].map(|queue| world.broker.queue_len(queue));
        (left > 0 && moved + left >= 1000).then_some(())
    });

    rabbit.ctl(&["clear_policy", "-p", "shop", "limit"]);
    shovel(&rabbit);
    assert_eq!(BTreeSet::from_iter(world.arrivals("billing")).len(), 1000);
}

#[test]
fn three_consumers_share_the_orders_and_handle_the_events_of_each_in_sequence() {
    // The blocks stand in a list, and so are indented.
    let blocks = manual::blocks_under(SCALING, "Ordered parallel consumers");
    let blocks = Vec::from_iter(blocks.iter().map(|block| format!("\n{block}").replace("\n   ", "\n")));
    let [plugin, queues, permissions, config] = &blocks[..] else {
        panic!("the steps must have four blocks")
    };
    let (rabbit, mut world) = shop();
    let declared = world.outboxd(&["declare", "--config", "packaging/recommended.toml"]);
    assert_eq!(declared.code, Some(0), "{declared:?}");

    follow(&rabbit, plugin);
    let output = Proc::run(PYTHON, &["-c", queues], &world.env(), DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    follow(&rabbit, permissions);
    let first_queue = &config[config.find("[[queue]]").unwrap()..];
    let other_queues = ["billing.2", "billing.3"].map(|queue| first_queue.replace("billing.1", queue));
    world.configure(&format!("{config}{}", other_queues.concat()));
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world.sql(code_blocks("Create the inbox")[0]);
    let consumers_url = url("billing", &rabbit);
    let consumers = ["billing.1", "billing.2", "billing.3"].map(|queue| {
        let program = code_blocks("A whole consumer")[0]
            .replace(r#"consume("billing")"#, &format!("consume({queue:?})"));
        Proc::spawn(PYTHON, &["-c", &program], &servers_env(&world.database.url, &consumers_url))
    });

    world.sql(
        r#"select outbox_append('order.step' || step, jsonb_build_object('order', n)::text, 'order-' || n)
        from generate_series(1, 100) as n, generate_series(1, 4) as step order by n, step;
        select outbox_append('order.reminder', '{"order": 0}')"#,
    );
    let relays_url = url("outboxd", &rabbit);
    world.once(&["--min-age", "0s", "--amqp-url", &relays_url], 0);
    wait_until("every event is handled", DEADLINE, || {
        (world.client.query("select from billing_entries", &[]).unwrap().len() == 401).then_some(())
    });
    let out_of_order = "select from billing_entries group by order_id
        having array_agg(event_type order by id) <> array_agg(event_type order by event_type)";
    assert_eq!(world.client.query(out_of_order, &[]).unwrap().len(), 0);
    for consumer in &consumers {
        assert!(consumer.output().0.contains("received order.step"), "{consumer}");
    }
    let alerts = world.outboxd(&["alerts", "--config", world.config_path(), "--amqp-url", &relays_url]);
    assert_eq!((alerts.code, alerts.stdout.as_str()), (Some(0), ""), "{alerts:?}");
    let audit = world.outboxd(&["audit", "--config", world.config_path(), "--grace", "0s"]);
    assert!(audit.code == Some(0) && audit.stdout.contains("401 handled"), "{audit:?}");
}
