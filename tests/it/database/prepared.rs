//! Statements that a session has prepared, because it runs them often.

use crate::world::World;

/// A prepared statement fails once a column that it returns has another type.
#[test]
fn a_relay_keeps_publishing_after_the_type_of_the_payload_column_has_changed() {
    let mut world = World::new();
    let queue = world.queue();
    let relay = world.start(&["--interval", "10ms", "--min-age", "0s"]);
    for count in 1..=30 {
        world.insert(&queue, "{}");
        world.wait_for_published_by(&relay, count);
    }
    world.sql("alter table event_outbox alter payload type bytea using convert_to(payload::text, 'UTF8')");
    world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload) values ('after', '{queue}', 'x')"
    ));
    world.wait_for_published_by(&relay, 31);
    assert_eq!(world.arrivals(&queue).len(), 31);
    assert!(!relay.output().1.contains("level=error "), "{relay}");
}
