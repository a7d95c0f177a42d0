//! One test follows the shop's pages as they are printed, from empty servers through their incidents.

mod machine;
mod reader;

use postgres::Client;
use serde_json::Value;

use super::{CONSUMERS, DEPLOY, INCIDENT};
use crate::alerts::recipe::{job_of, system_log, uptime_service};
use crate::harness::manual;
use machine::Machine;
use reader::{Reader, between};

/// This is more than the consumer's prefetch limit, so some messages are only in the queue when it is deleted.
const ORDERS: i64 = 120;

struct Shop {
    database: Client,
    machine: Machine,
}

#[test]
fn the_shop_handles_each_event_once_and_in_order_through_the_manuals_set_up_and_incidents() {
    let mut shop = Shop::set_up();
    let mut on_call = Reader::default();
    on_call.follow(&mut shop.machine, between(INCIDENT, "Before you begin", "1. "));

    lose_the_only_queue(&mut shop, &mut on_call);
    rehearse_and_restore_too_early(&mut shop, &mut on_call);
    lose_the_queue_beside_a_second_one(&mut shop, &mut on_call);
    let_the_consumer_fail(&mut shop, &mut on_call);
    send_published_events_again(&mut shop, &mut on_call);
}

fn lose_the_only_queue(shop: &mut Shop, on_call: &mut Reader) {
    shop.delete_queue_with("order.created");
    shop.append("order.paid");
    shop.append("order.shipped");
    shop.wait_for_count("event_outbox where status = 'FAILED'", ORDERS);
    // Ten minutes pass. Without the page's retry, the events would now wait for longer than this test.
    shop.sql(
        "update event_outbox set fail_count = 6, available_at = now() + '10 min' where status = 'FAILED'",
    );
    assert!(!shop.is_uptime_service_called());

    on_call.follow(&mut shop.machine, between(INCIDENT, "1. ", "4. "));
    assert!(!shop.machine.runs_any_service(), "a relay could send a newer event before the replay");
    on_call.follow(&mut shop.machine, between(INCIDENT, "4. ", "If a second queue"));
    shop.assert_handled_once_and_in_order();
}

fn lose_the_queue_beside_a_second_one(shop: &mut Shop, on_call: &mut Reader) {
    let broker = shop.machine.broker();
    broker.declare_queue("shipping", &[]);
    broker.bind("shipping", "orders", "order.#");
    shop.delete_queue_with("order.delivered");
    shop.append("order.reviewed");
    shop.wait_until_published();
    let (_, status) = on_call.run(&mut shop.machine, "outboxd status");
    assert!(!status.contains("alert") && !status.contains("warning"), "{status}");

    on_call.follow(&mut shop.machine, between(INCIDENT, "If a second queue", "Rehearse"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "3. ", "4. "));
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
    on_call.follow(&mut shop.machine, between(INCIDENT, "4. ", "5. "));
    on_call.run(&mut shop.machine, "outboxd retry --status failed");
    shop.wait_until_published();

    on_call.follow(&mut shop.machine, between(INCIDENT, "3. ", "4. "));
    on_call.follow(&mut shop.machine, between(INCIDENT, "If the queue has already", "If every queue"));
    recover(shop, on_call);
}

/// Follows the steps from the queue's restoration to the end, in an incident whose counts differ from the page's.
fn recover(shop: &mut Shop, on_call: &mut Reader) {
    on_call.ignores_output = true;
    on_call.follow(&mut shop.machine, between(INCIDENT, "4. ", "If an event must not be sent"));
    on_call.follow(&mut shop.machine, between(INCIDENT, "6. ", "8. "));
    on_call.ignores_output = false;
    on_call.follow(&mut shop.machine, between(INCIDENT, "8. ", "If a second queue"));
    shop.assert_handled_once_and_in_order();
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
    shop.sql(&give_up.replace("01JD5Z6Z3Y1Q2W3E4R5T6Y7V8W", &id));
    shop.assert_handled_once_and_in_order();
}

/// Tries the two ways that the page offers if the order does not matter. The inbox drops what they send.
fn send_published_events_again(shop: &mut Shop, on_call: &mut Reader) {
    let replay = "outboxd replay --to billing --type 'order.*' --since 1d --allow-nonempty";
    let (has_succeeded, printed) = on_call.run(&mut shop.machine, replay);
    assert!(has_succeeded, "{printed}");

    // The page's command names fixed times, which the relay's retention would find too old.
    let (_, special_case) = INCIDENT.split_once("## If every queue").unwrap();
    shop.sql("update event_outbox set published_at = now() - interval '2 days' where id <= 120");
    let time = |days: i64| (chrono::Utc::now() - chrono::Duration::days(days)).format("%FT%TZ").to_string();
    let recently =
        special_case.replace("2026-01-31T10:00:00Z", &time(3)).replace("2026-01-31T12:00:00Z", &time(1));
    on_call.follow(&mut shop.machine, &recently);
    shop.append("order.erased");
    shop.assert_handled_once_and_in_order();
}

impl Shop {
    /// Follows `deploy.md` and `consumers.md`. Another test builds and installs the package of the first step.
    fn set_up() -> Shop {
        let mut machine = Machine::new();
        let mut root = Reader::default();
        root.follow(&mut machine, between(DEPLOY, "2. ", "From cron"));
        let mut shop = Shop { database: machine.superuser(), machine };
        assert!(!shop.is_uptime_service_called(), "the shop has no consumer yet");
        shop.assert_queues_are_as_the_consumers_page_says();

        root.follow(&mut shop.machine, between(CONSUMERS, "A whole consumer", "If a message always fails"));
        shop.assert_handled_once_and_in_order();
        assert!(shop.is_uptime_service_called());
        shop
    }

    fn assert_queues_are_as_the_consumers_page_says(&self) {
        let list = ["list_queues", "-p", "shop", "name", "arguments", "--formatter", "json", "--quiet"];
        let queues: Vec<Value> = serde_json::from_str(&self.machine.rabbit.ctl(&list)).unwrap();
        let printed = manual::blocks_under(CONSUMERS, "Declare the queue");
        for (name, expected) in ["billing", "billing.dead"].into_iter().zip(printed) {
            let queue = queues.iter().find(|queue| queue["name"] == name).unwrap();
            // Each argument is a list of its name, its type and its value.
            let arguments = queue["arguments"].as_array().unwrap().iter();
            let declared: Value = arguments.map(|it| (it[0].as_str().unwrap(), it[2].clone())).collect();
            assert_eq!(declared, expected.parse::<Value>().unwrap());
        }
    }

    /// Runs the shop's cron job once.
    fn is_uptime_service_called(&self) -> bool {
        let ((url, calls), (_log, log_path)) = (uptime_service(), system_log());
        self.machine.run(&job_of(&self.machine.read("/etc/cron.d/outboxd"), &url, &log_path));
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
        let unhandled =
            "event_outbox where status = 'PUBLISHED' and event_id not in (select event_id from event_inbox)";
        self.wait_for_count(unhandled, 0);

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
