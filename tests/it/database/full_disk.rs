//! A database that takes reads and no writes.

use crate::world::{DEADLINE, World};

const EVENTS: i64 = 300;

/// The number of events that a process sends before it has recorded its first outcome.
const FIRST_ROWS: usize = 64;

/// Makes updates fail with the server's SQLSTATE for a full disk. A really full disk would need a mount,
/// which a test may not make. Only the first update succeeds, which is the test update.
fn fill(world: &mut World) {
    world.sql(
        "create sequence room;
         create function fill() returns trigger language plpgsql as
             $$ begin if nextval('room') = 1 then return new; end if; raise 'no room' using errcode = '53100'; end $$;
         create trigger fill before update on event_outbox for each row execute function fill()",
    );
}

#[test]
fn once_sends_at_most_one_claim_and_exits_with_69_if_the_database_disk_is_full() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    fill(&mut world);
    let output = world.once(&[], 69);
    assert!(output.stderr.contains("53100") && !output.stderr.contains("trigger"), "{output:?}");
    assert_eq!(world.arrivals(&queue).len(), FIRST_ROWS);
    world.once(&[], 69);
    assert_eq!(world.broker.queue_len(&queue), 0);
}

#[test]
fn a_running_relay_waits_out_a_full_database_disk_without_sending_duplicates() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    fill(&mut world);
    let mut relay = world.start(&["--interval", "200ms"]);
    relay.wait_for_line("outage continues", DEADLINE);
    assert_eq!(world.broker.queue_len(&queue) as usize, FIRST_ROWS);
    world.sql("drop function fill cascade");
    world.wait_for_published(EVENTS);
    assert_eq!(i64::from(world.broker.queue_len(&queue)), EVENTS);
}

#[test]
fn nothing_is_sent_from_a_table_whose_publication_forbids_updates() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 2);
    let publish = "alter table event_outbox replica identity nothing; create publication p for all tables";
    world.sql(publish);
    let output = world.once(&[], 78);
    assert!(output.stderr.contains("replica identity"), "{output:?}");
    assert_eq!(world.broker.queue_len(&queue), 0);
    world.sql("alter table event_outbox replica identity default");
    world.once(&[], 0);
    assert_eq!(world.broker.queue_len(&queue), 2);
}

#[test]
fn a_failure_reason_is_truncated_to_the_length_of_the_last_error_column() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter last_error type varchar(100)");
    let id = world.insert(&"é".repeat(120), "{}");
    world.once(&[], 75);
    let row = world.row(id);
    assert!(row.status == "FAILED" && row.last_error.as_ref().unwrap().starts_with("NO_ROUTE"), "{row:?}");
}

#[test]
fn once_sends_nothing_if_no_row_can_be_updated_but_continues_if_some_can() {
    for (refused, code, sent) in [(300, 78, 0), (150, 75, 300)] {
        let mut world = World::new();
        let queue = world.queue();
        world.insert_many(&queue, 300);
        let forbid = format!("alter table event_outbox add check (status <> 'PUBLISHED' or id > {refused})");
        world.sql(&forbid);
        let output = world.once(&[], code);
        assert_eq!((world.arrivals(&queue).len(), world.published()), (sent, 300 - refused), "{output:?}");
    }
}
