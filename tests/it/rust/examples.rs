//! Runs the examples as a newcomer would, and checks the table, the queue and the exit code.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::{env, fs, thread};

use outboxd::{Settings, outbox};
use postgres::{Client, NoTls};

use crate::harness::{AmqpValue, Broker, Message, Output, Proc, Servers, data_folder, unique, wait_until};
use crate::world::{BUILT_BINARY, DEADLINE, World};

/// Returns the path of a built example. `cargo test` builds the examples; `cargo test --test it` uses those already
/// built.
fn example(name: &str) -> PathBuf {
    let path = Path::new(BUILT_BINARY).parent().unwrap().join("examples").join(name);
    assert!(path.is_file(), "{} is not built; run: cargo build --examples", path.display());
    path
}

/// Returns an empty database, which the example prepares itself.
fn world() -> World {
    World::on(Servers::shared().database(), Servers::shared().amqp_url())
}

/// Runs an example with this as its standard input, and expects that it succeeds.
fn run(world: &World, name: &str, input: &str) -> Output {
    let (path, script) = (example(name), "printf '%s' \"$1\" | \"$0\"");
    let environment = world.env();
    let output = Proc::run("sh", &["-c", script, path.to_str().unwrap(), input], &environment, DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    output
}

/// The events' ids and statuses, in their order.
fn events(world: &mut World) -> Vec<(String, String)> {
    let sql = "select event_id::text, status::text from event_outbox order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// Returns the messages of `events`. An example has a fixed queue name, so its queue may hold messages of earlier runs.
fn arrived(world: &World, queue: &str, events: &[(String, String)]) -> Vec<Message> {
    let messages = world.broker.drain_ready(queue).into_iter();
    messages.filter(|message| events.iter().any(|(id, _)| id == message.id())).collect()
}

#[test]
fn the_embed_example_sends_only_committed_events() {
    let mut world = world();
    let output = run(&world, "embed", "");
    let events = events(&mut world);
    let statuses: Vec<&str> = events.iter().map(|(_, status)| status.as_str()).collect();
    assert_eq!(statuses, ["PUBLISHED", "PUBLISHED"], "{output:?}");
    let orders: i64 = world.client.query_one("select count(*) from example_orders", &[]).unwrap().get(0);
    assert_eq!(orders, 2);

    let messages = arrived(&world, "orders", &events);
    let bodies: Vec<&str> = messages.iter().map(Message::text).collect();
    assert_eq!(bodies, [r#"{"item":"a kettle","order":1}"#, r#"{"item":"a teapot","order":3}"#]);

    // The example prints the expected outcome of each of its three orders.
    for line in ["order 1 is placed. Its event: published", "order 2 was rolled back. Its event: not found"] {
        assert!(output.stdout.contains(line), "{output:?}");
    }
    assert!(output.stdout.contains("ended in order; claimed 1: published 1"), "{output:?}");
}

#[test]
fn the_background_example_sends_each_input_line_and_exits_at_end_of_input() {
    let mut world = world();
    let output = run(&world, "background", "first\nsecond\n");
    let events = events(&mut world);
    assert!(events.iter().all(|(_, status)| status == "PUBLISHED"), "{output:?}");
    let messages = arrived(&world, "note.written", &events);
    // The events have no ordering key, so they may arrive in any order.
    let mut bodies: Vec<&str> = messages.iter().map(Message::text).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, [r#"{"text":"first"}"#, r#"{"text":"second"}"#]);
    assert!(output.stdout.ends_with("ended; claimed 2: published 2\n"), "{output:?}");
}

#[test]
fn the_consumer_example_handles_each_duplicated_event_once() {
    let mut world = world();
    let output = run(&world, "consumer", "");
    let events = events(&mut world);
    assert_eq!(events.len(), 3);
    assert!(events.iter().all(|(_, status)| status == "PUBLISHED"), "{output:?}");
    let mut lines = BTreeMap::new();
    for (id, _) in &events {
        for line in output.stdout.lines().filter(|line| line.starts_with(id)) {
            *lines.entry(&line[id.len() + 2..][..7]).or_insert(0) += 1;
        }
    }
    assert_eq!(lines, BTreeMap::from([("handled", 3), ("a copy,", 3)]), "{output:?}");
    // Each event has one invoice, and every message is acknowledged.
    let sql =
        "select count(*), count(distinct paid) from example_invoices where paid ~ '^{\"order\":[123]}$'";
    let row = world.client.query_one(sql, &[]).unwrap();
    assert_eq!((row.get::<_, i64>(0), row.get::<_, i64>(1)), (3, 3));
    assert_eq!(arrived(&world, "order.paid", &events).len(), 0);
}

/// RabbitMQ 4 has a delivery limit of 20 by default. The test sets a lower one, which RabbitMQ 3 applies too.
#[test]
fn a_message_that_ends_the_consumer_example_takes_no_other_message_with_it() {
    let mut world = World::new();
    let queue = unique("quorum");
    let quorum = ("x-queue-type", AmqpValue::LongString("quorum".into()));
    world.broker.declare_queue(&queue, &[quorum, ("x-delivery-limit", AmqpValue::LongInt(1))]);
    // The invoice of the first event fails, but only after the broker has had time to deliver the other events.
    world.sql(
        "create function is_valid(paid text) returns bool language sql as 'select paid <> ''bad'' from pg_sleep(0.1)';
        create table example_invoices (paid text check (is_valid(paid)))",
    );
    for payload in ["bad", "second", "third"] {
        world.insert_with(&queue, payload, "ordering_key", "'order-7'");
    }
    world.once(&["--min-age", "0s"], 0);

    let start = || Proc::spawn(example("consumer"), &[&queue], &world.env());
    let mut consumer = start();
    let mut client = world.database.connect();
    wait_until("both good events are handled", DEADLINE, || {
        if !consumer.is_running() {
            consumer = start();
        }
        (client.query("table example_invoices", &[]).unwrap().len() == 2).then_some(())
    });
}

/// A fault of the consumer's own table fails every message alike, so rejecting would empty the queue.
#[test]
fn the_consumer_example_leaves_a_message_in_the_queue_if_its_table_rejects_the_invoice() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql("create table example_invoices (paid text, tenant text not null)");
    world.insert(&queue, "{}");
    world.once(&[], 0);
    let ended = Proc::run(example("consumer"), &[&queue], &world.env(), DEADLINE);
    assert_eq!(ended.code, Some(1), "{ended:?}");

    world.sql("alter table example_invoices alter tenant set default 'acme'");
    Proc::spawn(example("consumer"), &[&queue], &world.env()).wait_for_line("handled: {}", DEADLINE);
}

/// The demo's servers. They stop when their standard input closes, so they also stop if the tests are killed.
struct Demo {
    process: Child,
    database_url: String,
    amqp_url: String,
}

impl Demo {
    fn start() -> Demo {
        let mut command = Command::new(example("demo"));
        command.arg("servers").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        // A thread reads all of the demo's output, because the demo would fail on a closed pipe.
        let (tell, told) = mpsc::channel();
        thread::spawn(move || output.lines().for_each(|line| drop(tell.send(line.unwrap()))));
        // The demo's servers get as long to start as those of the tests.
        let mut lines = std::iter::from_fn(|| told.recv_timeout(DEADLINE * 2).ok());
        let line = lines.find(|line| line.starts_with("export ")).expect("the line with both URLs");
        let value = |name: &str| {
            let (_, rest) = line.split_once(name).unwrap();
            rest.split(' ').next().unwrap().to_owned()
        };
        Demo { process, database_url: value("DATABASE_URL="), amqp_url: value("AMQP_URL=") }
    }

    /// Counts the data folders of the demo's servers, whose names contain its process id.
    fn folders(&self) -> usize {
        let mine = format!("outboxd-{}-", self.process.id());
        let entries = fs::read_dir(data_folder()).unwrap().flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&mine)).count()
    }

    /// Waits until the demo has exited, and asserts that its folders and its database are gone.
    fn ends(mut self) {
        wait_until("the demo's servers have ended", DEADLINE, || self.process.try_wait().unwrap());
        assert!(self.process.wait().unwrap().success());
        assert_eq!(self.folders(), 0);
        assert!(Client::connect(&self.database_url, NoTls).is_err());
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // If a test fails, this kills the demo, and its servers stop with it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The demo starts servers of its own.
mod slow {
    use super::*;

    /// The demo is the README's first command. It asserts each result that it prints, so its exit code is enough to
    /// check.
    #[test]
    fn the_demo_succeeds_and_removes_its_servers() {
        let prefix = env::var("OUTBOXD_TEST_PREFIX").unwrap_or_default();
        let output = Proc::run(example("demo"), &[], &[("OUTBOXD_TEST_PREFIX", &prefix)], DEADLINE * 2);
        assert_eq!(output.code, Some(0), "{output:?}");
        assert!(output.stdout.contains("Both servers and their data are gone."), "{output:?}");
    }

    #[test]
    fn the_demo_servers_have_the_examples_tables_and_queues_and_stop_cleanly() {
        let mut demo = Demo::start();
        let settings = Settings::builder(&demo.database_url, &demo.amqp_url).build().unwrap();
        let mut client = Client::connect(&demo.database_url, NoTls).unwrap();
        let sql = "select (select count(*) from event_outbox) + (select count(*) from event_inbox)";
        assert_eq!(client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 0);
        let broker = Broker::open(&demo.amqp_url);
        for queue in ["orders", "order.paid", "note.written"] {
            assert_eq!(broker.queue_len(queue), 0);
        }
        // Another `init` succeeds on the demo's table.
        assert!(outbox::init_with(&settings).is_ok());
        assert_eq!(demo.folders(), 2);
        let id = demo.process.id().to_string();
        assert!(Command::new("kill").args(["-s", "TERM", &id]).status().unwrap().success());
        demo.ends();

        demo = Demo::start();
        drop(demo.process.stdin.take());
        demo.ends();
    }
}
