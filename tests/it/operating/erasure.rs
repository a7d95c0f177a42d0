//! Runs the statements of `docs/erase.md`, as they are printed.

use std::thread;

use postgres::error::SqlState;

use super::faq::with_each_layout;
use crate::harness::{manual, wait_until};
use crate::world::{DEADLINE, World};

const PAGE: &str = include_str!("../../../docs/erase.md");

/// Returns the statement that finds the events by a header, and the one that finds them by the payload.
fn deletes() -> Vec<&'static str> {
    manual::blocks_under(PAGE, "2. Delete the events")
}

/// Writes one event of each status for a customer, a delayed one, and a secret one.
fn write_events(world: &mut World, queue: &str, customer: u32) {
    let named = format!(r#" {{"customer": {customer}}}"#);
    for status in ["PUBLISHED", "EXPIRED", "SKIPPED", "WAITING", "FAILED", "DEAD"] {
        let published_at = if status == "PUBLISHED" { "now()" } else { "null" };
        let values = format!("'{named}', '{status}', {published_at}");
        world.insert_with(queue, &named, "headers, status, published_at", &values);
    }
    let reminder = manual::block(PAGE, "sql").replace(": 3", &format!(": {customer}"));
    world.sql(&reminder.replace("order.reminder", queue));
    world.insert_with(
        queue,
        &named,
        "headers",
        &format!(r#"'{named}'::jsonb || '{{"x-outboxd-secret": true}}'"#),
    );
}

/// These tests start several servers.
mod slow {
    use super::*;

    #[test]
    fn the_purger_erases_every_event_of_one_customer_and_no_other() {
        with_each_layout(|world| {
            for delete in deletes() {
                let queue = world.queue();
                world.sql("truncate event_outbox");
                write_events(world, &queue, 3);
                write_events(world, &queue, 33);
                world.insert(&queue, "no JSON");
                world.sql(&format!("set role outbox_purger; {delete} reset role"));
                assert_eq!(world.client.query("select from event_outbox", &[]).unwrap().len(), 9);

                world.sql("update event_outbox set available_at = null");
                world.once(&["--min-age", "0s"], 0);
                let messages = world.broker.drain_ready(&queue);
                let of_other = messages.iter().filter(|message| message.text().contains("33")).count();
                assert_eq!((messages.len(), of_other), (5, 4));
            }
        });
    }

    #[test]
    fn an_event_that_is_being_sent_arrives_and_is_then_deleted() {
        with_each_layout(|world| {
            let queue = world.queue();
            world.insert_with(&queue, "{}", "headers", r#"'{"customer": 3}'"#);
            world.hold_settles();
            let _relay = world.start(&["--min-age", "0s"]);
            world.wait_for_held_settle();

            let mut purger = world.database.connect();
            let deleting = thread::spawn(move || purger.batch_execute(deletes()[0]));
            let waits = "select from pg_stat_activity where wait_event = 'transactionid'";
            wait_until("the delete waits", DEADLINE, || world.client.query(waits, &[]).unwrap().pop());
            world.release_settles();
            let is_partitioned = "select relkind = 'p' from pg_class where relname = 'event_outbox'";
            if world.client.query_one(is_partitioned, &[]).unwrap().get(0) {
                assert_eq!(
                    deleting.join().unwrap().unwrap_err().code(),
                    Some(&SqlState::T_R_SERIALIZATION_FAILURE)
                );
                world.sql(deletes()[0]);
            } else {
                deleting.join().unwrap().unwrap();
            }
            assert_eq!((world.arrivals(&queue).len(), world.published()), (1, 0));
        });
    }
}
