//! The trigger that orders a key's events at the commit.
//!
//! In a race, the slow writer writes the event `b` first. Another writer then changes the order's row, writes `a` and
//! commits. Only then does the slow writer change that row, so `a b` is right.

mod obstacles;
mod privileges;

use postgres::Client;

use crate::events::with_table;
use crate::table::partitioned::layout;
use crate::table::shapes::complaints;
use crate::world::World;

const CHANGE: &str = "update orders set version = version + 1";
const PUBLISH: &str = "update event_outbox set status = 'PUBLISHED', published_at = now()";

/// The nine columns of an application's own table. `id` is its first column's definition.
fn own_table(id: &str) -> String {
    format!(
        "create table event_outbox (id {id}, event_id varchar(26) unique, event_type text, payload text,
        status varchar(20), created_at timestamptz, last_retried_at timestamptz, expired_at timestamptz, fail_count integer)"
    )
}

/// Returns a world in which `sql` and then `init` have run, and which has an order.
fn shop(sql: &str) -> World {
    let mut world = with_table(sql);
    world.sql("create table orders as select 0 as version; grant all on orders to public");
    world
}

fn append(event_id: &str, key: &str) -> String {
    format!("select outbox_append('t', '{{}}', '{key}', event_id => '{event_id}');")
}

fn insert(event_id: &str, key: &str) -> String {
    format!(
        "insert into event_outbox (event_id, event_type, payload, ordering_key, status, created_at, fail_count)
        values ('{event_id}', 't', '{{}}', '{key}', 'WAITING', now(), 0);"
    )
}

/// Opens a session in which a wait for a lock fails.
fn writer(world: &World) -> Client {
    let mut client = world.database.connect();
    client.batch_execute("set lock_timeout = '5s'").unwrap();
    client
}

/// Runs a race, and returns the events of the key `k` in the order of their ids. It then deletes all events.
fn race(world: &mut World, slow: &str, fast: &str) -> String {
    let mut slow_writer = writer(world);
    slow_writer.batch_execute(&format!("begin; {slow}")).unwrap();
    writer(world).batch_execute(&format!("begin; {CHANGE}; {fast}; commit")).unwrap();
    slow_writer.batch_execute(&format!("{CHANGE}; commit")).unwrap();
    let order = listed(world, "event_id", "ordering_key = 'k'");
    world.sql("truncate event_outbox cascade");
    order
}

fn plain_race(world: &mut World) -> String {
    race(world, &append("b", "k"), &append("a", "k"))
}

fn listed(world: &mut World, column: &str, condition: &str) -> String {
    let sql =
        format!("select string_agg({column}::text, ' ' order by id) from event_outbox where {condition}");
    world.client.query_one(&sql, &[]).unwrap().get(0)
}

#[test]
fn the_events_of_a_key_follow_the_changes_whoever_writes_them() {
    let by_id = layout().split_once("partition by").unwrap().0.to_owned()
        + "partition by hash (id); alter table event_outbox add primary key (id);
        create table even partition of event_outbox for values with (modulus 2, remainder 0);
        create table odd partition of event_outbox for values with (modulus 2, remainder 1)";
    let unowned = "create sequence \"it's\";".to_owned()
        + &own_table("bigint primary key default nextval('\"it''s\"')");
    let many_keys = "select outbox_append('t', '{}', 'key-' || n) from generate_series(1, 300) as n;";
    let in_savepoints = format!(
        "savepoint r; {} rollback to r; savepoint s; {} release s; {}",
        append("undone", "k"),
        append("b", "k"),
        append("c", "k")
    );
    let padded = own_table("serial primary key").replace("varchar(20)", "char(10)");
    for table in ["", &own_table("serial primary key"), &padded, &unowned, layout(), &by_id] {
        let mut world = shop(table);
        for (slow, fast, expected) in [
            (append("b", "k"), append("a", "k"), "a b"),
            (insert("b", "k"), insert("a", "k"), "a b"),
            (many_keys.to_owned() + &append("b", "k"), append("a", "k"), "a b"),
            (in_savepoints.clone(), append("a", "k"), "a b c"),
            (append("b", "k") + &append("x", "other"), append("y", "other") + &append("a", "k"), "a b"),
            (append("b", "k") + "update event_outbox set payload = '1'", append("a", "k"), "a b"),
            // A replay sends the published events by id too.
            (append("b", "k"), append("a", "k") + PUBLISH, "a b"),
            (append("b", "k") + &append("c", "k"), append("a", "k") + PUBLISH, "a b c"),
        ] {
            assert_eq!(race(&mut world, &slow, &fast), expected, "{slow} in {table}");
        }
    }
}

#[test]
fn a_relay_sends_the_overtaken_event_last() {
    let mut world = shop("");
    let queue = world.queue();
    let mut slow = writer(&world);
    slow.batch_execute(&format!("begin; {}", append("b", "k"))).unwrap();
    world.sql(&format!("{CHANGE}; {}", append("a", "k")));
    slow.batch_execute(&format!("{CHANGE}; commit")).unwrap();
    world.once(&["--min-age", "0s", "--routing-key", &queue], 0);
    assert_eq!(world.arrivals(&queue), ["a", "b"]);
}

#[test]
fn an_event_keeps_its_id_unless_its_key_has_had_a_race() {
    let mut world = shop("");
    let mut slow = writer(&world);
    for events in [append("a", "k"), append("b", "k") + &append("c", "k") + &append("d", "")] {
        slow.batch_execute(&format!("begin; {events}")).unwrap();
        world.sql("select outbox_append('t', '{}', key) from unnest(array['K', '', null]) as key");
        slow.batch_execute("commit").unwrap();
    }
    assert_eq!(listed(&mut world, "id", "length(event_id) = 1"), "1 5 6 7");

    slow.batch_execute(&format!("begin; {} {}", append("e", "k"), append("f", "quiet"))).unwrap();
    world.sql(&append("g", "k"));
    slow.batch_execute("commit").unwrap();
    assert_eq!(listed(&mut world, "(event_id || id)", "id > 10"), "f12 g13 e14");
}

#[test]
fn restored_rows_keep_their_ids_and_a_retried_event_keeps_its_place() {
    for table in ["", layout()] {
        let mut world = shop(table);
        world.sql("select setval('event_outbox_id_seq', 9)");
        let mut restore = writer(&world);
        for (id, event_id) in [(2, "b"), (3, "c"), (1, "a")] {
            let sql = format!(
                "insert into event_outbox (id, event_id, event_type, payload, ordering_key) overriding system value
                values ({id}, '{event_id}', 't', '{{}}', 'k')"
            );
            restore.batch_execute(&sql).unwrap();
        }
        // Behind a pooler, a retry can run in a session that has drawn an id.
        world.sql(PUBLISH);
        world.sql(
            "update event_outbox set status = 'WAITING', published_at = null, last_error = 're-sent by hand'",
        );
        assert_eq!(listed(&mut world, "(event_id || id)", "true"), "a1 b2 c3", "{table}");
    }
}

#[test]
fn a_restore_of_the_data_in_one_transaction_keeps_the_order() {
    for table in ["", layout()] {
        let mut world = shop(table);
        world.sql(
            "insert into event_outbox (id, event_id, event_type, payload, ordering_key, status) overriding system value
             values (1, 'a', 't', '{}', 'k', 'WAITING'), (3, 'c', 't', '{}', 'k', 'WAITING'), (2, 'b', 't', '{}', 'k', 'FAILED');
             select setval('event_outbox_id_seq', 3)",
        );
        assert_eq!(listed(&mut world, "event_id", "true"), "a b c", "{table}");
    }
}

#[test]
fn a_commit_does_not_wait_behind_the_drop_of_a_published_partition() {
    let mut world = shop(layout());
    let mut maintenance = world.database.connect();
    maintenance.batch_execute("begin; lock table outbox_history.event_outbox_published").unwrap();
    let mut slow = writer(&world);
    slow.batch_execute(&format!("begin; {}", append("b", "k"))).unwrap();
    writer(&world).batch_execute(&append("a", "k")).unwrap();
    slow.batch_execute("commit").unwrap();
    assert_eq!(listed(&mut world, "event_id", "status = 'WAITING'"), "a b");
}

#[test]
fn serializable_writers_of_one_key_do_not_conflict() {
    let world = shop("");
    let mut writers = [writer(&world), writer(&world)];
    for (client, event_id) in writers.iter_mut().zip(["a", "b"]) {
        client
            .batch_execute(&format!("begin isolation level serializable; {}", append(event_id, "k")))
            .unwrap();
        client.batch_execute(&append(&event_id.repeat(2), "k")).unwrap();
    }
    for client in writers.iter_mut().rev() {
        client.batch_execute("commit").unwrap();
    }
}

#[test]
fn events_after_an_early_run_of_the_trigger_are_still_ordered() {
    let mut world = shop("");
    let early = append("x", "other")
        + &append("y", "other")
        + "set constraints all immediate; set constraints all deferred;";
    assert_eq!(race(&mut world, &(early + &append("b", "k")), &append("a", "k")), "a b");
}

#[test]
fn the_printed_sql_runs_after_an_append_with_a_key_and_leaves_the_trigger_for_the_commit() {
    for table in ["", layout()] {
        let mut world = shop(table);
        world.sql("create table notes (id int unique initially deferred)");
        let printed = world.outboxd(&["init", "--print"]).stdout;
        let has_run = "select current_setting('outboxd.ordered_' || 'event_outbox'::regclass::oid, true)";
        let mut migration = world.client.transaction().unwrap();
        migration
            .batch_execute(&format!("insert into notes values (1), (1); {} {printed}", append("a", "k")))
            .unwrap();

        let before: Option<String> = migration.query_one(has_run, &[]).unwrap().get(0);
        let two = "select outbox_append('t', '{}', 'k') from generate_series(1, 2); delete from notes";
        migration.batch_execute(two).unwrap();
        assert_eq!(migration.query_one(has_run, &[]).unwrap().get::<_, Option<String>>(0), before);
        migration.commit().unwrap();
    }
}

#[test]
fn the_type_of_the_status_can_be_changed_beside_the_trigger() {
    let mut world = shop(&own_table("serial primary key"));
    world.sql("alter table event_outbox alter status type text");
    assert_eq!(plain_race(&mut world), "a b");
    assert_eq!(complaints(&world), "");
}
