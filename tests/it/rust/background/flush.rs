//! `RelayHandle::flush` returns when the events from before its call have been tried, and says what is left.

use std::thread;
use std::time::Duration;

use outboxd::config::{Builder, Source};
use outboxd::error::{Kind, Server};
use outboxd::relay::RelayHandle;
use outboxd::{Error, Relay, Settings};

use super::{NEVER, has_ticked};
use crate::harness::{breakable, unique, wait_until};
use crate::world::{DEADLINE, World};

/// The error of a flush that has waited for its whole limit has these words.
const TIMED_OUT: &str = "did not end within";

fn builder(world: &World) -> Builder {
    Settings::builder(&world.database.url, &world.amqp_url).interval(NEVER).min_age(Duration::ZERO)
}

/// Starts a relay and waits for its first poll, so that only a flush makes it send.
fn start(builder: Builder) -> RelayHandle {
    let relay = Relay::with(builder.build().unwrap()).spawn().unwrap();
    has_ticked(&relay);
    relay
}

/// Returns the error of a flush that must not wait for its limit.
fn early_error(relay: &RelayHandle) -> Error {
    let error = relay.flush(DEADLINE).unwrap_err();
    assert!(!error.what().contains(TIMED_OUT), "{error}");
    error
}

#[test]
fn a_flush_publishes_the_due_events_and_ignores_scheduled_and_old_dead_ones() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start(builder(&world)));
    relay.flush(DEADLINE).unwrap();
    world.insert_with(&queue, "{}", "status, created_at", "'DEAD', now() - interval '1 day'");
    world.insert_with(&queue, "{}", "ordering_key, available_at", "'k', now() + interval '1 day'");
    world.insert_with(&queue, "{}", "ordering_key", "'k'");
    world.insert_many(&queue, 299);
    // This writer's clock is ahead.
    world.insert_with(&queue, "{}", "created_at", "now() + interval '1 s'");
    relay.flush(DEADLINE).unwrap();
    assert_eq!((world.published(), world.arrivals(&queue).len()), (300, 300));
}

/// The due events always need twenty more claims, so a flush that also waited for later events could not end by chance.
#[test]
fn a_flush_ends_although_there_is_always_another_due_event() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start(builder(&world).set("batch_rows", 1)));
    world.sql(
        "create function write_next() returns trigger language plpgsql as
            $$ begin perform outbox_append(new.event_type, '{}'); return null; end $$;
        create trigger write_next after update on event_outbox for each row execute function write_next()",
    );
    world.insert_many(&queue, 20);
    relay.flush(DEADLINE).unwrap();
    let left = "select from event_outbox where id <= 20 and status <> 'PUBLISHED'";
    assert_eq!((world.client.execute(left, &[]).unwrap(), world.count("WAITING")), (0, 20));
}

#[test]
fn a_flush_reports_refused_events_and_those_behind_them() {
    for (max_failures, words) in [(3, "2 waiting for a retry"), (1, "2 DEAD")] {
        let mut world = World::new();
        let relay = start(builder(&world).max_failures(max_failures).backoff_base(NEVER).backoff_max(NEVER));
        let queue = world.queue();
        let refused = world.insert_with(&unique("nobody"), "{}", "ordering_key", "'k'");
        world.insert_with(&queue, "{}", "ordering_key", "'k'");
        world.insert(&queue, "{}");
        let cause = format!("(event {}: NO_ROUTE", world.row(refused).event_id);
        // The second flush begins after the event has already failed.
        for error in [early_error(&relay), early_error(&relay)] {
            assert!(error.what().contains(words) && error.what().contains(&cause), "{error}");
            assert_eq!(error.kind(), Kind::Unpublished);
        }
        assert_eq!(world.published(), 1);
    }
}

#[test]
fn a_flush_reports_an_event_that_is_younger_than_min_age() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start(builder(&world).min_age(2 * NEVER)));
    world.insert(&queue, "{}");
    let expected = "events are left in the outbox: 1 younger than min_age: set min_age to zero";
    let error = format!("{:?}", early_error(&relay));
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn a_flush_waits_for_an_event_that_another_session_has_locked() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start(builder(&world)));
    world.insert(&queue, "{}");
    world.sql("begin; select from event_outbox for update");
    // On a busy machine, a short flush ends before it has read the table.
    let mut limit = Duration::from_millis(150);
    wait_until("a flush counts the event", DEADLINE, || {
        limit *= 2;
        let error = relay.flush(limit).unwrap_err();
        assert!(error.what().contains(TIMED_OUT), "{error}");
        error.what().contains("1 due, but not published yet").then_some(())
    });
    world.sql("rollback");
    relay.flush(DEADLINE).unwrap();
    assert_eq!(world.published(), 1);
}

#[test]
fn a_flush_names_an_outage_at_its_limit_and_outlasts_a_shorter_one() {
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_broker());
    proxy.refuse(true);
    let relay = start(builder(&world));
    world.insert(&queue, "{}");
    let error = relay.flush(Duration::from_millis(100)).unwrap_err();
    assert_eq!(error.kind(), Kind::Unavailable(Server::Broker), "{error}");
    thread::scope(|scope| {
        let (flush, before) = (scope.spawn(|| relay.flush(DEADLINE)), relay.status().last_tick);
        wait_until("another poll fails", DEADLINE, || (relay.status().last_tick != before).then_some(()));
        proxy.refuse(false);
        flush.join().unwrap().unwrap();
    });
    assert_eq!(world.published(), 1);
}

#[test]
fn a_flush_names_a_missing_exchange_that_keeps_a_new_relay_from_sending() {
    let (mut world, exchange) = (World::new(), unique("mistyped"));
    let relay = start(builder(&world).exchange(&exchange));
    world.insert("paid", "{}");
    let error = relay.flush(Duration::from_millis(100)).unwrap_err();
    assert!(error.what().contains(&exchange), "{error}");
}

#[test]
fn a_flush_fails_before_its_limit_on_a_wrong_password() {
    let mut world = World::new();
    let mut url = url::Url::parse(&world.amqp_url).unwrap();
    url.set_password(Some("wrong")).unwrap();
    world.insert("paid", "{}");
    let relay = Relay::with(builder(&world).set("amqp_url", url).build().unwrap()).spawn().unwrap();
    assert_eq!(early_error(&relay).kind(), Kind::Denied(Server::Broker));
}

/// The event is older than the relay, so only the time of its last attempt shows that it has died since the start.
#[test]
fn a_flush_reports_an_old_event_that_fails_or_dies_alone() {
    for (max_failures, words) in [(3, "1 waiting for a retry"), (1, "1 DEAD")] {
        let mut world = World::new();
        world.insert(&unique("nobody"), "{}");
        let relay = start(builder(&world).max_failures(max_failures).backoff_base(NEVER).backoff_max(NEVER));
        let error = early_error(&relay);
        assert!(error.what().contains(words), "{error}");
    }
}

#[test]
fn a_flush_reports_an_old_event_that_became_dead_without_being_sent() {
    for change in ["headers = '[]'", "status = 'FAILED', fail_count = 3, last_retried_at = created_at"] {
        let mut world = World::new();
        world.insert("paid", "{}");
        world.sql(&format!("update event_outbox set {change}"));
        let error = early_error(&start(builder(&world)));
        assert!(error.what().contains("1 DEAD"), "{change}: {error}");
        start(builder(&world)).flush(DEADLINE).expect("the event was DEAD before this relay started");
    }
}

#[test]
fn a_flush_fails_only_while_row_security_hides_the_events() {
    let mut world = World::new();
    let (queue, role) = (world.queue(), world.create_role("select, update"));
    let relay = start(builder(&world).set("database_url", &role.url));
    world.sql("alter table event_outbox enable row level security; create policy own on event_outbox using (id < 0)");
    world.insert(&queue, "{}");
    assert_eq!(early_error(&relay).kind(), Kind::Denied(Server::Database));
    for policy in ["id > 0", "true"] {
        world.sql(&format!("alter policy own on event_outbox using ({policy})"));
        relay.flush(DEADLINE).unwrap();
        assert_eq!(world.published(), 1);
    }
}

#[test]
fn a_flush_succeeds_if_the_relay_has_published_and_deleted_all_that_its_policy_shows() {
    let mut world = World::new();
    let queue = world.queue();
    let role = world.create_role("select, update, delete");
    world.sql("alter table event_outbox enable row level security; create policy own on event_outbox using (id > 0)");
    let relay = start(builder(&world).set("database_url", &role.url).set("retention", "0s"));
    world.insert(&queue, "{}");
    relay.flush(DEADLINE).unwrap();
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn a_flush_fails_while_an_event_has_a_null_id() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    world.sql(
        "alter table event_outbox drop constraint event_outbox_pkey, alter id drop identity;
        create sequence ids owned by event_outbox.id;
        alter table event_outbox alter id drop not null, alter id set default nextval('ids');
        update event_outbox set id = null",
    );
    let relay = start(builder(&world));
    assert!(relay.flush(SEVERAL_POLLS).is_err());
    world.sql("update event_outbox set id = default");
    relay.flush(DEADLINE).unwrap();
}

/// Creates the table `mails`, and starts a relay that has it as a source.
fn start_with_source(world: &mut World) -> RelayHandle {
    world.sql("create table mails (kind text)");
    let source = Source::new("mails").pending("true").done("delete");
    start(builder(world).source(source.event_type("kind").payload("'{}'")))
}

#[test]
fn a_flush_waits_while_another_relay_moves_the_rows_of_its_source() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start_with_source(&mut world));
    world.sql("select pg_advisory_lock(hashtext('outboxd source'), 'mails'::regclass::oid::int4)");
    relay.flush(DEADLINE).expect("no row is pending");
    world.sql(&format!("insert into mails values ('{queue}')"));
    assert!(relay.flush(SEVERAL_POLLS).is_err());
    world.sql("select pg_advisory_unlock_all()");
    relay.flush(DEADLINE).unwrap();
    assert_eq!(world.published(), 1);
}

#[test]
fn a_flush_waits_for_a_row_that_is_held_until_its_earlier_event_is_published() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql("create table mails (id text, kind text)");
    let source = Source::new("mails").pending("true").done("delete").event_id("id");
    let relay = start(builder(&world).source(source.event_type("kind").payload("'{}'")));
    world.insert_with(&queue, "{}", "available_at", "'infinity'");
    world.sql("insert into mails select event_id, event_type from event_outbox");
    assert!(relay.flush(SEVERAL_POLLS).is_err());
    world.sql("update event_outbox set available_at = null");
    relay.flush(DEADLINE).unwrap();
    assert_eq!(world.arrivals(&queue).len(), 2);
}

const BREAK_SOURCE: &str = "alter table mails rename kind to renamed";

/// The limit for a flush that is expected to fail. It is long enough for a faulty flush to return `Ok`.
const SEVERAL_POLLS: Duration = Duration::from_millis(700);

/// The outbox is empty, so it does not show that events are left.
#[test]
fn a_flush_fails_while_a_source_is_broken_or_locked() {
    for obstacle in [BREAK_SOURCE, "begin; lock table mails"] {
        let mut world = World::new();
        let relay = start_with_source(&mut world);
        relay.flush(DEADLINE).unwrap();
        world.sql("insert into mails values ('paid')");
        world.sql(obstacle);
        assert!(relay.flush(SEVERAL_POLLS).is_err(), "{obstacle}");
    }
}

#[test]
fn a_flush_fails_while_an_outage_of_the_broker_keeps_rows_in_their_source() {
    let mut world = World::new();
    let broker = world.proxy_broker();
    let relay = start_with_source(&mut world);
    relay.flush(DEADLINE).unwrap();
    broker.refuse(true);
    broker.reset();
    wait_until("the relay reports the outage", DEADLINE, || {
        relay.nudge();
        relay.status().trouble
    });
    world.sql("insert into mails values ('paid')");
    // The relay pauses between its polls in an outage.
    assert!(relay.flush(3 * SEVERAL_POLLS).is_err());
}

#[test]
fn a_flush_does_not_count_a_poll_that_read_the_source_before_the_call() {
    let mut world = World::new();
    let (queue, relay) = (world.queue(), start_with_source(&mut world));
    world.hold_settles();
    world.sql(&format!("insert into mails values ('{queue}')"));
    relay.nudge();
    world.wait_for_held_settle();
    // The held poll has passed the source, and no later poll can move this row.
    world.sql(&format!("insert into mails values ('{queue}'); {BREAK_SOURCE}"));
    thread::scope(|scope| {
        let flush = scope.spawn(|| relay.flush(SEVERAL_POLLS));
        world.release_settles();
        assert!(flush.join().unwrap().is_err());
    });
}

mod slow {
    use super::*;

    /// The relay waits for the confirm all the time, so no tick ends that could report the alarm.
    #[test]
    fn a_flush_names_the_brokers_alarm_only_while_it_lasts() {
        let rabbit = breakable();
        let mut world = World::with_broker(&rabbit.url());
        let (queue, relay) = (world.queue(), start(builder(&world).publish_timeout(4 * DEADLINE)));
        let short_flush = || relay.flush(Duration::from_millis(100)).unwrap_err();

        rabbit.memory_alarm(true);
        world.insert(&queue, "{}");
        let error = wait_until("a flush names the alarm", DEADLINE, || {
            Some(short_flush()).filter(|error| error.what().contains("blocks publishers (low on memory)"))
        });
        assert_eq!(error.kind(), Kind::Unavailable(Server::Broker), "{error}");
        rabbit.memory_alarm(false);
        relay.flush(DEADLINE).unwrap();

        world.hold_settles();
        world.insert(&queue, "{}");
        let error = short_flush();
        world.release_settles();
        assert_eq!(error.kind(), Kind::Unpublished, "{error}");
    }
}
