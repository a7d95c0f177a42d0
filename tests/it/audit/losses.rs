//! The audit lists each event that a consumer has lost, and neither it nor a replay takes another queue's event for one.

use serde_json::Value;

use crate::world::World;

fn with_inbox() -> World {
    let world = World::new();
    assert_eq!(world.outboxd(&["init", "--inbox"]).code, Some(0));
    world
}

/// Writes an event that was published ten minutes ago. `handled_by` is the consumer whose inbox has it.
fn publish(world: &mut World, event_id: &str, event_type: &str, handled_by: Option<&str>) {
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
         values ('{event_id}', '{event_type}', '{{}}', 'PUBLISHED', now() - interval '10 minutes', now() - interval '10 minutes')"
    ));
    if let Some(consumer) = handled_by {
        world.sql(&format!(
            "insert into event_inbox values ('{consumer}', '{event_id}', now() - interval '10 minutes')"
        ));
    }
}

/// Returns the result of an audit with the world's configuration, and the ids of the events that it lists.
fn audit(world: &World, consumer: &str, flags: &[&str]) -> (Value, Vec<String>) {
    let usual = ["audit", "--json", "--since", "1d", "--config", world.config_path(), "--consumer", consumer];
    let output = world.outboxd(&[&usual, flags].concat());
    let result: Value = serde_json::from_str(&output.stdout).unwrap();
    let events = result["events"].as_array().unwrap().iter();
    let missing = Vec::from_iter(events.map(|event| event["event_id"].as_str().unwrap().to_owned()));
    assert_eq!(
        output.code,
        Some(if missing.is_empty() && result["undecided"] == 0 { 0 } else { 75 }),
        "{output:?}"
    );
    (result, missing)
}

#[test]
fn a_lost_reminder_from_before_the_cutoff_is_missing_unless_it_was_due_before_the_cutoff_too() {
    let mut world = with_inbox();
    publish(&mut world, "handled", "reminder", Some("mailer"));
    for event_id in ["reminder", "late"] {
        publish(&mut world, event_id, "reminder", None);
    }
    world.sql(
        "insert into event_inbox_purged (received_before) values (now() - interval '30 days');
         update event_outbox set created_at = now() - interval '1 year' where id > 1;
         update event_outbox set available_at = published_at where event_id = 'reminder'",
    );
    let (result, missing) = audit(&world, "mailer", &["--type", "reminder"]);
    assert_eq!(missing, ["reminder"]);
    assert_eq!([&result["maybe_purged"], &result["not_known"]], [1, 1]);
}

/// Returns a world in which a route sends renewals straight to a queue, and that queue's name.
fn with_renewals() -> (World, String) {
    let mut world = with_inbox();
    let mailer = world.queue();
    world.configure(&format!(
        "[[route]]\nevent_type = 'subscription.renewal*'\nexchange = ''\nrouting_key = '{mailer}'
         [[route]]\nevent_type = 'subscription.*'\nexchange = 'amq.topic'"
    ));
    publish(&mut world, "handled", "subscription.created", Some("billing"));
    publish(&mut world, "lost", "subscription.created", None);
    publish(&mut world, "renewal", "subscription.renewal_due", None);
    (world, mailer)
}

#[test]
fn an_event_whose_route_names_one_queue_is_missing_only_for_the_consumer_of_that_queue() {
    let (mut world, mailer) = with_renewals();
    let types = ["--type", "subscription.*"];
    let (result, missing) = audit(&world, "billing", &types);
    assert_eq!(missing, ["lost"]);
    // The route's queue may be a second queue of billing, which has lost all its events.
    assert_eq!([&result["other"], &result["undecided"]], [1, 1]);
    for (handled, undecided) in [("now() - interval '3 days'", 1), ("now()", 0)] {
        world.sql(&format!("insert into event_inbox values ('mailer', 'renewal', {handled})"));
        assert_eq!(audit(&world, "billing", &types).0["undecided"], undecided, "{handled}");
        world.sql("delete from event_inbox where consumer = 'mailer'");
    }

    for flags in [
        ["--type", "subscription.renewal*"],
        ["--type", "subscription.renewal_due"],
        ["--routing-key", &mailer],
    ] {
        assert_eq!(
            audit(&world, "billing", &[&flags[..], &["--type", "subscription.ren*"]].concat()).1,
            ["renewal"]
        );
    }
    let renewals = ["--type", "subscription.ren*"];
    publish(&mut world, "other", "note", Some(&mailer));
    assert_eq!(audit(&world, &mailer, &renewals).1, ["renewal"]);
}

#[test]
fn a_replay_sends_an_event_whose_route_names_another_queue_only_if_it_is_asked_for() {
    let (world, mailer) = with_renewals();
    let billing = world.queue();
    for (queue, flags, expected) in [
        (&billing, ["--type", "subscription.*"], &["handled", "lost"][..]),
        (&mailer, ["--since", "1d"], &["handled", "lost", "renewal"]),
        (&billing, ["--type", "subscription.renewal*"], &["renewal"]),
        (&billing, ["--type", "subscription.renewal_due"], &["renewal"]),
        (&billing, ["--id", "event:renewal"], &["renewal"]),
    ] {
        let output = world
            .outboxd(&[&["replay", "--config", world.config_path(), "--to", queue], &flags[..]].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_eq!(output.stdout.contains("names another queue"), !expected.contains(&"renewal"));
        assert_eq!(world.arrivals(queue), expected, "{flags:?}");
    }
}

#[test]
fn the_audit_names_the_keys_of_which_a_later_event_was_handled_whatever_its_filter_leaves_out() {
    let mut world = with_inbox();
    for (event_id, event_type, is_handled) in [
        ("in-turn 1", "order.created", true),
        ("in-turn 2", "order.paid", false),
        ("overtaken 1", "order.paid", false),
        (" without a key", "order.paid", false),
        ("overtaken 2", "shipment.sent", true),
        ("overtaken 3", "shipment.sent", true),
        (" also without", "order.paid", true),
    ] {
        publish(&mut world, event_id, event_type, is_handled.then_some("billing"));
    }
    world.sql("update event_outbox set ordering_key = split_part(event_id, ' ', 1)");
    // A retried event is published after the later events of its key.
    world.sql("update event_outbox set created_at = now() - interval '3 days', published_at = now() - interval '3 days' where event_type = 'shipment.sent'");
    for limit in ["2", "100"] {
        let (result, _) = audit(&world, "billing", &["--type", "order.*", "--limit", limit]);
        assert_eq!((&result["overtaken"], &result["overtaken_keys"]), (&1.into(), &["overtaken"].into()));
    }
    let line = ["audit", "--consumer", "billing", "--type", "order.*", "--since", "1d"];
    assert!(world.outboxd(&line).stderr.contains("an old state last: \"overtaken\";"));

    world.sql("insert into event_inbox values ('billing', 'overtaken 1')");
    assert!(!world.outboxd(&line).stderr.contains("later event"));
}
