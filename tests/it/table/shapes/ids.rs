//! Tables whose ids can repeat or be null.

use super::{complaints, init, table};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World};

const NO_KEY: &str = "drop constraint event_outbox_pkey";

/// Writes rows of id, event id, status and ordering key.
fn write(world: &mut World, into: &str, queue: &str, rows: &str) {
    let sql = format!(
        "insert into {into} (id, event_id, status, ordering_key, event_type, payload, created_at)
        select *, '{queue}', '', clock_timestamp() - '1 day'::interval * (1 + random()) from (values {rows}) as it"
    );
    world.sql(&sql);
}

/// Each event id with the first letter of its status.
fn states(world: &mut World) -> String {
    let sql = "select string_agg(event_id || left(status, 1), ' ' order by event_id) from event_outbox";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

fn world_with(change: &str) -> (World, String) {
    let mut world = World::new();
    table(&mut world, change);
    assert!(init(&world, 0).contains("no unique index covers"), "{change}");
    let queue = world.queue();
    (world, queue)
}

#[test]
fn a_row_inserted_with_the_id_of_a_claimed_row_is_not_marked() {
    let (mut world, queue) = world_with(NO_KEY);
    write(&mut world, "event_outbox", &queue, "(1, 'a', 'WAITING', null), (2, 'c', 'WAITING', null)");
    // Confirms are written first, so the trigger inserts the second row with id 1 before the claimed row 1 is marked
    // EXPIRED.
    let sql = "update event_outbox set expired_at = now() where id = 1;
        create function twin() returns trigger language plpgsql as $$ begin
            insert into event_outbox (id, event_id, status) values (1, 'b', 'WAITING'); return null; end $$;
        create trigger twin after update on event_outbox for each row when (new.id = 2) execute function twin()";
    world.sql(sql);
    // A further claim would mark both rows with id 1 as DEAD.
    let output = world.once(&["--max-events", "2"], 75);
    assert_eq!(states(&mut world), "aW bW cP", "{output:?}");
}

#[test]
fn a_late_confirm_marks_neither_of_two_rows_with_the_same_id() {
    let (mut world, queue) = world_with(&format!("{NO_KEY}, drop constraint event_outbox_event_id_key"));
    write(&mut world, "event_outbox", &queue, "(1, 'a', 'WAITING', null), (2, 'c', 'WAITING', null)");
    let sql = "alter table event_outbox add constraint no check (status <> 'PUBLISHED' or event_id > 'c')";
    world.sql(sql);
    let _relay = world.start(&["--interval", "100ms"]);
    let noted = "select from event_outbox where last_error like 'unconfirmed%'";
    wait_until("both confirms are refused", DEADLINE, || {
        world.client.query(noted, &[]).unwrap().into_iter().nth(1)
    });
    // Only the payload differs, so the relay keeps its confirm for this id.
    let sql = "alter table event_outbox drop constraint no;
        insert into event_outbox (id, event_id, event_type, status, created_at, payload)
        select id, event_id, event_type, status, created_at, 'other' from event_outbox where id = 1";
    world.sql(sql);
    wait_until("a late confirm is written", DEADLINE, || states(&mut world).find("cP"));
    assert_eq!(states(&mut world), "aW aW cP");
}

#[test]
fn commands_do_not_change_another_row_with_the_same_id() {
    let (mut world, queue) = world_with(NO_KEY);
    let rows = "(1, 'a', 'PUBLISHED', null), (1, 'b', 'WAITING', null), (2, 'c', 'PUBLISHED', null),
        (2, 'd', 'DEAD', null), (3, 'e', 'DEAD', null), (3, 'f', 'DEAD', null)";
    write(&mut world, "event_outbox", &queue, rows);
    for (command, code, expected) in [
        ("skip --id a --id event:c --id e", 75, "aP bW cP dD eD fD"),
        ("retry --id d --id e", 75, "aP bW cP dF eD fD"),
        ("skip --id d", 0, "aP bW cP dS eD fD"),
        ("purge --older-than 0s --status dead --id e", 75, "aP bW cP dS eD fD"),
        ("purge --older-than 1h", 0, "bW dS eD fD"),
    ] {
        let output = world.outboxd(&Vec::from_iter(command.split(' ')));
        assert_eq!(
            (output.code, states(&mut world).as_str()),
            (Some(code), expected),
            "{command}: {output:?}"
        );
    }
}

#[test]
fn rows_with_a_null_id_are_reported_and_do_not_stop_other_rows() {
    let (mut world, queue) = world_with("drop id, add id bigint");
    write(&mut world, "event_outbox", &queue, "(null, 'a', 'WAITING', 'k'), (1, 'b', 'WAITING', 'k')");
    assert!(init(&world, 78).contains("cannot keep the order"));
    let said = complaints(&world);
    assert!(
        said.contains("get a null id") && said.contains("with a null id are not sent (1 found)"),
        "{said}"
    );
    assert!(world.once(&[], 0).stderr.contains("with a null id are not sent (1 found)"));
    assert_eq!(world.arrivals(&queue), ["b"]);
}

/// This test runs the program many times.
mod slow {
    use super::*;

    #[test]
    fn unfinished_rows_that_share_an_id_become_dead_unless_the_other_row_is_finished() {
        for (change, other, batch) in [
            (NO_KEY, "event_outbox", "1"),
            (&format!("{NO_KEY}, add primary key (id, created_at)"), "event_outbox", "100"),
            ("add x int; create table child () inherits (event_outbox)", "child", "3"),
        ] {
            let (mut world, queue) = world_with(change);
            let rows = "(1, 'a', 'WAITING', 'k'), (2, 'c', 'WAITING', null), (3, 'e', 'WAITING', 'k'),
                (4, 'g', 'WAITING', 'k'), (5, 'h', 'WAITING', 'm'), (6, 'j', 'WAITING', null)";
            write(&mut world, "event_outbox", &queue, rows);
            let twins = "(1, 'b', 'SKIPPED', 'k'), (2, 'd', 'WAITING', null), (3, 'f', 'FAILED', 'k'), (5, 'i', 'DEAD', 'n')";
            write(&mut world, other, &queue, twins);
            assert!(
                complaints(&world).contains("error events table event_outbox: rows that share the id 2"),
                "{change}"
            );
            let output = world.once(&["--batch-rows", batch], 75);
            assert!(output.stderr.contains("has the same id"), "{output:?}");
            assert_eq!(states(&mut world), "aP bS cD dD eD fD gW hD iD jP", "{change}: {output:?}");
            assert_eq!(world.arrivals(&queue).len(), 2);

            // `init` advances the sequence before it fails.
            assert!(init(&world, 78).contains("share the id 2"));
            let sql = "update event_outbox set id = default where event_id in ('d', 'f', 'i')";
            world.sql(sql);
            world.outboxd(&["retry", "--all"]);
            world.once(&[], 0);
            assert_eq!(world.arrivals(&queue).len(), 7);
        }
    }
}
