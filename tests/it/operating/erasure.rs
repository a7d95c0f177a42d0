//! Runs the statements of `docs/erase.md`, as they are printed.

use postgres::{Client, NoTls, SimpleQueryMessage};

use super::recipes::with_each_layout;
use crate::harness::{Proc, manual};
use crate::world::World;

const PAGE: &str = include_str!("../../../docs/erase.md");
const NONE: [&str; 0] = [];

/// Returns the recipe that finds the events by a header, and the one that finds them by the payload.
fn recipes() -> Vec<&'static str> {
    manual::blocks_under(PAGE, "2. Delete the events")
}

fn purger(world: &World) -> Client {
    Client::connect(&world.database.url_as("outbox_purger"), NoTls).unwrap()
}

/// Runs a recipe, and returns the ids of the events that it shows as left, sorted.
fn erase(mut purger: Client, recipe: &str) -> Result<Vec<String>, postgres::Error> {
    let mut left = Vec::new();
    for message in purger.simple_query(recipe)? {
        if let SimpleQueryMessage::Row(row) = message {
            left.push(row.get("event_id").unwrap().to_owned());
        }
    }
    left.sort();
    Ok(left)
}

/// Appends an event that names the customer in its header and its payload.
fn append(world: &mut World, event_id: &str, event_type: &str, customer: u32) {
    let named = format!(r#" {{"customer": {customer}}}"#);
    world.sql(&format!(
        "select outbox_append('{event_type}', '{named}', headers => '{named}', event_id => '{event_id}')"
    ));
}

fn change(world: &mut World, event_id: &str, assignments: &str) {
    world.sql(&format!("update event_outbox set {assignments} where event_id = '{event_id}'"));
}

/// Writes a reminder for a customer, and a finished event of each status.
fn write_needless_events(world: &mut World, customer: u32) {
    let named = format!(r#"{{"customer": {customer}}}"#);
    world.sql(&format!(
        "select outbox_append('order.reminder', '{named}', headers => '{named}', available_in => '3 days')"
    ));
    // Some applications write an empty text where they have no error.
    world.sql(&format!("update event_outbox set last_error = '' where headers ->> 'customer' = '{customer}' and event_type = 'order.reminder'"));
    for status in ["PUBLISHED", "EXPIRED", "SKIPPED"] {
        let event_id = format!("{customer}-{status}");
        let published_at = if status == "PUBLISHED" { "now()" } else { "null" };
        append(world, &event_id, "order.paid", customer);
        change(world, &event_id, &format!("status = '{status}', published_at = {published_at}"));
    }
}

/// Starts a relay, and holds it between the broker's confirm and its record of that confirm.
fn hold_a_send(world: &mut World, queue: &str) -> Proc {
    world.hold_settles();
    let relay = world.start(&["--min-age", "0s", "--routing-key", queue]);
    world.wait_for_held_settle();
    relay
}

fn one_run_erases_the_finished_events_and_the_reminders_of_one_customer_and_no_other(world: &mut World) {
    for recipe in recipes() {
        world.sql("truncate event_outbox");
        write_needless_events(world, 3);
        write_needless_events(world, 33);
        world.insert("order.paid", "no JSON");
        assert_eq!(erase(purger(world), recipe).unwrap(), NONE);

        let sql = "select count(*), count(*) filter (where payload like '%33%') from event_outbox";
        let kept = world.client.query_one(sql, &[]).unwrap();
        assert_eq!((kept.get(0), kept.get(1)), (5_i64, 4_i64));
    }
}

/// The erasure once deleted a cancellation before billing had it, so billing went on charging.
fn an_unsent_event_is_shown_and_is_erased_only_after_it_has_finished(world: &mut World) {
    let unsent = [
        ("backing-off", "status = 'FAILED', fail_count = 1, available_at = now() + '10 minutes'"),
        ("dead", "status = 'DEAD', fail_count = 3"),
        ("due", "available_at = now() - interval '5 seconds'"),
        ("new", "available_at = null"),
        ("unconfirmed", "last_error = 'no confirm', available_at = now() + '10 minutes'"),
    ];
    let event_ids = unsent.map(|(event_id, _)| event_id);
    for recipe in recipes() {
        let queue = world.queue();
        for (event_id, assignments) in unsent {
            append(world, event_id, "subscription.cancelled", 3);
            change(world, event_id, assignments);
        }
        write_needless_events(world, 3);
        assert_eq!(erase(purger(world), recipe).unwrap(), event_ids);

        world.sql("update event_outbox set available_at = null");
        world.once(&["--min-age", "0s", "--routing-key", &queue], 0);
        assert_eq!(erase(purger(world), recipe).unwrap(), ["dead"]);

        assert_eq!(world.outboxd(&["retry", "--id", "event:dead"]).code, Some(0));
        world.once(&["--min-age", "0s", "--routing-key", &queue], 0);
        assert_eq!(erase(purger(world), recipe).unwrap(), NONE);

        let mut arrivals = world.arrivals(&queue);
        arrivals.sort();
        assert_eq!(arrivals, event_ids);
        assert!(world.client.query("select from event_outbox", &[]).unwrap().is_empty());
    }
}

fn an_event_that_is_being_sent_is_left_for_the_next_run(world: &mut World) {
    let queue = world.queue();
    append(world, "cancellation", "subscription.cancelled", 3);
    let _relay = hold_a_send(world, &queue);
    world.sql("alter role outbox_purger set lock_timeout = '1s'");
    for recipe in recipes() {
        assert_eq!(erase(purger(world), recipe).unwrap(), ["cancellation"]);
    }

    world.release_settles();
    world.wait_for_published(1);
    assert_eq!(erase(purger(world), recipes()[0]).unwrap(), NONE);
    assert_eq!((world.arrivals(&queue).len(), world.published()), (1, 0));
}

/// This test starts several servers.
mod slow {
    use super::*;

    /// The cases share their servers.
    #[test]
    fn the_recipes_erase_only_the_events_of_one_customer_that_no_consumer_waits_for() {
        with_each_layout(|world| {
            an_unsent_event_is_shown_and_is_erased_only_after_it_has_finished(world);
            one_run_erases_the_finished_events_and_the_reminders_of_one_customer_and_no_other(world);
            world.sql("truncate event_outbox");
            an_event_that_is_being_sent_is_left_for_the_next_run(world);
        });
    }
}
