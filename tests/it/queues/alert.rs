//! The alerts `unhandled` and `inbox`.

use std::net::TcpListener;

use super::Consumers;

#[test]
fn an_event_that_is_not_handled_within_max_wait_raises_an_alert_until_it_is() {
    let mut consumers = Consumers::new();
    consumers.publish("first", "order.paid", 30, &["billing"]);
    consumers.publish("sent", "pin", 30, &["mailer"]);
    consumers.publish("for nobody", "user.made", 20, &[]);
    consumers.publish("hangs", "pin", 2, &[]);
    consumers.assert_alerts("", &[]);
    consumers.assert_alerts("--max-wait 1m", &["unhandled mailer"]);

    consumers.configure("", "max_wait = '1m'");
    consumers.assert_alerts("--max-wait 1h", &["unhandled mailer"]);
    consumers.assert_alerts("--alert-ignore unhandled", &[]);
    consumers.assert_alerts("--retention 0s", &[]);
    for command in ["outboxd status", "outboxd check"] {
        consumers.shop.says(0, command, &["consumer \"mailer\" has not handled at least 1 event", "row:4"]);
    }

    consumers.shop.sql("insert into event_inbox values ('mailer', 'hangs')");
    consumers.assert_alerts("", &[]);
}

#[test]
fn the_alert_leads_to_the_runbook_that_fits_the_state_of_the_queue() {
    let mut consumers = Consumers::new();
    consumers.publish("first", "pin", 30, &["mailer"]);
    consumers.publish("late", "pin", 10, &[]);
    let Consumers { shop, mailer, .. } = &mut consumers;
    shop.says(75, "outboxd alerts", &["\"Lost messages\"", "messages_unacknowledged"]);

    shop.world.insert("pin", "");
    shop.world.once(&[], 0);
    shop.says(75, "outboxd alerts", &["messages wait in the queue", "no consumer"]);
    shop.world.broker.delete_queue(mailer);
    shop.says(75, "outboxd alerts", &["\"A lost queue\""]);
}

#[test]
fn a_parallel_queue_with_an_inbox_needs_no_listed_consumer() {
    let mut consumers = Consumers::new();
    consumers.shop.world.insert("pin", "");
    consumers.shop.world.once(&[], 0);
    consumers.assert_alerts("", &["no_consumer mailer"]);
    consumers.configure("", "parallel = true");
    consumers.assert_alerts("", &[]);

    // In these cases the alert `unhandled` could not report a worker that has stopped.
    consumers.assert_alerts("--retention 0s", &["no_consumer mailer"]);
    consumers.assert_alerts("--alert-ignore unhandled", &["no_consumer mailer"]);
    consumers.publish("late", "pin", 10, &[]);
    consumers.assert_alerts("", &["no_consumer mailer"]);
    consumers.shop.sql("insert into event_inbox values ('mailer', 'late')");
    consumers.assert_alerts("", &[]);
}

#[test]
fn the_loss_of_a_rare_type_is_noticed_among_many_handled_events() {
    let mut consumers = Consumers::new();
    consumers.publish("begin", "order.paid", 50, &["billing"]);
    consumers.publish("lost", "order.refunded", 40, &[]);
    consumers.shop.add(1, 6_000);
    consumers.shop.set("published_at = now() - interval '10 minutes' where id > 2");
    consumers.shop.handled("id > 2");
    consumers.assert_alerts("", &["unhandled billing"]);
}

/// The consumer has begun with a backlog, so its oldest inbox row is much younger than its first event.
#[test]
fn events_are_expected_from_the_first_one_that_the_consumer_has_handled() {
    let mut consumers = Consumers::new();
    consumers.publish("before", "order.paid", 50, &[]);
    consumers.assert_alerts("", &[]);
    consumers.shop.says(0, "outboxd check", &["its inbox has no row with that name"]);
    consumers.shop.says(75, "outboxd audit", &["its inbox has no row with that name"]);

    consumers.publish("first", "order.paid", 40, &[]);
    consumers.shop.handled("event_id = 'first'");
    consumers.assert_alerts("", &[]);
    consumers.publish("lost", "order.paid", 30, &[]);
    consumers.assert_alerts("", &["unhandled billing"]);

    consumers
        .shop
        .sql("insert into event_inbox_purged (received_before) values (now() - interval '20 minutes')");
    consumers.assert_alerts("", &[]);
}

#[test]
fn an_inbox_in_another_database_is_read_there() {
    let mut consumers = Consumers::new();
    let (database, _file) = consumers.with_own_database();
    consumers.publish("sent", "pin", 30, &[]);
    let mut inbox = database.connect();
    inbox
        .batch_execute("insert into event_inbox values ('mailer', 'sent', now() - interval '30 minutes')")
        .unwrap();
    consumers.assert_alerts("", &[]);
    consumers.shop.says(0, "outboxd show event:sent", &["mailer", "handled at", &database.name]);

    // A row in the outbox's database does not count for this consumer.
    consumers.publish("lost", "pin", 10, &["mailer"]);
    consumers.assert_alerts("", &["unhandled mailer"]);
    consumers.shop.says(0, "outboxd show event:lost", &["not yet handled", "not bound for this event"]);
}

#[test]
fn an_inbox_that_cannot_be_read_is_one_alert_and_hides_no_other() {
    let mut consumers = Consumers::new();
    let (_database, file) = consumers.with_own_database();
    consumers.publish("first", "order.paid", 30, &["billing"]);
    consumers.publish("lost", "order.paid", 10, &[]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    std::fs::write(&file, format!("postgres://app:hunter2@{}/app", silent.local_addr().unwrap())).unwrap();
    consumers.assert_alerts("--open-timeout 1s", &["unhandled billing", "inbox"]);

    drop(silent);
    for (code, line) in [(75, "outboxd alerts"), (69, "outboxd audit")] {
        let said = consumers.shop.says(code, line, &["billing", "mailer"]);
        assert!(!said.contains("hunter2"), "{said}");
    }
    std::fs::remove_file(&file).unwrap();
    consumers.assert_alerts("--alert-ignore unhandled", &["inbox"]);
    consumers.shop.world.once(&[], 0);
}

#[test]
fn without_the_index_on_published_at_the_alert_names_init() {
    let mut consumers = Consumers::new();
    consumers.shop.sql("drop index event_outbox_published_at");
    consumers.assert_alerts("", &["unhandled"]);
    consumers.shop.says(75, "outboxd alerts", &["cannot look", "outboxd init"]);
    consumers.shop.run(0, "outboxd init");
    consumers.assert_alerts("", &[]);
    consumers.shop.says(0, "outboxd check --retention 1min", &["before its max_wait has passed"]);
}
