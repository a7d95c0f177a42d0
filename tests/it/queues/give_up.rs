//! `outboxd skip --consumer`.

use serde_json::json;

use super::Consumers;
use crate::audit::shop::REPLAY;

const SKIP: &str = "outboxd skip --consumer billing --reason 'ticket 4711'";

fn with_a_poison_event() -> Consumers {
    let mut consumers = Consumers::new();
    consumers.publish("good", "order.paid", 30, &["billing"]);
    consumers.publish("poison", "order.paid", 20, &[]);
    consumers
}

fn skip(event: &str) -> String {
    SKIP.replace("skip", &format!("skip {event}"))
}

#[test]
fn an_event_that_is_given_up_ends_the_alert_and_keeps_its_reason() {
    let mut consumers = with_a_poison_event();
    consumers.shop.says(0, &skip("event:poison --dry-run"), &["would have given up 1 event"]);
    consumers.assert_alerts("", &["unhandled billing"]);
    consumers.shop.json(0, &skip("event:poison"), json!({ "given_up": 1 }));
    consumers.assert_alerts("", &[]);

    let shop = &mut consumers.shop;
    shop.json(0, &skip("event:poison"), json!({ "given_up": 0, "given_up_before": 1 }));
    shop.run(0, "outboxd audit");
    shop.says(0, "outboxd show event:poison", &["given up at", "ticket 4711"]);
    assert_eq!(shop.world.count("PUBLISHED"), 2);

    shop.says(0, &format!("echo 2 | {REPLAY} --ids -"), &["will drop 1 event", "row:2"]);
    assert_eq!(shop.handle(&shop.take()).len(), 0);
}

#[test]
fn only_a_published_and_unhandled_event_of_a_known_consumer_can_be_given_up() {
    let mut consumers = with_a_poison_event();
    let shop = &mut consumers.shop;
    let waiting = shop.world.insert("order.paid", "");
    shop.says(75, &skip("event:good"), &["already handled"]);
    shop.says(66, &skip(&format!("row:{waiting}")), &["not PUBLISHED"]);
    shop.says(78, &skip("event:poison").replace("billing", "biling"), &["check --consumer"]);
    for line in [SKIP.into(), skip("--type order.paid"), "outboxd skip row:2 --consumer billing".into()] {
        shop.run(64, &line);
    }
    let reader = shop.world.create_role("select");
    shop.sql(&format!("grant select on event_inbox, event_inbox_purged to {}", reader.name));
    shop.says(
        77,
        &format!("DATABASE_URL={} {}", reader.url, skip("event:poison --dry-run")),
        &["needs insert"],
    );
    assert_eq!(shop.text("select count(*) from event_inbox where skip_reason is not null"), "0");
    assert_eq!(shop.world.count("WAITING"), 1);

    shop.says(64, &format!("outboxd audit --consumer mailer --json | {SKIP} --ids -"), &["another consumer"]);
    shop.says(0, &format!("outboxd audit --consumer billing --json | {SKIP} --ids -"), &["gave up 1 event"]);
}

#[test]
fn an_event_that_is_given_up_is_not_the_consumers_first() {
    let mut consumers = Consumers::new();
    consumers.publish("oldest", "order.paid", 50, &[]);
    consumers.publish("old", "order.paid", 40, &[]);
    consumers.shop.run(0, &skip("event:oldest"));
    consumers.assert_alerts("", &[]);
    consumers.shop.json(75, "outboxd audit --consumer billing", json!({ "events": [], "undecided": 1 }));

    consumers.shop.sql(
        "insert into event_inbox select 'billing', n, now(), 'too old' from generate_series(1, 2000) as n",
    );
    consumers.publish("handled", "order.paid", 30, &["billing"]);
    consumers.publish("lost", "order.paid", 20, &[]);
    consumers.assert_alerts("", &["unhandled billing"]);
}

#[test]
fn an_earlier_inbox_is_read_without_the_column_and_gets_it_from_init() {
    let mut consumers = with_a_poison_event();
    consumers.shop.sql("alter table event_inbox drop skip_reason");
    consumers.assert_alerts("", &["unhandled billing"]);
    let shop = &consumers.shop;
    shop.json(75, "outboxd audit --consumer billing", json!({ "handled": 1, "missing": 1 }));
    shop.says(0, "outboxd show event:good", &["handled at"]);
    shop.says(78, &skip("event:poison"), &["outboxd init --inbox"]);

    shop.run(0, "outboxd init --inbox");
    shop.run(0, &skip("event:poison"));
    shop.json(0, "outboxd audit --consumer billing", json!({ "handled": 2 }));
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn skip_does_not_wait_for_ever_for_a_handler_that_hangs() {
        let mut consumers = with_a_poison_event();
        let shop = &mut consumers.shop;
        shop.sql("begin; insert into event_inbox values ('billing', 'poison')");
        shop.says(69, &skip("event:poison"), &["if it hangs, stop it"]);
        shop.sql("rollback");
        shop.run(0, &skip("event:poison"));
    }
}
