//! The alerts about the queues of `alert_queues`, and what `check` says about those queues.

use amiquip::{Channel, Connection, ConsumerOptions, QueueDeclareOptions};
use serde_json::Value;

use super::{assert_alerts, assert_quiet, run, write};
use crate::harness::{AmqpValue, rabbit, unique, wait_until};
use crate::world::{DEADLINE, World};

fn queue_of_kind(world: &World, kind: &str) -> String {
    let name = unique(kind);
    world.broker.declare_queue(&name, &[("x-queue-type", AmqpValue::LongString(kind.into()))]);
    name
}

fn publish(world: &mut World, queue: &str, count: i64) {
    world.insert_many(queue, count);
    world.once(&[], 0);
}

fn wait_for_ready(world: &World, queue: &str, count: u32) {
    wait_until("the queue has its length", DEADLINE, || {
        (world.broker.queue_len(queue) == count).then_some(())
    });
}

/// Returns a channel whose consumers take one message each, and never acknowledge it.
fn slow_channel(world: &World) -> (Connection, Channel) {
    let mut connection = Connection::insecure_open(&world.amqp_url).unwrap();
    let channel = connection.open_channel(None).unwrap();
    channel.qos(0, 1, false).unwrap();
    (connection, channel)
}

/// Returns the state and the text of each finding of `check` about the named queues.
fn checked(world: &World, queues: &str) -> Vec<(String, String)> {
    let output = world.outboxd(&["check", "--json", "--alert-queues", queues]);
    let document: Value = serde_json::from_str(&output.stdout).unwrap();
    let of_queues =
        document["findings"].as_array().unwrap().iter().filter(|finding| finding["item"] == "queue");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    of_queues.map(|finding| (text(&finding["state"]), text(&finding["text"]))).collect()
}

#[test]
fn messages_without_a_consumer_raise_an_alert_until_a_consumer_starts() {
    let mut world = World::new();
    for kind in ["classic", "quorum"] {
        let queue = queue_of_kind(&world, kind);
        let named = ["--alert-queues", &queue];
        assert_quiet(&world, &named);
        publish(&mut world, &queue, 3);
        wait_for_ready(&world, &queue, 3);
        assert_quiet(&world, &[]);
        let line = assert_alerts(&world, &named, 75, &["no_consumer"]);
        assert!(
            line.starts_with(&format!("queue {queue:?} has 3 ready messages and no consumer: start")),
            "{line}"
        );
        assert_eq!(world.broker.queue_len(&queue), 3, "the look must take no message");

        let (_connection, channel) = slow_channel(&world);
        let _consumer = channel.basic_consume(&queue, ConsumerOptions::default()).unwrap();
        wait_for_ready(&world, &queue, 2);
        assert_quiet(&world, &named);
    }
}

#[test]
fn a_consumer_that_hangs_raises_an_alert_above_the_maximum_until_another_one_helps() {
    let mut world = World::new();
    let queue = world.queue();
    let (_connection, channel) = slow_channel(&world);
    let _hanging = channel.basic_consume(&queue, ConsumerOptions::default()).unwrap();
    publish(&mut world, &queue, 4);
    wait_for_ready(&world, &queue, 3);
    let limited = ["--alert-queues", &queue, "--alert-queue-max", "2"];
    let line = assert_alerts(&world, &limited, 75, &["queue_length"]);
    assert!(line.contains("3 ready messages and 1 consumer, and alert_queue_max is 2"), "{line}");
    assert_quiet(&world, &[&limited[..], &["--alert-ignore", "queue_length"]].concat());

    let check =
        |flags: &[&str]| world.outboxd(&[&["check"], flags].concat()).stdout.contains("has no effect");
    assert_eq!([check(&limited), check(&limited[2..])], [false, true]);

    let _helping = channel.basic_consume(&queue, ConsumerOptions::default()).unwrap();
    wait_for_ready(&world, &queue, 2);
    assert_quiet(&world, &limited);
}

#[test]
fn a_watched_dead_letter_queue_raises_an_alert_until_it_is_emptied() {
    let mut world = World::new();
    let billing = unique("billing");
    let dead = format!("{billing}.dead");
    world.configure(&format!("alert_queues = ['{billing}', '{dead}']\nalert_queue_max = 10000"));
    let text = |text: &str| AmqpValue::LongString(text.into());
    world.broker.declare_queue(&dead, &[]);
    let arguments = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(&dead))];
    world.broker.declare_queue(&billing, &arguments);
    assert_quiet(&world, &[]);

    publish(&mut world, &billing, 1);
    let (_connection, channel) = slow_channel(&world);
    channel.basic_get(&billing, false).unwrap().unwrap().reject(&channel, false).unwrap();
    wait_for_ready(&world, &dead, 1);
    let document: Value = serde_json::from_str(&run(&world, &["--json"]).stdout).unwrap();
    assert_eq!(document["alerts"][0]["queue"], dead, "{document}");
    assert_alerts(&world, &[], 75, &["no_consumer"]);
    world.broker.drain_ready(&dead);
    assert_quiet(&world, &[]);
}

#[test]
fn a_queue_that_cannot_be_counted_hides_no_other_alert_and_check_names_it() {
    let mut world = World::new();
    let (missing, missing_greek, exclusive) = (unique("missing"), unique("ουρά"), unique("exclusive"));
    let (_connection, channel) = slow_channel(&world);
    channel.queue_declare(&exclusive, QueueDeclareOptions { exclusive: true, ..Default::default() }).unwrap();
    let stopped = world.queue();
    publish(&mut world, &stopped, 1);
    write(&mut world, 1, "status", "'DEAD'");
    let queues = [&missing, &missing_greek, &exclusive, &stopped].map(String::as_str).join(",");
    let items = ["dead", "queue", "queue", "queue", "no_consumer"];
    let lines = assert_alerts(&world, &["--alert-queues", &queues], 75, &items);
    assert_eq!(lines.matches("is missing").count(), 2, "{lines}");
    let states = Vec::from_iter(
        checked(&world, &format!("{queues},{}", world.queue())).into_iter().map(|(state, _)| state),
    );
    assert_eq!(states, ["warning", "warning", "warning", "warning", "ok"]);

    // The line about a missing queue says to declare it.
    for queue in [&missing, &missing_greek] {
        world.broker.declare_queue(queue, &[]);
    }
    assert_alerts(&world, &["--alert-queues", &format!("{missing},{missing_greek}")], 75, &["dead"]);
}

/// These tests wait for silent queues or a distant broker, or for the broker's tools.
mod slow {
    use super::*;
    use crate::harness::{Broker, Direction};

    #[test]
    fn silent_queues_raise_alerts_until_they_are_back_and_hide_no_other() {
        let mut world = World::with_broker(&rabbit().url());
        let silent = ["classic", "quorum", "classic"].map(|kind| queue_of_kind(&world, kind));
        let (healthy, stopped) = (queue_of_kind(&world, "quorum"), world.queue());
        publish(&mut world, &stopped, 1);
        let named = ["--alert-queues", &format!("{},{healthy},{stopped}", silent.join(","))];
        silent.iter().for_each(|queue| rabbit().suspend_queue(queue));
        let output = run(&world, &named);
        silent.iter().for_each(|queue| rabbit().resume_queue(queue));
        let texts = Vec::from_iter(output.stdout.lines().map(|line| line.split(": ").next().unwrap()));
        let mut expected = Vec::from(silent.map(|queue| format!("queue {queue:?} does not answer")));
        expected.push(format!("queue {stopped:?} has 1 ready message and no consumer"));
        assert!(output.code == Some(75) && texts == expected, "{output:?}");
        assert_alerts(&world, &named, 75, &["no_consumer"]);
    }

    #[test]
    fn a_distant_broker_does_not_make_an_empty_queue_seem_silent() {
        let mut world = World::new();
        let queue = queue_of_kind(&world, "quorum");
        let proxy = world.proxy_broker();
        proxy.delay(Direction::ToClient, std::time::Duration::from_millis(260));
        let output = run(&world, &["--alert-queues", &queue, "--open-timeout", "1m"]);
        assert_eq!((output.code, &*output.stdout), (Some(0), ""), "{output:?}");
    }

    /// Brokers before 4.2.6 ask for no permission, so there the queue is counted from the start.
    #[test]
    fn the_permission_that_the_manual_names_is_enough_to_count_a_queue() {
        let (rabbit, user) = (rabbit(), unique("watcher"));
        let version = Vec::from_iter(
            Broker::open(&rabbit.url())
                .version()
                .split(['.', '-', '+'])
                .map_while(|it| it.parse::<u32>().ok()),
        );
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        rabbit.add_user(&user, "secret");
        rabbit.set_permissions("/", &user, ["^$", r"^amq\.default$", "^$"]);
        world.amqp_url = rabbit.url().replace("guest:guest", &format!("{user}:secret"));
        let named = ["--alert-queues", &queue];
        if version >= vec![4, 2, 6] {
            assert!(assert_alerts(&world, &named, 75, &["queue"]).contains("no permission"));
            assert_eq!(checked(&world, &queue)[0].0, "warning");
        }
        let configure = if version >= vec![4, 2, 6] && version < vec![4, 3, 1] { &queue } else { "^$" };
        rabbit.set_permissions("/", &user, [configure, &format!(r"^(amq\.default|{queue})$"), "^$"]);
        assert_quiet(&world, &named);
    }
}
