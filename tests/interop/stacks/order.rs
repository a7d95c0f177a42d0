//! The rule on order in `docs/ordering.md` holds for concurrent writers, whenever their ORM sends its update.

use super::{empty_world, publish, roles, sqlalchemy};

/// The trigger runs under the row's lock, so `updates` has the order in which the row really changed.
const RECORD_UPDATES: &str = "
    create table updates (id bigint generated always as identity, status text);
    create function record_update() returns trigger language plpgsql as
        'begin insert into updates (status) values (new.status); return new; end';
    create trigger record_update after update on orders for each row execute function record_update()";

/// Half of the writers append before they update, so only the outbox's trigger keeps their events in order.
#[test]
fn writers_keep_the_order_whenever_their_orm_sends_its_update() {
    let (project, mut world) = (sqlalchemy("psycopg"), empty_world());
    project.run("create", &world.database);
    roles::create(&mut world, "event_outbox");
    world.sql("insert into orders values (7, 'new')");
    world.sql(RECORD_UPDATES);
    project.run("write_concurrently", &world.database);

    let updates = world.client.query("select status from updates order by id", &[]).unwrap();
    let updates: Vec<String> = updates.iter().map(|row| row.get(0)).collect();
    assert_eq!(updates.len(), 200);
    assert_eq!(publish(&world, "event_outbox"), updates, "the events are not in the order of the updates");
}
