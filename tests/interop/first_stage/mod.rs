//! The recipe of `docs/first-stage.md` runs as it is printed, inside `Shop.java` and beside a relay. The roles, the relay's
//! configuration, the queue and the inbox are those of the manual's other pages.

use std::collections::BTreeSet;
use std::fs;

use tempfile::TempDir;

use crate::harness::{
    AmqpValue, ExchangeType, Message, Postgres, PostgresOptions, Proc, Rabbit, breakable, manual, rabbit,
    unique, wait_until,
};
use crate::recipes::{code_blocks, declare_printed_queue};
use crate::stacks::roles;
use crate::world::{DEADLINE, OUTBOXD, World, init, servers_env};

const PAGE: &str = include_str!("../../../docs/first-stage.md");
const DEPLOY: &str = include_str!("../../../docs/deploy.md");

const JARS: [&str; 6] =
    ["amqp-client", "slf4j-api", "postgresql", "HikariCP", "tomcat10-jdbc", "tomcat10-juli"];
const EXCHANGE: &str = "orders";
const QUEUE: &str = "billing";

/// The application appends one event to an empty outbox, so the event has this row id.
const EVENT: i64 = 1;

/// The application and its servers. PostgreSQL is not shared with other tests, because the manual's roles have fixed names.
struct Shop {
    world: World,
    postgres: Postgres,
    /// The user in this URL has only the permissions that the manual grants.
    publisher_url: String,
    folder: TempDir,
}

impl Shop {
    fn new() -> Shop {
        let shop = Shop::without_queue();
        shop.declare_queue();
        shop
    }

    fn without_queue() -> Shop {
        Shop::on(rabbit())
    }

    fn on(rabbit: &Rabbit) -> Shop {
        let [grant, method, executor] = manual::blocks_under(PAGE, "Publish, then mark")[..] else {
            panic!("the recipe must have three code blocks");
        };
        let folder = TempDir::new().unwrap();
        let source = include_str!("Shop.java").replace("// block 2", method).replace("// block 3", executor);
        fs::write(folder.path().join("Shop.java"), source).unwrap();

        let (vhost, user) = (unique("shop"), unique("publisher"));
        let permissions = manual::blocks_under(DEPLOY, "4. Create the RabbitMQ users")[0]
            .split('\'')
            .skip(1)
            .step_by(2)
            .take(3);
        rabbit.add_vhost(&vhost);
        rabbit.add_user(&user, &user);
        rabbit.set_permissions(&vhost, &user, Vec::from_iter(permissions).try_into().unwrap());
        rabbit.set_permissions(&vhost, "guest", [".*"; 3]);
        let url_as = |user: &str| format!("amqp://{user}:{user}@127.0.0.1:{}/{vhost}", rabbit.port());

        let postgres = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(postgres.database_from("outbox", init), &url_as("guest"));
        roles::create_as_printed(&world.database);
        world.sql(grant);
        world.configure(include_str!("../../../packaging/recommended.toml"));
        world.broker.declare_exchange(EXCHANGE, ExchangeType::Topic);
        Shop { world, postgres, publisher_url: url_as(&user), folder }
    }

    fn declare_queue(&self) {
        declare_printed_queue(&self.world.broker, QUEUE);
        self.world.broker.bind(QUEUE, EXCHANGE, "order.#");
    }

    /// Starts a relay. Its `min_age` is so long that only `make_event_due` ends it, however slow the machine is.
    fn start_relay(&self, further: &[&str]) -> Proc {
        let config = self.world.config_path();
        let arguments = ["run", "--config", config, "--min-age=1h", "--metrics-addr=127.0.0.1:0"];
        let database_url = self.world.database.url_as("outbox_relay");
        Proc::spawn(
            OUTBOXD,
            &[&arguments, further].concat(),
            &servers_env(&database_url, &self.publisher_url),
        )
    }

    fn make_event_due(&mut self) {
        self.world.sql("update event_outbox set created_at = created_at - interval '1 hour'");
    }

    /// Expects that stage 1 has left the event to the relay, and waits until the relay has published it.
    #[track_caller]
    fn hand_over_to(&mut self, relay: &Proc) {
        assert_eq!(self.world.row(EVENT).status, "WAITING");
        self.make_event_due();
        self.world.wait_for_published_by(relay, 1);
    }

    /// Starts the application, and waits until it has paused before the step `publish` or `mark`.
    fn run_until(&mut self, step: &str) -> Proc {
        self.world.sql("select pg_advisory_lock(1)");
        let mut application = self.start_application(step, &[]);
        application.wait_for_line("paused", DEADLINE);
        application
    }

    fn start_application(&self, pause_before: &str, arguments: &[&str]) -> Proc {
        let (port, database) = (self.postgres.port(), &self.world.database.name);
        let environment = [
            ("JDBC_URL", &*format!("jdbc:postgresql://127.0.0.1:{port}/{database}?user=outbox_writer")),
            ("AMQP_URL", &self.publisher_url),
            ("CLASSPATH", &JARS.map(|jar| format!("/usr/share/java/{jar}.jar")).join(":")),
            ("PAUSE_BEFORE", pause_before),
        ];
        let source = self.folder.path().join("Shop.java");
        Proc::spawn("java", &[&[source.to_str().unwrap()], arguments].concat(), &environment)
    }

    /// Lets the paused application finish.
    fn resume(&mut self, application: Proc) -> Result<(), String> {
        self.world.sql("select pg_advisory_unlock(1)");
        outcome_of(application)
    }

    fn run(&mut self) -> Result<(), String> {
        let application = self.run_until("publish");
        self.resume(application)
    }

    #[track_caller]
    fn assert_event_arrived_once(&mut self) {
        assert_eq!(self.world.arrivals(QUEUE), [self.world.row(EVENT).event_id]);
    }
}

/// Waits until the application has ended well. Returns the exception of the recipe's method as the error.
fn outcome_of(application: Proc) -> Result<(), String> {
    let output = application.wait(DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout.split_once("stage 1 failed: ").map_or(Ok(()), |(_, error)| Err(error.into()))
}

#[test]
fn the_relay_does_not_repeat_an_event_that_the_application_has_published() {
    let mut shop = Shop::new();
    let relay = shop.start_relay(&[]);
    shop.run().unwrap();
    let row = shop.world.row(EVENT);
    assert_eq!((&*row.status, row.published), ("PUBLISHED", true));

    // A later event shows that the relay has polled since the first one reached `min_age`.
    shop.make_event_due();
    let later = shop.world.insert("order.shipped", "{}");
    shop.world.wait_for_published_by(&relay, 2);
    assert_eq!(shop.world.arrivals(QUEUE), [row.event_id, shop.world.row(later).event_id]);
}

#[test]
fn the_relay_sends_the_event_after_a_crash_before_the_publish() {
    let mut shop = Shop::new();
    let relay = shop.start_relay(&[]);
    shop.run_until("publish").kill();
    shop.hand_over_to(&relay);
    shop.assert_event_arrived_once();
}

#[test]
fn the_inbox_drops_the_duplicate_after_a_crash_before_the_mark() {
    let mut shop = Shop::new();
    let relay = shop.start_relay(&[]);
    shop.run_until("mark").kill();
    shop.hand_over_to(&relay);

    // The page names the only two properties in which the messages of the two stages differ.
    let messages = shop.world.broker.drain(QUEUE, 2, DEADLINE);
    let expected = Message { timestamp: None, app_id: None, ..messages[1].clone() };
    assert_eq!(format!("{:?}", messages[0]), format!("{expected:?}"));

    assert_eq!(shop.world.outboxd(&["init", "--inbox"]).code, Some(0));
    roles::create_as_printed(&shop.world.database);
    shop.world.sql("set role outbox_consumer");
    for message in &messages {
        shop.world.sql(
            &code_blocks("Handle each event once")[0].replace("01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W", message.id()),
        );
    }
    let handled = shop.world.client.query_one("select event_id from event_inbox", &[]).unwrap();
    assert_eq!(handled.get::<_, &str>(0), messages[0].id());
}

#[test]
fn an_event_whose_queue_is_missing_is_left_to_the_relay() {
    let mut shop = Shop::without_queue();
    let relay = shop.start_relay(&[]);
    let error = shop.run().unwrap_err();
    assert!(error.contains("unroutable"), "{error}");
    shop.declare_queue();
    shop.hand_over_to(&relay);
    shop.assert_event_arrived_once();
}

#[test]
fn an_event_whose_exchange_is_missing_fails_with_the_brokers_reason() {
    let mut shop = Shop::without_queue();
    shop.world.broker.delete_exchange(EXCHANGE);
    let error = shop.run().unwrap_err();
    assert!(error.contains("no exchange 'orders'"), "{error}");
    assert_eq!(shop.world.row(EVENT).status, "WAITING");
}

#[test]
fn an_event_that_a_full_queue_rejects_is_left_to_the_relay() {
    let mut shop = Shop::without_queue();
    let relay = shop.start_relay(&[]);
    let always_full = [
        ("x-max-length", AmqpValue::LongLongInt(0)),
        ("x-overflow", AmqpValue::LongString("reject-publish".into())),
    ];
    shop.world.broker.declare_queue("full", &always_full);
    shop.world.broker.bind("full", EXCHANGE, "#");
    let error = shop.run().unwrap_err();
    assert!(error.contains("nack"), "{error}");
    shop.world.broker.delete_queue("full");
    shop.declare_queue();
    shop.hand_over_to(&relay);
    shop.assert_event_arrived_once();
}

#[test]
fn a_late_mark_leaves_the_row_as_the_relay_wrote_it() {
    let mut shop = Shop::new();
    let relay = shop.start_relay(&[]);
    let application = shop.run_until("mark");
    shop.hand_over_to(&relay);
    let whole_row = |shop: &mut Shop| -> String {
        shop.world.client.query_one("select event_outbox::text from event_outbox", &[]).unwrap().get(0)
    };
    let before = whole_row(&mut shop);
    shop.resume(application).unwrap();
    assert_eq!(whole_row(&mut shop), before);
}

#[test]
fn a_rollback_still_works_on_the_connection_that_marked_an_event() {
    let mut shop = Shop::new();
    outcome_of(shop.start_application("", &["reuse"])).unwrap();
    assert_eq!((shop.world.published(), shop.world.count("WAITING")), (1, 0));
}

/// A failed update must leave neither auto-commit nor an aborted transaction to the connection's next user.
#[test]
fn a_rollback_still_works_on_the_connection_that_failed_to_mark_an_event() {
    let mut shop = Shop::new();
    shop.world.sql("revoke update on event_outbox from outbox_writer");
    let error = outcome_of(shop.start_application("", &["reuse"])).unwrap_err();
    assert!(error.contains("permission denied"), "{error}");
    assert_eq!((shop.world.published(), shop.world.count("WAITING")), (0, 1));
}

/// With this retention, a relay deletes its own events at the confirm. It must also find the rows that stage 1 marks.
#[test]
fn a_retention_of_zero_deletes_an_event_that_the_application_has_marked() {
    let mut shop = Shop::new();
    shop.run().unwrap();
    assert_eq!(shop.world.published(), 1);
    let _relay = shop.start_relay(&["--retention=0s"]);
    wait_until("the event is deleted", DEADLINE, || (shop.world.published() == 0).then_some(()));
}

#[test]
fn orders_commit_while_the_broker_blocks_stage_1_and_their_events_arrive_afterwards() {
    const ORDERS: usize = 300;
    let rabbit = breakable();
    let mut shop = Shop::on(&rabbit);
    shop.declare_queue();
    rabbit.memory_alarm(true);
    let mut application = shop.start_application("", &[&ORDERS.to_string()]);
    let line = application.wait_for_line("all committed", DEADLINE);
    let queued: usize = line.split(' ').find_map(|word| word.parse().ok()).unwrap();
    assert!(queued <= 100, "{line}");
    assert_eq!(shop.world.count("WAITING"), ORDERS as i64);

    rabbit.memory_alarm(false);
    let relay = shop.start_relay(&[]);
    shop.make_event_due();
    shop.world.wait_for_published_by(&relay, ORDERS as i64);
    assert_eq!(BTreeSet::from_iter(shop.world.arrivals(QUEUE)).len(), ORDERS);
}
