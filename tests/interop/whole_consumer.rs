//! The two programs of `docs/consumers.md` run as they are printed, with the page's role, table and queue. Each test runs
//! both programs, because they must behave alike.

use std::fs;

use tempfile::TempDir;

use crate::harness::{Postgres, PostgresOptions, Proc, Rabbit, RabbitOptions, manual, rabbit, wait_until};
use crate::recipes::{code_blocks, declare_printed_queue};
use crate::stacks::roles;
use crate::world::{DEADLINE, World, init, servers_env};
use crate::{PYTHON, own_vhost};

const QUEUE: &str = "billing";
const TYPES: [&str; 3] = ["order.created", "order.paid", "order.shipped"];

/// A row of `billing_entries`: an order's id and an event's type.
type Entry = (i32, String);

/// One of the page's programs.
struct Program {
    interpreter: &'static str,
    heading: &'static str,
    file: &'static str,
}

const WITH_PIKA: Program = Program { interpreter: PYTHON, heading: "A whole consumer", file: "billing.py" };
const WITH_AMQPLIB: Program =
    Program { interpreter: "node", heading: "The same consumer in Node.js", file: "billing.mjs" };

/// The consumer and its servers. PostgreSQL is not shared with other tests, because the page's role has a fixed name.
struct Billing {
    world: World,
    program: Program,
    folder: TempDir,
    _postgres: Postgres,
}

impl Billing {
    fn new(program: Program) -> Billing {
        Billing::on(program, &own_vhost().0)
    }

    fn on(program: Program, amqp_url: &str) -> Billing {
        // Node.js looks for an imported package only in the folders above the program.
        let folder = tempfile::tempdir_in("target/interop").unwrap();
        fs::write(folder.path().join(program.file), code_blocks(program.heading)[0]).unwrap();

        let postgres = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(postgres.database_from("outbox", init), amqp_url);
        assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
        roles::create_as_printed(&world.database);
        world.sql(code_blocks("Create the inbox")[0]);
        world.sql(manual::blocks_under(include_str!("../../docs/deploy.md"), "8. Run the consumer")[0]);
        declare_printed_queue(&world.broker, QUEUE);
        world.configure(&format!("[[route]]\nevent_type = '*'\nexchange = ''\nrouting_key = '{QUEUE}'"));
        Billing { world, program, folder, _postgres: postgres }
    }

    /// Publishes the three events of each of these orders, and returns the entries that the consumer must make of them.
    /// All events have one ordering key, because the relay keeps the order only within a key.
    fn publish(&mut self, orders: impl IntoIterator<Item = i32>) -> Vec<Entry> {
        let mut entries = Vec::new();
        for order in orders {
            for event_type in TYPES {
                let payload = format!(r#"{{"order": {order}}}"#);
                self.world.insert_with(
                    event_type,
                    &payload,
                    "created_at, ordering_key",
                    "'2020-01-01', 'all'",
                );
                entries.push((order, event_type.to_owned()));
            }
        }
        self.world.once(&[], 0);
        entries
    }

    fn start(&self) -> Proc {
        let database_url = self.world.database.url_as("outbox_consumer");
        let environment = servers_env(&database_url, &self.world.amqp_url);
        let path = self.folder.path().join(self.program.file);
        Proc::spawn(self.program.interpreter, &[path.to_str().unwrap()], &environment)
    }

    /// Runs the consumer, and expects it to exit at an entry that `reject_payments` forbids.
    #[track_caller]
    fn assert_consumer_fails(&self) {
        assert_fails(self.start(), "violates check constraint");
    }

    /// Makes the consumer's work fail for the event `order.paid` of this order.
    fn reject_payments(&mut self, order: i32) {
        let check = format!("(order_id, event_type) <> ({order}, 'order.paid')");
        self.world.sql(&format!("alter table billing_entries add constraint defect check ({check})"));
    }

    /// Starts the consumer, and holds it up at the commit of its first message, until `release_commit`.
    fn start_until_commit(&mut self) -> Proc {
        self.world.sql(
            "create function held() returns trigger language plpgsql
                as 'begin perform pg_advisory_xact_lock(1); return null; end';
            create constraint trigger held after insert on billing_entries initially deferred
                for each row execute function held();
            select pg_advisory_lock(1)",
        );
        let consumer = self.start();
        let waiting = "select from pg_locks where locktype = 'advisory' and not granted";
        wait_until("the consumer commits", DEADLINE, || self.world.client.query(waiting, &[]).unwrap().pop());
        consumer
    }

    fn release_commit(&mut self) {
        self.world.sql("select pg_advisory_unlock(1)");
    }

    fn end_consumers_session(&mut self) {
        self.world.sql(
            "select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = 'outbox_consumer'",
        );
    }

    fn entries(&mut self) -> Vec<Entry> {
        let sql = "select order_id, event_type from billing_entries order by id";
        let rows = self.world.client.query(sql, &[]).unwrap();
        rows.iter().map(|row| (row.get(0), row.get(1))).collect()
    }

    /// Waits until the consumer has made the last of these entries, and expects exactly these, in their order.
    #[track_caller]
    fn assert_entries_become(&mut self, expected: &[Entry]) {
        let last = expected.last().unwrap();
        wait_until("the last event is handled", DEADLINE, || self.entries().contains(last).then_some(()));
        assert_eq!(self.entries(), expected);
    }
}

/// Expects the consumer to exit with a failure, and to give this reason.
#[track_caller]
fn assert_fails(consumer: Proc, reason: &str) {
    let output = consumer.wait(DEADLINE);
    assert!(output.code == Some(1) && output.stderr.contains(reason), "{output:?}");
}

#[test]
fn the_consumer_drops_duplicates() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let mut expected = billing.publish([7]);
        let replay = ["replay", "--to", QUEUE, "--type", "order.paid", "--allow-nonempty"];
        let output = billing.world.outboxd(&replay);
        assert_eq!(output.code, Some(0), "{output:?}");
        expected.extend(billing.publish([8]));
        assert_eq!(billing.world.broker.queue_len(QUEUE) as usize, expected.len() + 1);

        let _consumer = billing.start();
        billing.assert_entries_become(&expected);
    }
}

#[test]
fn the_consumer_logs_each_event_and_dead_letters_a_message_without_an_id() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let mut connection = amiquip::Connection::insecure_open(&billing.world.amqp_url).unwrap();
        let channel = connection.open_channel(None).unwrap();
        channel.basic_publish("", amiquip::Publish::new(b"hello", QUEUE)).unwrap();
        connection.close().unwrap();
        let expected = billing.publish([7]);

        let mut consumer = billing.start();
        billing.assert_entries_become(&expected);
        let line = consumer.wait_for_line("order.paid", DEADLINE);
        assert_eq!(line, format!("received order.paid {}", billing.world.row(2).event_id));
        assert_eq!(billing.world.broker.drain("billing.dead", 1, DEADLINE)[0].text(), "hello");
    }
}

/// amqplib calls an async handler for the next message before the last call has ended. One connection to PostgreSQL would
/// keep the entries in order even so, but it would then put several messages into one transaction.
#[test]
fn the_consumer_finishes_each_message_before_the_next_although_its_work_takes_a_random_time() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        billing.world.sql(
            "create function slowly() returns trigger language plpgsql as $$ begin
                perform pg_sleep(random() / 50);
                new.id := nextval('billing_entries_id_seq');
                return new;
            end $$ security definer;
            create trigger slowly before insert on billing_entries for each row execute function slowly()",
        );
        let expected = billing.publish(1..=40);
        let _consumer = billing.start();
        billing.assert_entries_become(&expected);

        let together =
            "select from billing_entries join event_inbox on billing_entries.xmin = event_inbox.xmin";
        assert_eq!(billing.world.client.query(together, &[]).unwrap().len(), expected.len());
    }
}

/// If the dead consumer's commit succeeds, the inbox must drop the message. If that commit fails, the message must come again.
#[test]
fn each_event_is_handled_once_and_in_order_after_a_crash_during_the_commit() {
    for commit_fails in [false, true] {
        for program in [WITH_PIKA, WITH_AMQPLIB] {
            let mut billing = Billing::new(program);
            let expected = billing.publish(1..=40);
            billing.start_until_commit().kill();
            if commit_fails {
                billing.end_consumers_session();
            }
            billing.release_commit();

            let _consumer = billing.start();
            billing.assert_entries_become(&expected);
        }
    }
}

/// The queue has more messages than the prefetch limit, so the returned ones must get ahead of those that still wait.
#[test]
fn an_exception_ends_the_consumer_with_a_failure_and_the_order_holds_after_a_restart() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let expected = billing.publish(1..=40);
        billing.reject_payments(2);
        for _ in 0..3 {
            billing.assert_consumer_fails();
            assert_eq!(billing.entries(), expected[..4]);
        }

        billing.world.sql("alter table billing_entries drop constraint defect");
        let _consumer = billing.start();
        billing.assert_entries_become(&expected);
    }
}

#[test]
fn the_consumer_skips_an_event_that_always_fails_once_it_is_given_up() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let mut expected = billing.publish([7]);
        billing.reject_payments(7);
        billing.assert_consumer_fails();

        let event_id = billing.world.row(2).event_id;
        let printed = code_blocks("If a message always fails")[0];
        let give_up = printed.replace("01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W", &event_id);
        let output = crate::world::run_in_shell(
            &give_up,
            &[("DATABASE_URL", &billing.world.database.url_as("outbox_oncall"))],
        );
        assert_eq!(output.code, Some(0), "{output:?}");
        expected.remove(1);
        let _consumer = billing.start();
        billing.assert_entries_become(&expected);
    }
}

#[test]
fn the_consumer_fails_when_its_queue_is_deleted() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let expected = billing.publish([7]);
        let consumer = billing.start();
        billing.assert_entries_become(&expected);

        billing.world.broker.delete_queue(QUEUE);
        assert_fails(consumer, "was the queue billing deleted?");
    }
}

/// amqplib reports no error for a connection that an operator closes, or that RabbitMQ closes when it stops.
#[test]
fn the_consumer_fails_when_rabbitmq_closes_its_connection() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let (amqp_url, vhost) = own_vhost();
        let mut billing = Billing::on(program, &amqp_url);
        let expected = billing.publish([7]);
        let consumer = billing.start();
        billing.assert_entries_become(&expected);

        rabbit().ctl(&["close_all_connections", "--vhost", &vhost, "maintenance"]);
        assert_fails(consumer, "maintenance");
    }
}

/// RabbitMQ closes only the channel if a message stays unacknowledged for longer than `consumer_timeout`.
#[test]
fn the_consumer_fails_when_rabbitmq_closes_its_channel_and_the_order_holds_after_a_restart() {
    let rabbit = Rabbit::start(&RabbitOptions::default());
    rabbit.eval("application:set_env(rabbit, channel_tick_interval, 100).");
    let set_timeout =
        |millis| rabbit.eval(&format!("application:set_env(rabbit, consumer_timeout, {millis})."));
    let timeouts = || fs::read_to_string(rabbit.log_path()).unwrap().matches("precondition_failed").count();
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::on(program, &rabbit.url());
        let expected = billing.publish(1..=40);
        let earlier = timeouts();
        set_timeout(3_000);
        let consumer = billing.start_until_commit();
        wait_until("RabbitMQ closes the channel", DEADLINE, || (timeouts() > earlier).then_some(()));
        billing.release_commit();
        assert_fails(consumer, "timed out");

        set_timeout(600_000);
        let _consumer = billing.start();
        billing.assert_entries_become(&expected);
        billing.world.broker.delete_queue(QUEUE);
    }
}

/// psycopg notices the loss only at its next statement, so a further event is published.
#[test]
fn the_consumer_fails_when_it_has_lost_the_database_and_the_order_holds_after_a_restart() {
    for program in [WITH_PIKA, WITH_AMQPLIB] {
        let mut billing = Billing::new(program);
        let mut expected = billing.publish([7]);
        let consumer = billing.start();
        billing.assert_entries_become(&expected);

        billing.end_consumers_session();
        expected.extend(billing.publish([8]));
        assert_fails(consumer, "terminating connection");
        let _consumer = billing.start();
        billing.assert_entries_become(&expected);
    }
}
