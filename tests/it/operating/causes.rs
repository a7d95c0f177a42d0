//! The filter `--cause`, on the texts that this relay and earlier releases store in `last_error`.

use std::collections::BTreeMap;

use outboxd::relay::Reason;
use serde_json::Value;

use super::{json, listed, says};
use crate::released::releases::{LAST_ERRORS, stored};
use crate::world::World;

/// Lets a relay make one event DEAD for each of five reasons, and returns each event's id under its reason. The errors
/// of the first two events contain the words `route` and `invalid`, which are the names of other reasons.
fn fail_events(world: &mut World) -> BTreeMap<&'static str, i64> {
    world.configure(
        r#"
        max_failures = 1
        payload_max = "1KiB"

        [[route]]
        event_type = "lost"
        exchange = "invalid.exchange"

        [[route]]
        event_type = "keyed"
        exchange = ""
        routing_key = "{ordering_key}"
        "#,
    );
    let events = BTreeMap::from([
        ("unroutable", world.insert("cache.invalidated", "{}")),
        ("no_exchange", world.insert("lost", "{}")),
        ("route", world.insert("keyed", "{}")),
        ("too_large", world.insert("large", &"1".repeat(2_000))),
        ("invalid", world.insert(&"x".repeat(300), "{}")),
    ]);
    world.once(&[], 75);
    assert_eq!(world.count("DEAD"), 5);
    events
}

/// `--error route` also finds unroutable events, because their advice has the word "route".
#[test]
fn each_command_takes_only_the_events_with_the_given_cause() {
    let mut world = World::new();
    let dead = fail_events(&mut world);
    let without_error = world.insert("new", "{}");
    for (cause, id) in &dead {
        assert_eq!(listed(&world, &["--cause", cause]), [*id], "{cause}");
    }
    assert_eq!(listed(&world, &["--cause", "other"]), [0; 0]);
    assert_eq!(listed(&world, &["--error", "route"]).len(), 2);
    assert_eq!(listed(&world, &["--error", "route", "--cause", "Unroutable"]), [dead["unroutable"]]);

    says(&world, &["purge", "--older-than", "0s", "--status", "dead", "--cause", "route"]);
    says(&world, &["skip", "--cause", "invalid"]);
    says(&world, &["retry", "--cause", "too_large"]);
    assert_eq!(listed(&world, &["--id", &dead["route"].to_string()]), [0; 0]);
    assert_eq!(listed(&world, &["--status", "skipped"]), [dead["invalid"]]);
    assert_eq!(listed(&world, &["--status", "failed"]), [dead["too_large"]]);
    assert_eq!(listed(&world, &["--status", "dead"]), [dead["unroutable"], dead["no_exchange"]]);
    assert_eq!(listed(&world, &["--status", "waiting"]), [without_error]);
}

#[test]
fn each_text_of_an_earlier_release_has_exactly_one_cause() {
    let mut world = World::new();
    let mut expected = BTreeMap::new();
    for file in LAST_ERRORS {
        for row in serde_json::from_str::<Vec<Value>>(&stored(file)).unwrap() {
            let [name, last_error] = ["name", "last_error"].map(|field| row[field].as_str().unwrap());
            let sql = "insert into event_outbox (event_id, event_type, payload, last_error)
                values ($1::text, 't', '{}', $2)";
            world.client.execute(sql, &[&name, &last_error]).unwrap();
            // The file lists the event's own reason first. Two attempts without a confirm are `other` to `--error`,
            // but the metrics count them as `no_confirm`.
            let cause = match name {
                "alarm" | "unwritten" => "no_confirm",
                _ => row["reasons"][0].as_str().unwrap(),
            };
            expected.insert(name.to_owned(), vec![cause.to_owned()]);
        }
    }
    let mut found = BTreeMap::<String, Vec<String>>::new();
    for cause in Reason::ALL.map(Reason::as_str) {
        for event in json(&world, &["list", "--cause", cause])["events"].as_array().unwrap() {
            found.entry(event["event_id"].as_str().unwrap().into()).or_default().push(cause.into());
        }
    }
    assert_eq!(found, expected);
}
