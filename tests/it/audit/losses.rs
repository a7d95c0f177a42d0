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
    assert_eq!(output.code, Some(if missing.is_empty() { 0 } else { 75 }), "{output:?}");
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
