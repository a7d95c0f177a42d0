//! `Relay::drain` is complete only if it has left no due event behind.

use outboxd::config::Source;
use outboxd::error::{Kind, Server};
use outboxd::relay::{Relay, Stop, Tick};

use super::{builder, settings};
use crate::world::{DEADLINE, World};

fn drain(relay: &mut Relay) -> Tick {
    relay.drain(&Stop::new(), DEADLINE)
}

#[track_caller]
fn assert_fails(relay: &mut Relay, words: &str) -> Kind {
    let tick = drain(relay);
    assert!(!tick.is_complete(), "{tick:?}");
    let error = tick.trouble.unwrap().error;
    assert!(error.to_string().contains(words), "{error}");
    error.kind()
}

#[test]
fn a_drain_fails_while_the_role_has_no_policy_but_not_for_a_tenant_without_events() {
    let mut world = World::new();
    let (queue, role) = (world.queue(), world.create_role("select, update"));
    let mut relay = Relay::with(builder(&world).set("database_url", &role.url).build().unwrap());
    assert!(drain(&mut relay).is_complete());

    world.insert(&queue, "{}");
    world.sql("alter table event_outbox enable row level security");
    assert_eq!(assert_fails(&mut relay, "row security hides"), Kind::Denied(Server::Database));
    world.sql("create policy reading on event_outbox for select using (true)");
    assert_fails(&mut relay, "row security hides");

    world.sql("drop policy reading on event_outbox; create policy own on event_outbox using (id < 0)");
    assert!(drain(&mut relay).is_complete());
    world.sql("alter policy own on event_outbox using (id > 0)");
    assert!(drain(&mut relay).is_complete());
    assert_eq!(world.published(), 1);
}

#[test]
fn a_drain_fails_while_a_source_cannot_be_read_or_has_a_stuck_row() {
    let mut world = World::new();
    let (queue, role) = (world.queue(), world.create_role("select, insert, update"));
    world.sql(&format!(
        "create table mails (id int primary key, kind text); insert into mails values (1, '{queue}'), (2, null)"
    ));
    let source = Source::new("mails").pending("true").done("delete").event_type("kind").payload("'{}'");
    let mut relay =
        Relay::with(builder(&world).set("database_url", &role.url).source(source).build().unwrap());
    world.insert(&queue, "{}");
    assert_fails(&mut relay, "source public.mails");
    assert_eq!(world.published(), 1, "the source does not hold back the outbox");

    world.sql(&format!("grant all on mails to {}", role.name));
    assert_eq!(assert_fails(&mut relay, "stays pending"), Kind::Unpublished);
    world.sql(&format!("update mails set kind = '{queue}'"));
    assert!(drain(&mut relay).is_complete());
    assert_eq!(world.published(), 3);
}

#[test]
fn a_drain_is_not_complete_if_the_broker_has_refused_an_event() {
    let mut world = World::new();
    world.insert("no.such.queue", "{}");
    let tick = drain(&mut Relay::with(settings(&world)));
    assert!(tick.trouble.is_none() && !tick.is_complete(), "{tick:?}");
}
