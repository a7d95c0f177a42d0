//! `make interop`: each recipe of `docs/frameworks.md`, as it is printed there, delivers an event to a handler of the real
//! framework, and delivers it again after a crash. An exception in the handler must not lose the event either.
//! The consumers beside this file read the queue that their recipe names. Each handler prints its process id and what it
//! got, sleeps for `WORK_SECONDS`, and then raises an exception if `WORK_FAILS` is `true`. Celery's task
//! calls `retry` if `WORK_RETRIES` is `true`, and has a time limit if `WORK_TIMES_OUT` is.
//!
//! The module `stacks` runs the recipes of `docs/stacks.md`, and `first_stage` runs that of `docs/first-stage.md`.
//! The module `rust` runs the program of `docs/rust.md`, and `whole_consumer` runs those of `docs/consumers.md`.
//! The module `plugins` runs the shovel of `docs/incident.md`, and the parallel consumers of `docs/scaling.md`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::print_stderr, dead_code, unreachable_pub, unused_imports)]

mod cargo;
mod first_stage;
#[path = "../it/harness/mod.rs"]
mod harness;
mod plugins;
mod recipes;
mod rust;
mod rust_page;
mod stacks;
mod whole_consumer;
#[path = "../it/world.rs"]
mod world;

use std::fs;

use serde_json::{Value, json};

use harness::{Broker, Proc, Servers, rabbit, unique, wait_until};
use world::{DEADLINE, World, temp_path};

const PYTHON: &str = "target/interop/bin/python";
const HANDLER_GOT: &str = " handler got ";

/// The recipe's `worker_prefetch_multiplier`. The worker has one process, so it holds at most this many messages.
const CELERY_PREFETCH: usize = 100;

/// What a handler does after it has printed the event.
#[derive(Clone, Copy, PartialEq)]
enum Work {
    Succeeds,
    Fails,
    Retries,
    LastsUntilKilled,
    TimesOut,
}

fn payload() -> Value {
    json!({ "order": 7, "note": "\"größer\" {event_id}" })
}

/// Creates a virtual host, and returns its URL and its name.
fn own_vhost() -> (String, String) {
    let vhost = unique("recipe");
    rabbit().add_vhost(&vhost);
    rabbit().set_permissions(&vhost, "guest", [".*"; 3]);
    let url = format!("amqp://guest:guest@127.0.0.1:{}/{vhost}", rabbit().port());
    (url, vhost)
}

/// Returns a world with an empty database and a new virtual host, and the name of that host.
fn world_with_own_vhost() -> (World, String) {
    let (url, vhost) = own_vhost();
    (World::on(Servers::shared().database(), &url), vhost)
}

/// A recipe under test. Each has its own virtual host, because recipes share their queue's name.
struct Recipe {
    world: World,
    vhost: String,
    queue: &'static str,
    consumer: &'static str,
}

impl Recipe {
    /// Declares the recommended queue, and publishes one event to it through the recipe's route.
    fn publish(heading: &str) -> Recipe {
        Recipe::publish_payload(heading, &payload())
    }

    fn publish_payload(heading: &str, payload: &Value) -> Recipe {
        let (_, consumer) = recipes::CONSUMERS.into_iter().find(|it| it.0 == heading).unwrap();
        let route = recipes::framework_blocks(heading)[0];
        let queue = route.split_once("routing_key = \"").unwrap().1.split('"').next().unwrap();

        let (mut world, vhost) = world_with_own_vhost();
        assert_eq!(world.outboxd(&["init"]).code, Some(0));
        recipes::declare_recommended_queue(&world.broker, queue);
        world.configure(route);
        world.insert("order.paid", &payload.to_string());
        world.once(&[], 0);
        Recipe { world, vhost, queue, consumer }
    }

    /// Publishes further events behind the first one.
    fn publish_more(&mut self, count: usize) {
        for _ in 0..count {
            self.world.insert("order.paid", &payload().to_string());
        }
        self.world.once(&[], 0);
    }

    fn start_consumer(&self, program: &str, work: Work) -> Proc {
        let environment = [
            ("AMQP_URL", &*self.world.amqp_url),
            (
                "WORK_SECONDS",
                if matches!(work, Work::LastsUntilKilled | Work::TimesOut) { "3600" } else { "0" },
            ),
            ("WORK_FAILS", &(work == Work::Fails).to_string()),
            ("WORK_RETRIES", &(work == Work::Retries).to_string()),
            ("WORK_TIMES_OUT", &(work == Work::TimesOut).to_string()),
            ("NODE_PATH", "target/interop/node_modules"),
            ("PYTHONDONTWRITEBYTECODE", "1"),
        ];
        Proc::spawn(program, &[self.consumer], &environment)
    }

    /// Starts the consumer, and waits until its handler has the event. Returns the handler's process id too.
    fn consume(&self, program: &str, work: Work) -> (Proc, String) {
        let mut consumer = self.start_consumer(program, work);
        let line = consumer.wait_for_line(HANDLER_GOT, DEADLINE);
        let (process, got) = line.split_once(HANDLER_GOT).unwrap();
        assert_eq!(got.parse::<Value>().unwrap(), payload());
        (consumer, process.to_owned())
    }

    /// Lets RabbitMQ close the consumer's connection. That closes the test's connection too, so this opens another.
    fn close_connections(&mut self) {
        rabbit().ctl(&["close_all_connections", "--vhost", &self.vhost, "maintenance"]);
        self.world.broker = Broker::open(&self.world.amqp_url);
    }

    /// Counts unacknowledged messages. It asks the channels, because a quorum queue reports its count seconds late.
    fn unacknowledged(&self) -> usize {
        let channels = rabbit().ctl(&["list_channels", "vhost", "messages_unacknowledged"]);
        let rows = channels.lines().filter_map(|line| line.split_once('\t'));
        rows.filter(|(vhost, _)| *vhost == self.vhost).map(|(_, count)| count.parse::<usize>().unwrap()).sum()
    }

    /// Runs `outboxd alerts` with these flags, and returns what it prints.
    fn alerts(&self, flags: &[&str]) -> String {
        self.world.outboxd(&[&["alerts"], flags].concat()).stdout
    }

    /// Takes this many messages from the queue, and expects each to have the event's id.
    #[track_caller]
    fn assert_event_in(&mut self, queue: &str, copies: usize) {
        let event_id = self.world.row(1).event_id;
        for message in self.world.broker.drain(queue, copies, DEADLINE) {
            assert_eq!(message.id(), event_id);
        }
    }
}

#[track_caller]
fn wait_for_runs(consumer: &Proc, count: usize) {
    let runs = || consumer.output().0.matches(HANDLER_GOT).count();
    wait_until(&format!("the handler has run {count} times"), DEADLINE, || (runs() >= count).then_some(()));
}

fn survives_a_crash(heading: &str, program: &str) {
    let recipe = Recipe::publish(heading);
    let (consumer, _) = recipe.consume(program, Work::LastsUntilKilled);
    assert_eq!(recipe.unacknowledged(), 1, "the message was acknowledged before the work was done");
    consumer.kill();

    let (mut consumer, _) = recipe.consume(program, Work::Succeeds);
    wait_until("the message is acknowledged", DEADLINE, || (recipe.unacknowledged() == 0).then_some(()));
    assert!(consumer.is_running(), "{consumer}");
    assert_eq!(recipe.world.broker.queue_len(recipe.queue), 0);
    assert_eq!(recipe.world.broker.queue_len(&recipes::dead_letter_queue(recipe.queue)), 0);
}

fn dead_letters_after_an_exception(heading: &str, program: &str, attempts: usize) {
    let mut recipe = Recipe::publish(heading);
    let (mut consumer, _) = recipe.consume(program, Work::Fails);
    recipe.assert_event_in(&recipes::dead_letter_queue(recipe.queue), attempts);
    assert!(consumer.is_running(), "{consumer}");
}

/// The page warns of this, because a single worker seems to promise an order.
#[test]
fn one_worker_of_nestjs_or_faststream_begins_the_next_message_while_its_handler_works() {
    for (heading, program) in [("NestJS", "node"), ("FastStream", PYTHON)] {
        let mut recipe = Recipe::publish(heading);
        let (consumer, _) = recipe.consume(program, Work::LastsUntilKilled);
        recipe.publish_more(1);
        wait_for_runs(&consumer, 2);
    }
}

/// A consumer that neither exits nor connects again would look well to its supervisor, and handle nothing.
#[test]
fn nestjs_and_faststream_get_the_event_again_after_a_closed_connection_and_go_on_after_a_deleted_queue() {
    for (heading, program) in [("NestJS", "node"), ("FastStream", PYTHON)] {
        let mut recipe = Recipe::publish(heading);
        let (mut consumer, _) = recipe.consume(program, Work::LastsUntilKilled);
        recipe.close_connections();
        wait_for_runs(&consumer, 2);

        // RabbitMQ 3.10 does not tell the consumer of the deletion if the queue is back within milliseconds.
        recipe.world.broker.delete_queue(recipe.queue);
        consumer.wait_for_line("cancelled", DEADLINE);
        recipes::declare_recommended_queue(&recipe.world.broker, recipe.queue);
        recipe.publish_more(1);
        wait_for_runs(&consumer, 3);
    }
}

#[test]
fn celery_goes_on_after_a_closed_connection_and_exits_with_0_after_a_deleted_queue() {
    let mut recipe = Recipe::publish("Celery");
    let (worker, _) = recipe.consume(PYTHON, Work::Succeeds);
    wait_until("the message is acknowledged", DEADLINE, || (recipe.unacknowledged() == 0).then_some(()));
    recipe.close_connections();
    recipe.publish_more(1);
    wait_for_runs(&worker, 2);

    recipe.world.broker.delete_queue(recipe.queue);
    let output = worker.wait(DEADLINE);
    assert!(output.code == Some(0) && output.stderr.contains("NOT_FOUND"), "{output:?}");
}

/// A consumer without a prefetch limit is handed every message, so none would count as ready.
#[test]
fn alerts_notices_each_consumer_that_hangs() {
    for (heading, program) in
        [("Celery", PYTHON), ("NestJS", "node"), ("CloudEvents", PYTHON), ("FastStream", PYTHON)]
    {
        let mut recipe = Recipe::publish(heading);
        let _consumer = recipe.consume(program, Work::LastsUntilKilled);
        let limit = ["--alert-queues", recipe.queue, "--alert-queue-max", "10"];
        assert_eq!(recipe.alerts(&limit), "", "{heading}");
        recipe.publish_more(300);
        assert!(recipe.unacknowledged() < 290, "{heading}");
        assert!(recipe.alerts(&limit).contains("alert_queue_max"), "{heading}");
    }
}

#[test]
fn an_alert_on_the_dead_letter_queue_is_quiet_beside_a_healthy_symfony_worker_and_tells_of_a_failed_attempt()
{
    let named = ["--alert-queues", "billing.dead"];
    let mut recipe = Recipe::publish("Symfony Messenger");
    let healthy = recipe.consume("php", Work::Succeeds);
    for _ in 0..10 {
        recipe.publish_more(1);
        assert_eq!(recipe.alerts(&named), "");
    }
    drop(healthy);
    recipe.publish_more(1);
    let _failing = recipe.consume("php", Work::Fails);
    wait_until("the alert fires", DEADLINE, || recipe.alerts(&named).contains("billing.dead").then_some(()));
}

#[test]
fn celery_gets_the_event_again_after_a_crash() {
    survives_a_crash("Celery", PYTHON);
}

#[test]
fn nestjs_gets_the_event_again_after_a_crash() {
    survives_a_crash("NestJS", "node");
}

#[test]
fn symfony_gets_the_event_again_after_a_crash() {
    survives_a_crash("Symfony Messenger", "php");
}

#[test]
fn the_cloudevents_sdk_gets_the_event_again_after_a_crash() {
    survives_a_crash("CloudEvents", PYTHON);
}

#[test]
fn faststream_gets_the_event_again_after_a_crash() {
    survives_a_crash("FastStream", PYTHON);
}

/// Celery runs a task in a child process. When only that child dies, the worker's connection stays open.
#[test]
fn celery_gets_the_event_again_when_only_the_tasks_process_is_killed() {
    let recipe = Recipe::publish("Celery");
    let (worker, child) = recipe.consume(PYTHON, Work::LastsUntilKilled);
    assert_eq!(Proc::run("kill", &["-s", "KILL", &child], &[], DEADLINE).code, Some(0));
    let runs = || worker.output().0.matches(HANDLER_GOT).count();
    wait_until("the task runs again", DEADLINE, || (runs() == 2).then_some(()));
}

#[test]
fn celery_dead_letters_the_event_after_an_exception() {
    dead_letters_after_an_exception("Celery", PYTHON, 1);
}

#[test]
fn celery_dead_letters_the_event_at_a_hard_time_limit() {
    let mut recipe = Recipe::publish("Celery");
    let (worker, _) = recipe.consume(PYTHON, Work::TimesOut);
    recipe.assert_event_in("celery.dead", 1);
    assert_eq!(worker.output().0.matches(HANDLER_GOT).count(), 1, "{worker}");
}

/// Without `confirm_publish`, Celery does not notice that the queue has rejected the retry, and acknowledges the event.
#[test]
fn celery_dead_letters_the_event_if_a_full_queue_rejects_its_retry() {
    let mut recipe = Recipe::publish("Celery");
    // The queue must stay over its limit after the worker has prefetched its messages.
    recipe.publish_more(CELERY_PREFETCH + 20);
    rabbit().ctl(&["set_policy", "--vhost", &recipe.vhost, "full", "^celery$", r#"{"max-length": 1}"#]);
    let _worker = recipe.consume(PYTHON, Work::Retries);
    recipe.assert_event_in("celery.dead", 1);
}

/// A retry stays unacknowledged in the worker for the three minutes that it waits. Celery's default prefetch limit is four.
#[test]
fn celery_handles_events_behind_waiting_retries_until_the_retries_fill_its_prefetch_limit() {
    let mut recipe = Recipe::publish("Celery");
    recipe.publish_more(3);
    let (worker, _) = recipe.consume(PYTHON, Work::Retries);
    let runs = || worker.output().0.matches(HANDLER_GOT).count();
    let retries = || worker.output().1.matches("Retry in 180s").count();
    wait_until("four retries wait", DEADLINE, || (retries() == 4).then_some(()));

    recipe.publish_more(10);
    wait_until("the later events are handled", DEADLINE, || (runs() == 14).then_some(()));

    recipe.publish_more(CELERY_PREFETCH - 14);
    wait_until("the retries fill the limit", DEADLINE, || (retries() == CELERY_PREFETCH).then_some(()));
    let limit = ["--alert-queues", "celery", "--alert-queue-max", "10"];
    assert_eq!(recipe.alerts(&limit), "");
    recipe.publish_more(11);
    assert!(recipe.alerts(&limit).contains("alert_queue_max"));
    assert_eq!([recipe.unacknowledged(), runs()], [CELERY_PREFETCH; 2]);
}

#[test]
fn nestjs_dead_letters_the_event_after_an_exception() {
    dead_letters_after_an_exception("NestJS", "node", 1);
}

#[test]
fn nestjs_logs_and_dead_letters_an_event_that_a_pipe_refuses_and_handles_the_next_one() {
    let mut recipe = Recipe::publish_payload("NestJS", &json!({ "order": 7 }));
    recipe.publish_more(1);
    let (mut service, _) = recipe.consume("node", Work::Succeeds);
    recipe.assert_event_in("billing.dead", 1);
    service.wait_for_line("the order has no note", DEADLINE);
}

#[test]
fn symfony_dead_letters_an_event_that_it_cannot_decode() {
    let mut recipe = Recipe::publish_payload("Symfony Messenger", &json!({ "order": 7 }));
    let mut worker = recipe.start_consumer("php", Work::Succeeds);
    worker.wait_for_line("MessageDecodingFailedException", DEADLINE);
    recipe.assert_event_in("billing.dead", 1);
}

#[test]
fn symfony_dead_letters_the_event_after_the_exception_of_each_of_four_attempts() {
    dead_letters_after_an_exception("Symfony Messenger", "php", 4);
}

/// The transport repeats the argument, because otherwise its declaration of the queue would fail before it polls.
#[test]
fn symfony_cannot_poll_a_queue_with_a_single_active_consumer() {
    let (world, _) = world_with_own_vhost();
    recipes::declare_printed_queue(&world.broker, "billing");
    let (argument, worker) = ("        x-queue-type: quorum\n", temp_path());
    let arguments = format!("{argument}        x-single-active-consumer: true\n");
    fs::write(&worker, include_str!("symfony_worker.php").replace(argument, &arguments)).unwrap();

    let output = Proc::run("php", &[worker.to_str().unwrap()], &world.env(), DEADLINE);
    assert!(output.code != Some(0) && output.stderr.contains("RESOURCE_LOCKED"), "{output:?}");
}

#[test]
fn faststream_dead_letters_the_event_after_an_exception() {
    dead_letters_after_an_exception("FastStream", PYTHON, 1);
}

#[test]
fn the_cloudevents_sdk_leaves_the_event_in_its_queue_after_an_exception() {
    let mut recipe = Recipe::publish("CloudEvents");
    let (consumer, _) = recipe.consume(PYTHON, Work::Fails);
    let output = consumer.wait(DEADLINE);
    assert!(output.stderr.contains("the invoice was not sent"), "{output:?}");
    recipe.assert_event_in(recipe.queue, 1);
}
