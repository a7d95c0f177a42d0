//! The manual's steps for restoring a backup.

use super::amqp_url;
use crate::harness::{Postgres, PostgresOptions};
use crate::world::{World, init};

fn skip(world: &World, event_id: &str) {
    let skipped = world.outboxd(&["skip", event_id]);
    assert_eq!(skipped.code, Some(0), "{skipped:?}");
}

/// Returns the number of events that `status` calls due.
fn due(world: &World) -> u64 {
    let status = world.outboxd(&["status", "--json"]);
    let figures: serde_json::Value = serde_json::from_str(&status.stdout).unwrap();
    figures["due"].as_u64().unwrap()
}

#[test]
fn a_restore_brings_a_cancelled_event_back_and_a_published_one_is_sent_again_with_its_id() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    let rows = [world.insert(&queue, "{}"), world.insert(&queue, "{}")];
    let [cancelled, published] = rows.map(|id| world.row(id).event_id);
    let dump = server.dump(&world.database.url);
    skip(&world, &cancelled);
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue), [published.as_str()]);
    assert_eq!(due(&world), 0);

    server.restore(&dump, &world.database.url);
    init(&world.database.url);
    assert_eq!(due(&world), 2);
    skip(&world, &cancelled);
    assert_eq!(due(&world), 1);
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue), [published.as_str()]);
}
