//! These tests follow the shop's pages as they are printed, from empty servers through their incidents.

mod machine;
mod reader;

use std::thread;

use postgres::Client;
use serde_json::Value;

use super::{CONSUMERS, DEPLOY, INCIDENT, SECRETS};
use crate::alerts::recipe::{job_of, system_log, uptime_service};
use crate::events::consumers::recipes::argument_blocks;
use crate::harness::manual;
use crate::world::DEADLINE;
use machine::Machine;
use reader::{Reader, between};

/// This is more than the consumer's prefetch limit, so some messages are only in the queue when it is deleted.
const ORDERS: i64 = 120;

const EXAMPLE_ID: &str = "01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W";

struct Shop {
    database: Client,
    machine: Machine,
}

#[test]
fn the_shop_handles_each_event_once_and_in_order_through_the_manuals_set_up_and_incidents() {
    let mut shop = Shop::set_up();
    let mut on_call = Reader::default();
    on_call.follow(&mut shop.machine, between(INCIDENT, "Before you begin", "A missing binding"));

    lose_the_only_queue(&mut shop, &mut on_call);
    rehearse_and_restore_too_early(&mut shop, &mut on_call);
    lose_the_queue_beside_a_second_one(&mut shop, &mut on_call);
    let_the_consumer_fail(&mut shop, &mut on_call);
    send_published_events_again(&mut shop, &mut on_call);
}

#[test]
fn the_runbooks_lead_through_a_missing_binding_a_full_queue_and_an_outage_of_the_broker() {
    let mut shop = Shop::set_up();
    let mut on_call = Reader::default();
    on_call.follow(&mut shop.machine, between(INCIDENT, "Before you begin", "A missing binding"));

    lose_the_binding(&mut shop, &mut on_call);
    fill_the_queue(&mut shop, &mut on_call);
    stop_the_broker(&mut shop, &mut on_call);
    send_a_message_by_hand(&mut shop, &mut on_call);

    shop.machine.broker().declare_queue("everything", &[]);
    shop.machine.broker().bind("everything", "orders", "#");
    lose_the_binding_beside_another(&mut shop, &mut on_call);
    shop.machine.rabbit.ctl(&["purge_queue", "-p", "shop", "everything"]);
    send_a_password_reset(&mut shop);
}

/// The other queue still takes the events, so none of them fails.
fn lose_the_binding_beside_another(shop: &mut Shop, on_call: &mut Reader) {
    let audit = shop.machine.read("/etc/cron.d/outboxd-audit");
    shop.machine.broker().unbind("billing", "orders", "order.#");
    shop.append("order.returned");
    shop.wait_until_published();
    assert!(
        shop.is_uptime_service_called() && shop.calls_uptime_service(&audit),
        "the consumer may only be behind"
    );
    shop.sql(
        "update event_outbox set created_at = created_at - interval '6 minutes', published_at = published_at - interval '6 minutes';
        update event_inbox set received_at = received_at - interval '6 minutes'",
    );
    assert!(!shop.is_uptime_service_called() && !shop.calls_uptime_service(&audit));
    let (_, alerts) = on_call.run(&mut shop.machine, "outboxd alerts");
    assert!(alerts.contains("has not handled") && alerts.contains("messages_unacknowledged"), "{alerts}");

    on_call.follow(&mut shop.machine, between(INCIDENT, "Lost messages", "Confirm"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "2. Stop", "3. Restore"));
    recover(shop, on_call);
    assert!(shop.calls_uptime_service(&audit));
}

fn send_a_password_reset(shop: &mut Shop) {
    let path = "/etc/outboxd/outboxd.toml";
    let [queue, route] =
        ["1. Declare a queue without dead-lettering", "2. Route the type directly to that queue"]
            .map(|heading| manual::blocks_under(SECRETS, heading)[0]);
    shop.machine
        .write(path, &(shop.machine.read(path).replace("[[route]]", &format!("{route}[[route]]")) + queue));
    let mut root = Reader::default();
    let declare = manual::blocks_under(DEPLOY, "6. Declare the queues")[0];
    root.ignores_output = true;
    root.follow(&mut shop.machine, &format!("```console\n{declare}```"));
    root.follow(
        &mut shop.machine,
        &format!("```sh\n{}outboxd check\nsystemctl restart outboxd\n```", manual::block(SECRETS, "sh")),
    );

    shop.sql(&format!("set role app; {} reset role", manual::block(SECRETS, "sql")));
    shop.wait_for_count("event_outbox where status = 'PUBLISHED' and payload = 'null'", 1);
    let broker = shop.machine.broker();
    shop.machine.wait_until("the mailer's queue has the token", |_| broker.queue_len("mailer") == 1);
    assert_eq!(broker.queue_len("everything"), 0);
    shop.machine.rabbit.ctl(&["purge_queue", "-p", "shop", "mailer"]);
}

fn lose_the_binding(shop: &mut Shop, on_call: &mut Reader) {
    shop.append("order.paid");
    shop.assert_handled_once_and_in_order();
    shop.machine.broker().unbind("billing", "orders", "order.#");
    shop.append("order.shipped");
    shop.append("order.delivered");
    shop.wait_for_count("event_outbox where status = 'FAILED'", ORDERS);
    shop.let_the_failed_events_be_late();

    on_call.follow(&mut shop.machine, between(INCIDENT, "A missing binding", "A full queue"));
    confirm_that_it_is_over(shop, on_call);
}

fn fill_the_queue(shop: &mut Shop, on_call: &mut Reader) {
    // The queue can take the events that wait afterwards, so one retry is enough.
    let limit = format!(r#"{{"max-length": {}}}"#, 2 * ORDERS);
    shop.machine.rabbit.ctl(&["set_policy", "-p", "shop", "limit", "^billing$", &limit]);
    shop.machine.stop("billing");
    // A quorum queue may take some messages beyond its limit.
    for round in 1.. {
        shop.append(&format!("order.changed{round}"));
        shop.wait_for_count("event_outbox where status = 'WAITING'", 0);
        if Shop::count(&mut shop.database, "event_outbox where status = 'FAILED'") > 0 {
            break;
        }
        assert!(round < 10, "the queue has no limit");
    }
    shop.let_the_failed_events_be_late();

    on_call.follow(&mut shop.machine, between(INCIDENT, "A full queue", "3. Retry the rejected"));
    shop.wait_until_handled();
    on_call.follow(&mut shop.machine, between(INCIDENT, "3. Retry the rejected", "An outage"));
    confirm_that_it_is_over(shop, on_call);
    shop.machine.rabbit.ctl(&["clear_policy", "-p", "shop", "limit"]);
}

fn stop_the_broker(shop: &mut Shop, on_call: &mut Reader) {
    shop.machine.rabbit.stop();
    shop.append("order.closed");

    on_call.follow(&mut shop.machine, between(INCIDENT, "An outage", "A lost queue"));
    confirm_that_it_is_over(shop, on_call);
    assert!(shop.machine.ended("outboxd").is_empty(), "the relay must need no restart");
}

fn confirm_that_it_is_over(shop: &mut Shop, on_call: &mut Reader) {
    on_call.follow(&mut shop.machine, between(INCIDENT, "Confirm that it is over", "Look at dead"));
    shop.assert_handled_once_and_in_order();
}

fn lose_the_only_queue(shop: &mut Shop, on_call: &mut Reader) {
    shop.delete_queue_with("order.created");
    shop.append("order.paid");
    shop.append("order.shipped");
    shop.wait_for_count("event_outbox where status = 'FAILED'", ORDERS);
    shop.let_the_failed_events_back_off();
    assert!(!shop.is_uptime_service_called());

    on_call.follow(&mut shop.machine, between(INCIDENT, "Retry events", "Skip an event"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "A lost queue", "3. Restore"));
    assert!(!shop.machine.runs_any_service(), "a relay could send a newer event before the replay");
    on_call.follow(&mut shop.machine, between(INCIDENT, "3. Restore", "5. Start"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "Skip an event", "Rehearse"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "5. Start", "Confirm"));
    confirm_that_it_is_over(shop, on_call);
}

fn lose_the_queue_beside_a_second_one(shop: &mut Shop, on_call: &mut Reader) {
    let broker = shop.machine.broker();
    broker.declare_queue("shipping", &[]);
    broker.bind("shipping", "orders", "order.#");
    shop.delete_queue_with("order.delivered");
    shop.append("order.reviewed");
    shop.wait_until_published();
    let (_, status) = on_call.run(&mut shop.machine, "outboxd status");
    assert!(status.contains(r#"alert: queue "billing" is missing"#), "{status}");
    assert!(status.matches("alert:").count() == 1 && !status.contains("warning"), "{status}");

    on_call.follow(&mut shop.machine, between(INCIDENT, "2. Stop", "3. Restore"));
    shop.append("order.closed");
    recover(shop, on_call);

    let shipped = shop.machine.broker().queue_len("shipping");
    assert_eq!(i64::from(shipped), 3 * ORDERS, "the replay must send nothing to the second queue");
}

/// Causes the incident as the page advises for a rehearsal. A colleague then restores the queue too early.
fn rehearse_and_restore_too_early(shop: &mut Shop, on_call: &mut Reader) {
    let (before, after) =
        between(INCIDENT, "Rehearse", "Special cases").split_once("Wait a few seconds").unwrap();
    on_call.follow(&mut shop.machine, before);
    shop.wait_until_published();
    on_call.follow(&mut shop.machine, after);
    shop.wait_for_count("event_outbox where status = 'FAILED'", 1);
    on_call.follow(&mut shop.machine, between(INCIDENT, "3. Restore", "4. Replay"));
    on_call.run(&mut shop.machine, "outboxd retry --status failed");
    shop.wait_until_published();

    on_call.follow(&mut shop.machine, between(INCIDENT, "2. Stop", "3. Restore"));
    on_call.follow(&mut shop.machine, INCIDENT.split_once("## If the queue has already").unwrap().1);
    recover(shop, on_call);
}

/// Follows the steps from the queue's restoration to the end, in an incident whose counts differ from the page's.
fn recover(shop: &mut Shop, on_call: &mut Reader) {
    on_call.ignores_output = true;
    on_call.follow(&mut shop.machine, between(INCIDENT, "3. Restore", "Confirm"));
    on_call.ignores_output = false;
    confirm_that_it_is_over(shop, on_call);
}

fn let_the_consumer_fail(shop: &mut Shop, on_call: &mut Reader) {
    // The consumer's work fails for a while, with later events of the same order among its prefetched messages.
    shop.sql("alter table billing_entries add constraint no_refunds check (event_type <> 'order.refunded')");
    let failures = shop.machine.ended("billing").len();
    shop.sql("select outbox_append('order.refunded', '{\"order\": 7}', 'order-7')");
    shop.append("order.archived");
    shop.machine
        .wait_until("the consumer fails twice", |machine| machine.ended("billing").len() >= failures + 2);
    shop.sql("alter table billing_entries drop constraint no_refunds");
    shop.assert_handled_once_and_in_order();

    // This message always fails, because its payload names no order.
    let append = "select outbox_append('order.garbled', '{}', 'order-7')";
    let id: String = shop.database.query_one(append, &[]).unwrap().get(0);
    shop.append("order.forgotten");
    shop.machine.wait_until("the alert names the stopped queue", |machine| {
        on_call.run(machine, "outboxd alerts").1.contains("no consumer")
            && machine.journal("billing").contains(&id)
    });
    let give_up = manual::blocks_under(CONSUMERS, "If a message always fails")[0];
    let (has_succeeded, printed) = on_call.run(&mut shop.machine, give_up.replace(EXAMPLE_ID, &id).trim());
    assert!(has_succeeded, "{printed}");
    shop.assert_handled_once_and_in_order();
}

/// Sends a message without an id, as somebody may do from RabbitMQ's management page.
fn send_a_message_by_hand(shop: &mut Shop, on_call: &mut Reader) {
    let publish = "import os, pika; \
        channel = pika.BlockingConnection(pika.URLParameters(os.environ['URL'])).channel(); \
        channel.confirm_delivery(); channel.basic_publish('orders', 'order.test', 'hello')";
    let line = format!(
        "SSL_CERT_FILE=/etc/ssl/ca.pem URL=amqps://admin:secret@mq/shop /usr/bin/python3 -c \"{publish}\""
    );
    let output = shop.machine.run(&shop.machine.localised(&line));
    assert_eq!(output.code, Some(0), "{output:?}");

    shop.append("order.rated");
    shop.assert_handled_once_and_in_order();
    shop.machine.wait_until("the alert names the dead-letter queue", |machine| {
        on_call.run(machine, "outboxd alerts").1.contains(r#""billing.dead" has 1"#)
    });

    let [peek, purge] = manual::blocks_under(INCIDENT, "Look at dead-lettered messages")[..] else {
        panic!("the page must show the message, and then delete it")
    };
    assert!(on_call.run(&mut shop.machine, peek.trim()).1.contains("hello"));
    on_call.run(&mut shop.machine, purge.trim());
    confirm_that_it_is_over(shop, on_call);
}

/// Tries the two ways to send published events again while the consumer runs. The inbox drops what they send.
fn send_published_events_again(shop: &mut Shop, on_call: &mut Reader) {
    let replay = "outboxd replay --to billing --type 'order.*' --since 1d --allow-nonempty";
    let (has_succeeded, printed) = on_call.run(&mut shop.machine, replay);
    assert!(has_succeeded, "{printed}");

    shop.sql("update event_outbox set published_at = now() - interval '2 days' where id <= 120");
    let time = |days: i64| (chrono::Utc::now() - chrono::Duration::days(days)).format("%FT%TZ").to_string();
    let recently = format!(
        "outboxd retry --status published --type order.created --since {} --until {}",
        time(3),
        time(1)
    );
    let (has_succeeded, printed) = on_call.run(&mut shop.machine, &recently);
    assert!(has_succeeded && printed.contains("retried 120 events"), "{printed}");
    shop.append("order.erased");
    shop.assert_handled_once_and_in_order();
}

impl Shop {
    /// Follows `deploy.md`. Another test builds and installs the package of the first step.
    fn set_up() -> Shop {
        let mut machine = Machine::new();
        let mut root = Reader::default();
        let create = "-c \"create role app login password 'secret'\" -c 'create database app owner app'";
        assert_eq!(
            machine.run(&format!("psql '{}' {create}", machine.superuser_url("postgres"))).code,
            Some(0)
        );
        root.follow(&mut machine, between(DEPLOY, "2. ", "8. "));

        let mut shop = Shop { database: machine.superuser(), machine };
        shop.assert_queues_are_as_the_reference_says();
        let billing_entries = manual::block(CONSUMERS, "sql");
        shop.sql(&format!("set role app; {billing_entries} create table orders (id int primary key, status text); reset role"));
        shop.machine.write("/opt/shop/billing.py", manual::block(CONSUMERS, "python"));
        root.follow(&mut shop.machine, between(DEPLOY, "8. ", "Set up staging"));
        shop.assert_handled_once_and_in_order();
        assert!(shop.is_uptime_service_called());
        shop
    }

    fn assert_queues_are_as_the_reference_says(&self) {
        let list = ["list_queues", "-p", "shop", "name", "arguments", "--formatter", "json", "--quiet"];
        let queues: Vec<Value> = serde_json::from_str(&self.machine.rabbit.ctl(&list)).unwrap();
        let printed = argument_blocks();
        for (name, expected) in ["billing", "billing.dead"].into_iter().zip(printed) {
            let queue = queues.iter().find(|queue| queue["name"] == name).unwrap();
            // Each argument is a list of its name, its type and its value.
            let arguments = queue["arguments"].as_array().unwrap().iter();
            let declared: Value = arguments.map(|it| (it[0].as_str().unwrap(), it[2].clone())).collect();
            assert_eq!(declared, expected.parse::<Value>().unwrap());
        }
    }

    /// Runs the shop's cron job for alerts once.
    fn is_uptime_service_called(&self) -> bool {
        self.calls_uptime_service(&self.machine.read("/etc/cron.d/outboxd"))
    }

    fn calls_uptime_service(&self, crontab: &str) -> bool {
        let ((url, calls), (log, log_path)) = (uptime_service(), system_log());
        // A log that nobody reads would block a job that prints many lines.
        log.set_nonblocking(false).unwrap();
        log.set_read_timeout(Some(DEADLINE)).unwrap();
        thread::spawn(move || while log.recv(&mut [0]).is_ok() {});
        self.machine.run(&job_of(crontab, &url, &log_path));
        calls.try_iter().count() == 1
    }

    fn sql(&mut self, statements: &str) {
        self.database.batch_execute(statements).unwrap();
    }

    /// Appends an event of this type for each order that has none.
    fn append(&mut self, event_type: &str) {
        self.sql(&format!(
            "select outbox_append('{event_type}', json_build_object('order', n)::text, 'order-' || n)
            from generate_series(1, {ORDERS}) as n
            where not exists (select from event_outbox where (event_type, ordering_key) = ('{event_type}', 'order-' || n))
            order by n"
        ));
    }

    fn count(database: &mut Client, rows: &str) -> i64 {
        database.query_one(&format!("select count(*) from {rows}"), &[]).unwrap().get(0)
    }

    fn wait_for_count(&mut self, rows: &str, count: i64) {
        self.machine
            .wait_until(&format!("{count} of {rows}"), |_| Shop::count(&mut self.database, rows) == count);
    }

    fn wait_until_published(&mut self) {
        self.wait_for_count("event_outbox where status not in ('PUBLISHED', 'SKIPPED')", 0);
    }

    fn wait_until_handled(&mut self) {
        let unhandled =
            "event_outbox where status = 'PUBLISHED' and event_id not in (select event_id from event_inbox)";
        self.wait_for_count(unhandled, 0);
    }

    /// Gives the failed events a long back-off. Without the page's retry, they would now wait for longer than the test.
    fn let_the_failed_events_back_off(&mut self) {
        self.sql(
            "update event_outbox set fail_count = 6, available_at = now() + '10 min' where status = 'FAILED'",
        );
    }

    /// Makes the failed events old enough to raise the alert.
    fn let_the_failed_events_be_late(&mut self) {
        self.let_the_failed_events_back_off();
        self.sql(
            "update event_outbox set created_at = created_at - interval '10 min' where status = 'FAILED'",
        );
        assert!(!self.is_uptime_service_called());
    }

    /// Holds the consumer up, publishes an event of this type for each order, and deletes the queue with them in it.
    fn delete_queue_with(&mut self, event_type: &str) {
        let mut session = self.machine.superuser();
        let mut lock = session.transaction().unwrap();
        lock.batch_execute("lock table billing_entries").unwrap();
        self.append(event_type);
        self.wait_until_published();

        let failures = self.machine.ended("billing").len();
        self.machine.rabbit.ctl(&["delete_queue", "-p", "shop", "billing"]);
        lock.commit().unwrap();
        self.machine.wait_until("the consumer exits", |machine| machine.ended("billing").len() > failures);
        let exit = &self.machine.ended("billing")[failures];
        assert!(exit.code == Some(1) && exit.stdout.contains("was the queue billing deleted?"), "{exit:?}");

        let handled =
            Shop::count(&mut self.database, &format!("billing_entries where event_type = '{event_type}'"));
        assert!(handled < ORDERS, "the incident has lost no message");
    }

    fn assert_handled_once_and_in_order(&mut self) {
        self.wait_until_published();
        self.wait_until_handled();

        let mut types_by_order = |query: &str| {
            let rows = self.database.query(query, &[]).unwrap();
            Vec::from_iter(rows.iter().map(|row| (row.get::<_, i32>(0), row.get::<_, Vec<String>>(1))))
        };
        let written = types_by_order(
            "select (payload::json ->> 'order')::int, array_agg(event_type::text order by id) from event_outbox
            where status = 'PUBLISHED' and payload <> '{}' group by 1 order by 1",
        );
        let handled = types_by_order(
            "select order_id, array_agg(event_type order by id) from billing_entries group by 1 order by 1",
        );
        assert_eq!(handled, written);
    }
}
