//! A UUID as an event's id.

use outboxd::relay::Stage1;
use outboxd::{NewEvent, append};

use super::shapes::init;
use crate::harness::Servers;
use crate::world::{DEADLINE, World};

const UUID: &str = "01234567-89ab-4def-8123-456789abcdef";

#[test]
fn a_uuid_works_as_event_id_in_append_stage_1_the_commands_and_the_inbox() {
    let mut world = World::new();
    let queue = world.queue();
    world
        .client
        .execute("select outbox_append_ordered($1, '{}', 'k', event_id => $2)", &[&queue, &UUID])
        .unwrap();
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    drop(stage1.publish_now(&[UUID], DEADLINE));
    for arguments in [
        &["show", UUID][..],
        &["replay", "--to", &queue, "--id", UUID, "--allow-nonempty"],
        &["init", "--inbox"],
    ] {
        let output = world.outboxd(arguments);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    assert_eq!(world.arrivals(&queue), [UUID, UUID]);
    world.sql("update event_outbox set status = 'DEAD', published_at = null");
    assert_eq!(world.outboxd(&["retry", "--id", UUID]).code, Some(0));
    assert_eq!(world.count("FAILED"), 1);
    let mut tx = world.client.transaction().unwrap();
    assert_eq!([(); 2].map(|()| outboxd::inbox::first_time(&mut tx, "c", UUID).unwrap()), [true, false]);
}

#[test]
fn a_uuid_too_long_for_event_id_is_reported_with_the_alter_table_that_fixes_it() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world
        .database
        .connect()
        .batch_execute(include_str!("../../released/stored/tables/table-v1.sql"))
        .unwrap();
    world.sql("truncate event_outbox; alter table event_outbox alter event_type type varchar(9)");
    let mut refusal =
        |event| append(&mut world.client.transaction().unwrap(), &event).unwrap_err().to_string();
    assert!(refusal(NewEvent::new("t").event_id(UUID)).ends_with("alter event_id type text"));
    assert!(!refusal(NewEvent::new("a long type").event_id(UUID)).contains("event_id"));

    world.sql("drop function outbox_append");
    init(&world, 0);
    let call = format!("select outbox_append('t', '{{}}', event_id => '{UUID}')");
    let error = world.client.batch_execute(&call).unwrap_err();
    let (_, alter) = error.as_db_error().unwrap().message().split_once("widen it with: ").unwrap();
    world.sql(alter);
    world.sql(&call);
    assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
}
