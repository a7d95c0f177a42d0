//! The recipes that map the outbox as an entity keep the order, and find their entities again after a commit that has
//! given the events new row ids.
//!
//! The step `save_entities` saves ten events of the key `order-7` in one transaction, with the payloads 0 to 9. Their event
//! ids are random. It then calls `before_commit()`, commits, and looks each entity up by its key.

use super::project::Project;
use super::{django, empty_world, java, publish, roles, sqlalchemy};
use crate::harness::manual;
use crate::world::World;

const PARTITIONS: &str = include_str!("../../../docs/partitions.md");

/// Makes `before_commit()` commit an event with this key on another connection. Without a key, the function does nothing.
fn overtake_with(world: &mut World, key: Option<&str>) {
    let mut body = String::new();
    if let Some(key) = key {
        let append = format!("select outbox_append('order.paid', 'other', '{key}')");
        body = format!("select * from dblink('{}', $${append}$$) as appended (id text)", world.database.url);
    }
    world.sql(&format!(
        "create extension dblink;
        create function before_commit() returns void language sql security definer as $body${body}$body$"
    ));
}

fn survives_new_row_ids(project: &Project) {
    let partitioned = manual::blocks_under(PARTITIONS, "1. Create the partitioned table")[0];
    // With partitions, an event of any key causes new row ids.
    for (layout, other_key) in
        [("", None), ("", Some("order-7")), (partitioned, None), (partitioned, Some("order-8"))]
    {
        let mut world = empty_world();
        world.sql(layout);
        assert_eq!(world.outboxd(&["init"]).code, Some(0));
        roles::create(&mut world, "event_outbox");
        overtake_with(&mut world, other_key);
        project.run_at("save_entities", &roles::url("outbox_writer", &world.database));

        let mut arrivals = publish(&world, "event_outbox");
        if other_key.is_some() {
            assert_eq!(arrivals.remove(0), "other", "the commit gave the events no new row ids");
        }
        assert_eq!(arrivals, Vec::from_iter((0..10).map(|number| number.to_string())));
    }
}

/// With `id` as the mapper's key, SQLAlchemy raised `ObjectDeletedError` after a commit that had succeeded.
#[test]
fn a_sqlalchemy_entity_survives_new_row_ids_on_psycopg() {
    survives_new_row_ids(&sqlalchemy("psycopg"));
}

#[test]
fn a_sqlalchemy_entity_survives_new_row_ids_on_asyncpg() {
    survives_new_row_ids(&sqlalchemy("asyncpg"));
}

#[test]
fn a_django_entity_survives_new_row_ids() {
    survives_new_row_ids(&django());
}

#[test]
fn a_jpa_entity_survives_new_row_ids_on_hibernate() {
    survives_new_row_ids(&java("hibernate"));
}

#[test]
fn a_jpa_entity_survives_new_row_ids_on_eclipselink() {
    survives_new_row_ids(&java("eclipselink"));
}
