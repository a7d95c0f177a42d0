//! What `audit`, `replay` and `show` learn from the queues.

use std::time::{Duration, SystemTime};

use serde_json::json;

use super::Consumers;
use crate::audit::shop::{REPLAY, missing};
use crate::world::temp_path;

#[test]
fn one_audit_covers_all_consumers_and_cannot_be_replayed_to_one_queue() {
    let mut consumers = Consumers::new();
    consumers.publish("paid", "order.paid", 30, &["billing"]);
    consumers.publish("sent", "pin", 30, &["mailer"]);
    consumers.publish("on its way", "pin", 2, &[]);
    consumers.shop.says(
        0,
        "outboxd audit",
        &["billing: 0 missing, 1 handled", "mailer: 0 missing, 1 handled"],
    );

    consumers.configure("", "max_wait = '1m'");
    let (shop, file) = (&consumers.shop, temp_path());
    let all = shop.json(75, &format!("outboxd audit --metrics-file {file:?}"), json!({}));
    assert_eq!([0, 1].map(|index| missing(all["consumers"][index].clone())), [vec![], vec!["on its way"]]);
    let metrics = std::fs::read_to_string(&file).unwrap();
    for line in ["missing_events{consumer=\"billing\"} 0\n", "missing_events{consumer=\"mailer\"} 1\n"] {
        assert!(metrics.contains(line), "{metrics}");
    }
    assert_eq!(metrics.matches("# TYPE outboxd_audit_success").count(), 1);

    shop.says(75, "outboxd audit", &["mailer has not handled these events:\nID "]);
    shop.run(0, "outboxd audit --grace 1h");
    shop.run(64, "outboxd audit --after 1");
    shop.says(64, &format!("outboxd audit --json | {REPLAY} --ids -"), &["--consumer"]);
    assert_eq!(shop.take().len(), 0);
}

#[test]
fn events_before_the_first_handled_one_are_undecided_until_the_printed_since_is_pasted() {
    let mut consumers = Consumers::new();
    for (event_id, minutes, handled_by) in [("a", 50, &[][..]), ("b", 40, &[]), ("c", 30, &["billing"])] {
        consumers.publish(event_id, "order.paid", minutes, handled_by);
    }
    let audit = "outboxd audit --consumer billing";
    consumers.shop.json(75, audit, json!({ "events": [], "undecided": 2 }));
    assert_eq!(missing(consumers.shop.json(75, &format!("{audit} --since 1d"), json!({}))), ["a", "b"]);

    // The period of the cron line is not meant for one consumer, so it lists nothing that a replay could send.
    let said =
        consumers.shop.says(75, "outboxd audit --since 1d", &["billing: 0 missing", "2 events undecided"]);
    let since = |said: &str| said.split_once("since = ").unwrap().1.split(' ').next().unwrap().to_owned();
    assert_eq!(
        since(&consumers.shop.says(75, "outboxd audit --until 45m", &["1 event undecided"])),
        since(&said)
    );
    consumers.configure(&format!(", since = {}", since(&said)), "");
    consumers.shop.run(0, "outboxd audit");
    consumers.assert_alerts("", &[]);
    consumers.configure(", since = 2026-01-01T00:00:00Z", "");
    assert_eq!(missing(consumers.shop.json(75, audit, json!({}))), ["a", "b"]);
    consumers.assert_alerts("", &["unhandled billing"]);
    consumers.configure(", since = 2126-01-01T00:00:00Z", "");
    consumers.shop.says(0, "outboxd check", &["in the future"]);
}

#[test]
fn the_hourly_audit_reports_the_loss_of_a_consumer_that_may_wait_longer_than_its_period() {
    let mut consumers = Consumers::new();
    consumers.configure("", "max_wait = '25h'");
    consumers.publish("first", "pin", 60 * 60, &["mailer"]);
    consumers.publish("waits", "pin", 24 * 60, &[]);
    consumers.shop.run(0, "outboxd audit --since 1d");
    consumers.publish("lost", "pin", 27 * 60, &[]);
    consumers.shop.says(75, "outboxd audit --since 1d", &["mailer: 1 missing"]);
}

#[test]
fn a_job_that_has_never_run_is_reported_only_after_its_max_wait() {
    let mut consumers = Consumers::new();
    consumers.configure("", "max_wait = '2d'\nbindings = [{ exchange = '', since = 2026-01-01T00:00:00Z }]");
    consumers.publish("waits", "pin", 30 * 60, &[]);
    consumers.shop.run(0, "outboxd audit --since 1d");
    consumers.publish("late", "pin", 48 * 60 + 10, &[]);
    consumers.shop.says(75, "outboxd audit --since 1d", &["1 event undecided"]);
    consumers.shop.says(0, "outboxd check", &["its inbox has no row with that name"]);
}

#[test]
fn an_audit_that_knows_neither_a_queue_nor_the_types_refuses() {
    let mut consumers = Consumers::new();
    consumers.publish("paid", "order.paid", 30, &["billing"]);
    consumers.shop.world.configure("");
    consumers.shop.says(78, "outboxd audit --consumer billing", &["[[queue]]", "--type"]);
    consumers.shop.says(78, "outboxd audit", &["[[queue]]"]);
    consumers.shop.run(0, "outboxd audit --consumer billing --type order.paid");
}

#[test]
fn a_replay_leaves_the_listed_events_that_reach_only_other_queues() {
    let mut consumers = Consumers::new();
    for event_type in ["order.paid", "pin", "user.made"] {
        consumers.publish(event_type, event_type, 30, &[]);
    }
    let Consumers { shop, mailer, .. } = &consumers;
    shop.says(75, &format!("seq 3 | {REPLAY} --ids -"), &["sent 2 events", "only other queues", "row:2"]);
    assert_eq!(shop.arrivals(), ["order.paid", "user.made"]);

    for queue in [mailer, &shop.world.queue()] {
        shop.run(0, &format!("echo 2 | outboxd replay --to {queue} --ids -"));
        assert_eq!(shop.world.arrivals(queue), ["pin"]);
    }

    // This is how the manual describes a queue that is bound by headers.
    let config = std::fs::read_to_string(shop.world.config_path()).unwrap();
    shop.world.configure(&config.replace("consumer = 'mailer'", "consumer = ''"));
    shop.run(0, &format!("echo 1 | outboxd replay --to {mailer} --ids -"));
}

#[test]
fn the_replay_of_a_period_leaves_the_events_that_reach_only_other_queues() {
    let mut consumers = Consumers::new();
    consumers.configure("", "bindings = [{ exchange = 'amq.topic', routing_key = 'order.paid' }]");
    for event_type in ["order.created", "order.paid"] {
        consumers.publish(event_type, event_type, 30, &[]);
    }
    let Consumers { shop, mailer, .. } = &consumers;
    let replay = format!("outboxd replay --to {mailer} --type 'order.*' --since 1d");
    shop.says(75, &replay, &["sent 1 event", "only other queues", "row:1"]);
    assert_eq!(shop.world.arrivals(mailer), ["order.paid"]);

    // Only a route leads to the mailer now. Nothing leads to the queue through which a new consumer gets the history.
    let history = shop.world.queue();
    consumers.configure("", &format!("[[queue]]\nname = '{history}'\ndeclare = false"));
    shop.says(75, &replay, &["sent 0 events", "only other queues"]);
    shop.run(0, &replay.replace(mailer, &history));
    assert_eq!(shop.world.arrivals(&history), ["order.created", "order.paid"]);
}

#[test]
fn the_replay_of_a_period_that_begins_before_the_since_of_a_binding_is_refused() {
    let mut consumers = Consumers::new();
    consumers.publish("too old", "order.paid", 50, &[]);
    consumers.publish("new", "order.paid", 10, &[]);
    let since = humantime::format_rfc3339_nanos(SystemTime::now() - Duration::from_secs(30 * 60));
    consumers.configure(&format!(", since = {since}"), "");
    let shop = &consumers.shop;
    shop.run(64, &format!("{REPLAY} --type order.paid --dry-run"));
    let said = shop.says(64, &format!("{REPLAY} --since 1d"), &["reaches further back"]);
    assert_eq!(shop.take().len(), 0);

    let printed = said.split_once("since = ").unwrap().1.split_once(',').unwrap().0;
    for (flags, sent) in
        [(&*format!("--since {printed}"), "new"), ("--since 20m", "new"), ("--id row:1", "too old")]
    {
        shop.run(0, &format!("{REPLAY} {flags}"));
        assert_eq!(shop.arrivals(), [sent]);
    }
    shop.run(0, &format!("outboxd replay --to {} --type pin --since 1d", consumers.mailer));
}

#[test]
fn show_says_what_has_become_of_an_event_at_each_consumer() {
    let mut consumers = Consumers::new();
    consumers.publish("paid", "order.paid", 30, &["billing"]);
    consumers.publish("late", "pin", 30, &[]);
    consumers.shop.set("expired_at = now() - interval '15 minutes' where event_id = 'late'");
    let shop = &consumers.shop;
    for (event_id, states) in [("paid", ["handled", "not_bound"]), ("late", ["not_bound", "not_yet_handled"])]
    {
        let shown = shop.json(0, &format!("outboxd show event:{event_id}"), json!({}));
        assert_eq!([0, 1].map(|index| &shown["inbox"]["consumers"][index]["state"]), states, "{shown}");
    }
    assert!(!shop.says(0, "outboxd show event:paid", &[&shop.world.database.name]).contains("lost"));
    shop.says(0, "outboxd show event:late", &["deadline has passed", "lost the message"]);
}
