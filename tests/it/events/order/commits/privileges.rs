//! The trigger's function runs as the table's owner. A writer needs no grant for it, and no role gains anything by it.

use outboxd::outbox::init_with;
use postgres::error::SqlState;

use super::{append, listed, own_table, plain_race, race, shop, writer};
use crate::events::append::upgrade::{COMMAND, PRINTED};
use crate::harness::Servers;
use crate::table::partitioned::layout;
use crate::table::shapes::{complaints, init};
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
fn a_role_with_all_privileges_cannot_attach_its_code_after_init_and_can_still_write() {
    const TRIGGER: &str = "create trigger own before update on TABLE
        for each row execute function suppress_redundant_updates_trigger()";
    const REFERENCE: &str = "create table notes (event text references TABLE (event_id) on update cascade)";
    for (table, stores_rows) in [("", "event_outbox"), (layout(), "event_outbox_unpublished")] {
        for run_init in [COMMAND, PRINTED] {
            let mut world = shop(table);
            let role = world.create_role("select, insert, update, delete").name;
            assert_eq!(complaints(&world), "");
            world.sql(&format!(
                "grant all on schema public to {role}; grant all on all tables in schema public to {role} with grant option;
                grant references (event_id) on {stores_rows} to public;
                set role {role}; grant trigger on {stores_rows} to pg_monitor; reset role"
            ));
            assert!(complaints(&world).contains("warning grants a role that has TRIGGER or REFERENCES"));
            init_with(&world.settings()).unwrap();
            assert_ne!(complaints(&world), "", "an application's start must leave a later grant alone");

            run_init(&mut world).unwrap();
            assert_eq!(complaints(&world), "");
            for attach in [TRIGGER, REFERENCE] {
                let sql = format!("set local role {role}; {}", attach.replace("TABLE", stores_rows));
                let error = world.client.batch_execute(&sql).unwrap_err();
                assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{error:?}");
            }
            world.sql(&format!("set local role {role}; {} delete from event_outbox", append("a", "k")));
        }
    }
}

#[test]
fn init_leaves_the_privileges_on_a_partition_of_another_owner_to_check() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let owner = world.database.url.clone() + "?options=-crole%3Dpg_database_owner";
    let database = world.database.name.clone();
    world.sql(&format!(
        "grant create on database {database} to pg_database_owner; set role pg_database_owner; {}; reset role",
        layout()
    ));
    crate::world::init(&owner);
    world.sql(
        "create table outbox_history.later partition of outbox_history.event_outbox_published
            for values from ('2030-01-01') to (maxvalue) with (autovacuum_enabled);
        grant all on outbox_history.later to pg_monitor",
    );
    let again = crate::world::outboxd_on(&owner, &["init"]);
    assert!(again.code == Some(0) && again.stdout.contains("complete already"), "{again:?}");
    assert!(complaints(&world).contains("revoke trigger, references on outbox_history.later"));
}

#[test]
fn init_says_that_it_takes_the_privilege_for_triggers_which_a_new_table_gets_by_default() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql("alter default privileges grant all on tables to pg_monitor");
    let said = init(&world, 0);
    assert!(said.contains("revoke trigger, references on event_outbox from pg_monitor"), "{said}");
    assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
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
