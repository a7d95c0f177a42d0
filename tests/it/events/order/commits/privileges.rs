//! The trigger's function runs as the table's owner. A writer needs no grant for it, and no role gains anything by it.

use super::{append, listed, own_table, plain_race, race, shop, writer};
use crate::harness::Servers;
use crate::table::partitioned::layout;
use crate::table::shapes::init;
use crate::world::World;

/// Records each role that updates an event. Like many a user's trigger, it names a table without its schema.
const NOTE_ROLE: &str = "create function note_role() returns trigger language plpgsql as
        'begin insert into roles values (current_user); return new; end';
    create table roles (name text);
    grant all on roles to public;
    create trigger note_role before update on event_outbox for each row execute function note_role()";

fn updating_roles(world: &mut World) -> Vec<String> {
    world.client.query("table roles", &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn a_role_that_may_only_insert_gets_the_order() {
    let mut world = shop("");
    let as_role = format!("set local role {};", world.create_role("insert").name);
    world.sql("revoke execute on function outbox_order_at_commit from public");
    assert_eq!(
        race(&mut world, &(as_role.clone() + &append("b", "k")), &(as_role + &append("a", "k"))),
        "a b"
    );
}

#[test]
fn the_function_belongs_to_the_owner_of_the_table_after_a_superuser_has_run_init() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(&(own_table("serial primary key") + "; alter table event_outbox owner to pg_monitor"));
    init(&world, 0);
    world.sql(&format!("create table orders as select 0 as version; {NOTE_ROLE}"));
    assert_eq!(plain_race(&mut world), "a b");
    assert_eq!(updating_roles(&mut world), ["pg_monitor"]);
}

#[test]
fn a_new_owner_of_the_table_runs_no_code_as_the_owner_of_the_function() {
    let mut world = shop("");
    world.sql(&format!("{NOTE_ROLE}; alter table event_outbox owner to pg_monitor"));
    plain_race(&mut world);
    assert_eq!(updating_roles(&mut world), [""; 0]);
}

#[test]
fn init_names_the_grant_that_the_owner_needs_to_get_the_function() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(&own_table("serial primary key"));
    let (owner, member) = (world.create_role("select").name, world.create_role("select"));
    world.sql(&format!(
        "alter table event_outbox owner to {owner}; grant {owner} to {0}; grant create on schema public to {0};
        revoke create on schema public from public",
        member.name
    ));
    world.database.url = member.url;
    let grant = format!("grant create on schema public to {owner}");
    assert!(init(&world, 78).contains(&grant));
    world.sql(&grant);
    init(&world, 0);
}

#[test]
fn the_function_does_nothing_for_another_table() {
    let mut world = shop("");
    world.sql(
        "create table other (id bigint, ordering_key text, last_error text);
        create trigger borrowed after insert on other for each row execute function outbox_order_at_commit()",
    );
    let mut slow = writer(&world);
    slow.batch_execute(&format!("begin; {}", append("b", "k"))).unwrap();
    world.sql(&append("a", "k"));
    slow.batch_execute("insert into other values (1, 'k')").unwrap();
    let id: i64 = slow.query_one("select id from event_outbox where event_id = 'b'", &[]).unwrap().get(0);
    assert_eq!(id, 1);
    slow.batch_execute("commit").unwrap();
    assert_eq!(listed(&mut world, "event_id", "true"), "a b");
}

#[test]
fn a_function_or_an_operator_in_the_schema_cannot_take_the_place_of_the_usual_one() {
    for table in [own_table("serial primary key"), layout().replace("status          text", "status varchar")]
    {
        let mut world = shop(&table);
        world.sql(
            "create function trap(varchar, varchar) returns bool language sql as 'select 1 / 0 = 1';
            create operator <> (function = trap, leftarg = varchar, rightarg = varchar);
            create function concat(varchar) returns text language sql as 'select (1 / 0)::text'",
        );
        assert_eq!(plain_race(&mut world), "a b");
        assert_eq!(race(&mut world, &(append("b", "k") + &append("c", "k")), &append("a", "k")), "a b c");
    }
}
